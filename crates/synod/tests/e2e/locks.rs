//! `synod lock` and its HTTP API, on real processes.

use crate::support::{Demo, NO_ANSWER, exchange};
use http::Method;
use serde_json::{Value, json};
use std::path::PathBuf;
use std::process::Command;
use synod_launcher::{Process, Signal};

const HOLD: &str = "sleep 600 & echo holds $! $SYNOD_SEQUENCER; wait";

/// A `synod lock` whose command starts a further process, prints its id and the sequencer, and waits.
struct Holder {
    process: Process,
    log: PathBuf,
    _folder: tempfile::TempDir,
}

impl Holder {
    fn start(demo: &Demo, options: &str) -> Holder {
        Holder::run(demo, &format!("lock run --timeout 60s {options}"), HOLD)
    }

    /// Runs a script below `synod` with these arguments.
    fn run(demo: &Demo, words: &str, script: &str) -> Holder {
        let folder = tempfile::tempdir().expect("a directory");
        let log = folder.path().join("log");
        let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
        command.args(words.split(' ')).args(["--endpoints", &demo.endpoints, "--", "bash", "-c", script]);
        Holder {
            process: Process::start_group(&mut command, Some(&log)).expect("it runs"),
            log,
            _folder: folder,
        }
    }

    fn output(&self) -> String {
        std::fs::read_to_string(&self.log).expect("a log")
    }

    /// Waits for a line that begins with `text`, and returns its rest.
    fn says(&self, demo: &Demo, text: &str) -> String {
        demo.eventually(text, || Some(self.output().lines().find_map(|line| line.strip_prefix(text))?.into()))
    }

    fn sequencer(&self, demo: &Demo) -> String {
        self.says(demo, "holds ").split_once(' ').expect("two words").1.to_owned()
    }

    /// Waits until the state of the command's own child is one of these letters. `Z` also means gone.
    fn reaches(&self, demo: &Demo, states: &str) -> char {
        let id = self.says(demo, "holds ").split(' ').next().expect("an id").to_owned();
        demo.eventually(states, || {
            let stat = std::fs::read_to_string(format!("/proc/{id}/stat")).unwrap_or_else(|_| ") Z".into());
            stat.rsplit_once(") ")?.1.chars().next().filter(|state| states.contains(*state))
        })
    }

    /// Sends a signal to `synod lock` alone.
    fn signal(&self, signal: Signal) {
        synod_launcher::send_signal(self.process.id(), signal).expect("it runs");
    }

    fn exit_code(&mut self, demo: &Demo) -> Option<i32> {
        demo.eventually("it ends", || self.process.try_wait_group().expect("a child")).code()
    }
}

/// Runs `synod` until the cluster answers. Returns the exit code and all output.
fn answer(demo: &Demo, words: &[&str]) -> (i32, String) {
    demo.eventually("an answer", || {
        let (code, out, error) = demo.synod_said(words);
        (code != NO_ANSWER).then_some((code, out + &error))
    })
}

/// Repeats a request until the cluster answers. Returns the status and the body.
fn ask(demo: &Demo, line: &str, headers: &[(&str, &str)], body: &Value) -> (u16, Value) {
    let (method, path) = line.split_once(' ').expect("a method and a path");
    let method = method.parse::<Method>().expect("a method");
    let host = demo.endpoints.split(',').next();
    demo.eventually(line, || {
        let answer = exchange(host?, &method, path, headers, &body.to_string())?;
        let status = Some(answer.status.as_u16()).filter(|status| *status < 500)?;
        Some((status, serde_json::from_slice(&answer.body).ok()?))
    })
}

