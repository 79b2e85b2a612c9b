//! Behaviour that is the same across commands and stores: conditions, logins, and the console's words.

use crate::support::Demo;

/// Starts a cluster of one member, which cannot lose its leader on a busy machine.
fn start(name: &str) -> Demo {
    let demo = Demo::with_options(name, &["--nodes", "1"]);
    demo.surely(&["put", "ready", "yes"]);
    demo
}

fn run(demo: &Demo, command: &str) -> (i32, String, String) {
    demo.synod_said(&command.split(' ').collect::<Vec<_>>())
}

/// Runs a command that must end with this exit code, and returns its output.
fn expect(demo: &Demo, command: &str, expected: i32) -> String {
    let (code, output, errors) = run(demo, command);
    assert_eq!(code, expected, "{command}: {output}{errors}");
    output
}

/// Starts a cluster that serves only `root`, with the password `hunter2`.
fn start_with_login(name: &str) -> Demo {
    let demo = start(name);
    let file = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&file, "hunter2").expect("written");
    let path = file.path().display();
    expect(&demo, &format!("user create root --role root --password-file {path} --timeout 60s"), 0);
    expect(&demo, "auth enable --timeout 60s", 0);
    demo
}

#[test]
fn conditional_puts_write_only_if_their_condition_holds() {
    let demo = start("conditions");
    for (put, code) in
        [("a --if=", 1), ("b --if-absent", 0), ("c --if-absent", 1), ("d --if b", 0), ("e --if b", 1)]
    {
        expect(&demo, &format!("put k {put} --timeout 60s"), code);
    }
    assert_eq!(expect(&demo, "get k --timeout 60s", 0), "d\n");
}

#[test]
fn a_conditional_put_with_a_stale_sequencer_is_refused() {
    let demo = start("fenced-condition");
    let sequencer = expect(&demo, "lock run job --timeout 60s --ttl 5m -- printenv SYNOD_SEQUENCER", 0);
    expect(&demo, &format!("put k v --if-absent --timeout 60s --sequencer {}", sequencer.trim()), 1);
    expect(&demo, "get k --timeout 60s", 1);
}

#[test]
fn a_stuck_saga_is_listed_as_stuck_and_can_be_retried() {
    let demo = start("stuck");
    demo.make_keyspaces(&["bank"]);
    let file = tempfile::NamedTempFile::new().expect("a file");
    let saga = "name = 'pay'\n\
        [[step]]\nname = 'pay'\nservice = 'bank'\npivot = true\naction = ['put paid yes']\n\
        [[step]]\nname = 'count'\nservice = 'bank'\nafter = ['pay']\naction = ['add receipts 1']\n";
    std::fs::write(&file, saga).expect("written");
    expect(&demo, &format!("saga run {} --wait --timeout 60s", file.path().display()), 1);

    assert!(demo.surely(&["saga", "list"]).contains("  stuck  "));
    expect(&demo, "saga approve s1 --timeout 60s", 1);
    expect(&demo, "saga resume s1 --timeout 60s", 1);
    expect(&demo, "saga retry s1 --timeout 60s", 0);
}

#[test]
fn every_benchmark_logs_in() {
    let demo = start_with_login("bench-login");
    let load = "--clients 1 --keys 10 --warmup 0s";
    for options in [
        load.to_owned(),
        format!("{load} --consistency linearizable"),
        format!("{load} --api consul --endpoints {}", demo.consul),
        format!("{load} --api zookeeper --endpoints {}", demo.zookeeper),
        "kubernetes --keys 5 --clients 1".to_owned(),
        "leases --leases 2 --warmup 0s".to_owned(),
        "watchers --watchers 2 --clients 1 --warmup 0s".to_owned(),
    ] {
        let command = format!("bench {options} --for 200ms --json");
        assert_ne!(run(&demo, &command).0, 0, "{command} needs a login");

        // On a busy machine, no request may end within such a short time.
        let printed = demo.eventually(&command, || {
            let (code, output, errors) = run(&demo, &format!("{command} --user root:hunter2"));
            println!("{command}: {errors}");
            (code == 0).then(|| output + &errors)
        });
        assert!(!printed.contains("may remain") && !printed.contains("hunter2"), "{command}: {printed}");
    }
}

#[test]
fn a_test_of_a_running_cluster_logs_in_with_every_api() {
    let demo = start_with_login("test-login");
    for (workload, endpoints) in [
        ("watch", &demo.endpoints),
        ("keyspace-causal", &demo.endpoints),
        ("consul-kv", &demo.consul),
        ("zookeeper-register", &demo.zookeeper),
    ] {
        // On a busy machine, such a short run is inconclusive.
        demo.eventually(workload, || {
            let directory = tempfile::tempdir().expect("a directory");
            let out = directory.path().join("run");
            let command = format!(
                "test synod --workload {workload} --endpoints {endpoints} --user root:hunter2 --clients 2 \
                 --for 1s --timeout 30s --out {}",
                out.display()
            );
            let (code, output, errors) = run(&demo, &command);
            assert!([0, 2].contains(&code), "{command}: {output}{errors}");

            let files = ["report.html", "history.jsonl"]
                .map(|name| std::fs::read_to_string(out.join(name)).expect(name));
            assert!(
                !(output + &errors + &files.concat()).contains("hunter2"),
                "{command} shows the password"
            );
            (code == 0).then_some(())
        });
    }
}
