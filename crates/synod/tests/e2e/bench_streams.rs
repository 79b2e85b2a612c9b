//! `synod bench watchers` and `synod bench leases` with small counts, against Synod and etcd.

use crate::support::{Demo, Etcdctl, again_if_idle};
use serde_json::Value;
use std::process::Command;
use synod_testkit::etcd::Etcd;

const WATCHERS: &str =
    "bench watchers --watchers 50 --connections 3 --clients 4 --writers 4 --for 500ms --warmup 100ms --json";
const LEASES: &str = "bench leases --leases 60 --connections 4 --ttl 6s --for 3s --warmup 0s --json";

/// Runs a benchmark against these endpoints. Returns its exit code, its output as JSON, and standard error.
fn measure(endpoints: &str, arguments: &str) -> (Option<i32>, Value, String) {
    synod(endpoints, &format!("{arguments} --server-pid {}", std::process::id()))
}

fn synod(endpoints: &str, arguments: &str) -> (Option<i32>, Value, String) {
    let output = Command::new(env!("CARGO_BIN_EXE_synod"))
        .args(arguments.split(' '))
        .env("SYNOD_ENDPOINTS", endpoints)
        .output()
        .expect("synod runs");
    let text = serde_json::from_slice(&output.stdout).unwrap_or_default();
    (output.status.code(), text, String::from_utf8_lossy(&output.stderr).into_owned())
}

fn assert_all_events_arrive(endpoints: &str) {
    let is_idle =
        |load: &Value| load["puts"]["operations"] == 0 || load["events"]["events-per-second"] == 0.0;
    let (code, found, why) = again_if_idle(
        || measure(endpoints, WATCHERS),
        |(code, found, _)| *code == Some(3) || found["loads"].as_array().into_iter().flatten().any(is_idle),
    );
    assert_eq!(code, Some(0), "{found} {why}");
    let changes = found["changes"].as_u64().expect("a number");
    assert!(changes > 0, "{found}");
    assert_eq!(found["missing"], 0, "{found}");
    assert_eq!(found["repeated"], 0, "{found}");
    assert_eq!(found["events"], changes * 50, "{found}");
    let loads = found["loads"].as_array().expect("loads");
    let kinds: Vec<_> = loads.iter().map(|load| (load["events"].is_null(), load["puts"].is_null())).collect();
    assert_eq!(kinds, [(true, false), (false, true), (false, false)], "{found}");
    for events in loads.iter().map(|load| &load["events"]).filter(|events| !events.is_null()) {
        let latency = |quantile: &str| events["latency"][quantile].as_f64().expect("a latency");
        assert!(events["events-per-second"].as_f64() > Some(0.0), "{found}");
        assert!(latency("p50-us") > 0.0 && latency("p999-us") >= latency("p50-us"), "{found}");
    }
    for puts in loads.iter().map(|load| &load["puts"]).filter(|puts| !puts.is_null()) {
        assert!(puts["operations"].as_u64() > Some(0), "{found}");
    }
}

fn assert_leases_stay(endpoints: &str) {
    let (code, found, why) = again_if_idle(
        || measure(endpoints, LEASES),
        |(code, found, _)| *code == Some(0) && found["renewals"].as_u64() < Some(60),
    );
    assert_eq!(code, Some(0), "{found} {why}");
    assert_eq!(found["lost"], 0, "{found}");
    // Each is renewed every two seconds.
    assert!(found["renewals"].as_u64() >= Some(60), "{found}");
    assert!(found["servers"][0]["processor-share"].is_number(), "{found}");
}

#[test]
fn watchers_and_leases_are_measured_on_synod_and_nothing_is_left() {
    let demo = Demo::start("bench-streams");
    demo.surely(&["put", "--etcd", "sb-", "mine"]);
    assert_all_events_arrive(&demo.endpoints);
    assert_leases_stay(&demo.endpoints);
    assert_eq!(demo.synod(&["get", "--etcd", "--prefix", ""]), (0, "sb- = mine\n".into()));
    assert_eq!(Etcdctl::new(&demo.endpoints).ok(&["lease", "list"]), "found 0 leases\n");
}

#[test]
fn watchers_and_leases_are_measured_on_etcd() {
    let etcd = Etcd::start("http", &[]);
    // Waits for the election.
    let (code, _, why) = synod(&etcd.endpoint, "put --etcd ready yes --timeout 30s");
    assert_eq!(code, Some(0), "{why}");
    assert_all_events_arrive(&etcd.endpoint);
    assert_leases_stay(&etcd.endpoint);
}

#[test]
fn unusable_options_and_endpoints_are_refused() {
    let nobody = "127.0.0.1:1";
    for (command, code, expected) in [
        ("bench leases --ttl 1s", 2, "use at least 3s"),
        ("bench watchers --value-size 7", 2, "use at least 8"),
        ("bench leases --leases 5", 3, nobody),
    ] {
        let (found, _, why) = synod(nobody, command);
        assert!(found == Some(code) && why.contains(expected), "{command}: {found:?} {why}");
    }
}