#[test]
fn readers_share_a_lock_across_a_leader_kill_and_the_writer_gets_a_higher_token() {
    let demo = Demo::start("lock");
    let mut readers = [0; 2].map(|_| Holder::start(&demo, "job --shared --ttl 5m"));
    assert!(readers.iter().all(|reader| reader.sequencer(&demo).starts_with("job:shared:1:")));
    let writer = Holder::start(&demo, "job --ttl 5m --label writer");
    writer.says(&demo, "Waiting for the lock");
    assert_eq!(answer(&demo, &["lock", "run", "job", "--shared", "--wait-max", "0s", "--", "true"]).0, 1);
    demo.eventually("a list", || demo.surely(&["lock", "list"]).ends_with("  writer\n").then_some(()));
    demo.act("kill", &demo.leader());
    for reader in &mut readers {
        let check = ["lock", "check", &reader.sequencer(&demo)];
        assert_eq!(answer(&demo, &check), (0, "valid: job, shared, generation 1\n".into()));
        assert!(!writer.output().contains("holds"));
        reader.signal(Signal::TERM);
        reader.reaches(&demo, "Z");
        assert_eq!(reader.exit_code(&demo), Some(128 + 15));
        assert_eq!(answer(&demo, &check).0, 1);
    }
    assert!(writer.sequencer(&demo).starts_with("job:exclusive:2:"));
    assert_eq!(answer(&demo, &["lock", "run", "job", "--wait-max", "100ms", "--", "true"]).0, 1);
    assert_eq!(answer(&demo, &["lock", "run", "other", "--", "sh", "-c", "exit 7"]).0, 7);
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn a_command_is_suspended_in_jeopardy_and_then_resumed_or_killed() {
    let demo = Demo::start("jeopardy");
    let all = |verb| ["n1", "n2", "n3"].map(|node| demo.act(verb, node));
    // On a busy machine, a lease can really expire. A longer one then gets its turn.
    let survivor = [2, 8, 30].into_iter().find_map(|seconds| {
        let holder = Holder::start(&demo, &format!("job{seconds} --ttl {seconds}s --grace 10m"));
        let mut hasty = Holder::start(&demo, &format!("other{seconds} --ttl {seconds}s --grace 1s"));
        let has_run = |one: &Holder| {
            let has = |text| one.output().contains(text);
            demo.eventually("a start", || (has("holds") || has("The lease")).then(|| has("holds")))
        };
        (has_run(&holder) && has_run(&hasty)).then(|| all("kill"))?;
        holder.reaches(&demo, "TZ");
        hasty.reaches(&demo, "Z");
        all("start");
        assert_eq!(hasty.exit_code(&demo), Some(NO_ANSWER));
        (holder.reaches(&demo, "SZ") == 'S').then_some(holder)
    });
    let mut holder = survivor.expect("a lock survives the restart of all members");
    holder.says(&demo, "Safe: ");
    let check = ["lock", "check", &holder.sequencer(&demo)];
    holder.signal(Signal::STOP);
    demo.eventually("the lock is lost", || (answer(&demo, &check).0 == 1).then_some(()));
    holder.signal(Signal::CONT);
    holder.reaches(&demo, "Z");
    assert_eq!(holder.exit_code(&demo), Some(NO_ANSWER));
}

#[test]
#[cfg_attr(not(target_os = "linux"), ignore = "reads /proc")]
fn no_process_outlives_a_killed_holder() {
    let demo = Demo::start("lock-guard");
    for (words, script) in [
        ("lock run plain", HOLD),
        ("lock run orphan", "sleep 600 & echo holds $!"),
        ("lock run other-group", "setsid sh -c 'echo holds $$; exec sleep 600' & wait"),
        ("lock run signalled", "trap '' TERM HUP; kill 0; kill -HUP 0; sleep 600 & echo holds $!; wait"),
    ] {
        let holder = Holder::run(&demo, &format!("{words} --ttl 5m"), script);
        holder.reaches(&demo, "S");
        holder.signal(Signal::KILL);
        holder.reaches(&demo, "Z");
    }
}

#[test]
fn the_lock_is_held_until_the_whole_process_group_has_ended() {
    let demo = Demo::start("lock-group");
    let script = "sh -c 'trap \"\" TERM; echo holds $$ $SYNOD_SEQUENCER; exec sleep 600' & wait";
    let mut holder = Holder::run(&demo, "lock run job --timeout 60s --ttl 5m", script);
    let check = ["lock", "check", &holder.sequencer(&demo)];
    holder.signal(Signal::TERM);
    holder.says(&demo, "`bash` has ended");
    holder.signal(Signal::USR1);
    assert_eq!(answer(&demo, &check).0, 0);

    let id = holder.says(&demo, "holds ").split(' ').next().and_then(|id| id.parse().ok());
    synod_launcher::send_signal(id.expect("an id"), Signal::KILL).expect("it still runs");
    assert_eq!(holder.exit_code(&demo), Some(128 + 15));
    assert_eq!(answer(&demo, &check).0, 1);
}

#[test]
fn an_interactive_command_has_the_terminal_and_job_control() {
    synod_testkit::require("python3");
    let demo = Demo::start("lock-terminal");
    let output = Command::new("python3")
        .args(["-c", include_str!("lock_terminal.py")])
        .env("LOCK", concat!(env!("CARGO_BIN_EXE_synod"), " lock run job --timeout 60s --ttl 5m --"))
        .env("SYNOD_ENDPOINTS", &demo.endpoints)
        .output()
        .expect("Python runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

#[test]
fn every_kind_of_write_needs_a_valid_sequencer_and_none_ignores_it() {
    let demo = Demo::start("sequencers");
    let null = &Value::Null;
    demo.make_keyspaces(&["one", "two", "bank1", "bank2"]);
    demo.surely(&["keyspace", "create", "feed", "--consistency", "causal"]);
    let request = json!({"ttl-ms": 3_600_000, "lock-delay-ms": 60_000});
    let claim = |key| ask(&demo, "POST /v1/locks/a%2Fb/claims", &[("idempotency-key", key)], &request).1;
    let held = claim("first");
    assert_eq!((claim("first"), &claim("second")["error"]["code"]), (held.clone(), &json!("lock-held")));
    let [id, sequencer] = ["claim", "sequencer"].map(|field| held[field].as_str().expect("a text"));
    let remaining =
        ask(&demo, &format!("GET /v1/locks/a%2Fb/claims/{id}"), &[], null).1["remaining-ms"].take();
    assert!((1..3_600_000).contains(&remaining.as_u64().expect("a time")));
    assert_eq!(ask(&demo, &format!("DELETE /v1/locks/other/claims/{id}"), &[], null).0, 404);

    let fenced = |line: &str| {
        answer(&demo, &Vec::from_iter(line.split('|').chain(["--timeout=30s", "--sequencer", sequencer])))
    };
    let txn = "txn|run|--at|one|put t VALUE|--at|two|put t VALUE";
    let two_phase = format!("{txn}|--route|two-phase");
    let writes =
        ["delete|k", "put|k|VALUE", "delete|k|--keyspace|one", "put|k|VALUE|--keyspace|one", txn, &two_phase];
    let once = "txn|run|--at|one|put once 1|--order-id|once";
    for write in writes.into_iter().chain([once]) {
        assert_eq!(fenced(&write.replace("VALUE", "valid")).0, 0, "{write}");
    }
    assert!(matches!(fenced("put|k|v|--keyspace|feed"), (1, why) if why.contains("a sequencer")));
    let headers = [("synod-sequencer", sequencer), ("synod-member", &demo.leader())];
    assert_eq!(ask(&demo, "GET /v1/keyspaces", &headers, null).1["error"]["code"], "sequencer-not-here");

    ask(&demo, &format!("DELETE /v1/locks/a%2Fb/claims/{id}?failed=true"), &[], null);
    assert_eq!(claim("third")["error"]["code"], "lock-delay");
    assert_eq!(ask(&demo, &format!("POST /v1/locks/a%2Fb/claims/{id}/renew"), &[], null).0, 404);
    let saga = concat!("saga|run|", env!("CARGO_MANIFEST_DIR"), "/../../examples/transfer.toml");
    for write in writes.into_iter().chain(["txn|run|--at|one|get t", saga]) {
        assert!(matches!(fenced(write), (1, why) if why.contains("is stale")), "{write}");
    }
    for name in ["synod-sequencer", "grpc-metadata-synod-sequencer"] {
        let put = ask(&demo, "POST /v3/kv/put", &[(name, sequencer)], &json!({"key": "aw=="}));
        assert_eq!(put.1["code"], 9, "{name}");
    }
    assert_eq!(fenced(once).0, 0, "a repetition gets the first outcome");
    for read in ["get k", "get k --keyspace one", "get t --keyspace two"] {
        assert_eq!(demo.surely(&Vec::from_iter(read.split(' '))), "valid\n");
    }
}
