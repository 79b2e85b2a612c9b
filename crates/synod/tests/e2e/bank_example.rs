//! The example in `examples/bank`, and `synod participant test` with faulty copies of its service.

use crate::clients::{self, package, require_python_with};
use serde_json::Value;
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};

const SYNOD: &str = env!("CARGO_BIN_EXE_synod");

fn example(file: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../examples/bank").join(file)
}

/// Runs a script of the example, which must succeed. Returns its output.
fn python(script: &str, arguments: &[&str]) -> String {
    let output = clients::python().arg(example(script)).args(arguments).output().expect("python3 runs");
    let text = String::from_utf8_lossy(&output.stdout).into_owned();
    assert!(output.status.success(), "{text}{}", String::from_utf8_lossy(&output.stderr));
    text
}

#[test]
fn the_example_transfers_by_two_phase_commit_and_by_a_saga() {
    require_python_with(&["httpcore2"]);
    assert!(python("run.py", &[]).contains("ann has 300 at north, and bob has 200 at south"));
}

#[test]
fn each_order_takes_effect_once_while_members_banks_and_clients_are_killed() {
    require_python_with(&["httpcore2"]);
    assert!(python("orders.py", &["--orders", "200"]).contains("exactly once"));
}

#[test]
fn scripts_that_run_side_by_side_never_get_the_same_port() {
    require_python_with(&["httpcore2"]);
    // Each generator stands for a script whose processes do not listen yet.
    let program = "
import itertools, system
from harness.processes import reserve_ports
scripts = [new() for new in 30 * [system.free_ports, reserve_ports]]
ports = [port for script in scripts for port in itertools.islice(script, 25)]
assert len(set(ports)) == len(ports) == 1500";
    let mut python = clients::python();
    python.args(["-c", program]).current_dir(example("")).env("PYTHONPATH", example("../../tests"));
    let output = python.output().expect("python3 runs");
    assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
}

/// A process that is killed when it is dropped.
struct Service(Child);

impl Drop for Service {
    fn drop(&mut self) {
        let _ = (self.0.kill(), self.0.wait());
    }
}

/// Tests the example's service with these changes to the source of the barrier. Returns the broken rules, and
/// then "advice" if there is any.
fn findings(changes: &[(&str, &str)]) -> Vec<String> {
    let read = |path| std::fs::read_to_string(path).expect("a source file");
    let bank = read(example("bank.py")).replace("import synod", "import __main__ as synod");
    let barrier = read(package("src/synod/_barrier.py")).replace("SCHEMA", "OWN_SCHEMA");
    let mut source = barrier.replace("\nfrom ._", "\nfrom synod._") + &bank;
    for (old, new) in changes {
        assert!(source.contains(old), "{old}");
        source = source.replacen(old, new, 1);
    }
    let address = synod_server::local_addresses(1).expect("a free port")[0];
    let mut python = clients::python();
    python.args(["-c", &source, &address.port().to_string(), ":memory:", "test=1000"]).env("BANK_TOKEN", "t");
    let mut service = Service(python.stderr(Stdio::null()).spawn().expect("python3 runs"));
    while TcpStream::connect(address).is_err() {
        assert!(service.0.try_wait().is_ok_and(|status| status.is_none()), "the service has ended");
        std::thread::sleep(std::time::Duration::from_millis(20));
    }
    let mut test = Command::new(SYNOD);
    test.args(["participant", "test", "--json", "--header-env", "Authorization=TOKEN"])
        .env("TOKEN", "Bearer t");
    let output = test
        .arg(example("participant.toml"))
        .arg(format!("--url=http://{address}"))
        .output()
        .expect("it runs");
    let found: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    let broken = found["rules"].as_array().expect("a list").iter().filter(|rule| rule["holds"] == false);
    let broken: Vec<String> = broken.map(|rule| rule["rule"].as_str().expect("text").to_owned()).collect();
    assert_eq!(output.status.code(), Some(i32::from(!broken.is_empty())));
    let advice = found["advice"].as_array().expect("a list").iter().map(|_| "advice".to_owned());
    broken.into_iter().chain(advice).collect()
}

#[test]
fn participant_test_names_the_rule_that_a_service_breaks() {
    require_python_with(&["httpcore2"]);
    // The check for a duplicate and the effect are in two transactions.
    let gap = "self._raw.commit(); SERVER.lock.release(); time.sleep(0.05); SERVER.lock.acquire(); \
        self._raw.execute('BEGIN'); response = await self._advance";
    let raw = ("self._db = database_of", "self._raw = connection; self._db = database_of");
    let global = ("server.lock =", "global SERVER; SERVER = server; server.lock =");
    let undo = "if row.state == \"acted\":\n            return await self._advance(step, row, \"comp";
    let undo_twice = undo.replace("row.state == \"acted\"", "row.data");
    let undo_nothing = undo
        .replace("row.state == \"acted\"", "row.state != 'compensated'")
        .replace("step, row,", "step, row._replace(data={'account': 'test', 'amount': -1}),");
    let confirm =
        "if row.state == \"prepared\":\n            return await self._advance(transaction, row, \"comm";
    let confirm_twice = confirm.replace("row.state == \"prepared\"", "row.state != 'new'");
    // Both marks are false.
    let refuse_committed =
        "if row.state == 'committed': return stored_refusal('over')\n        if row.state != 'new':";
    let forget_refusal = "if row.state == 'compensated':\n            \
        await self._store(step.name, Row('acted', None, {}))";
    let mistakes: [(&[(&str, &str)], &str); 10] = [
        (&[("if row.state == \"acted\":", "if False:")], "a repeated action"),
        (&[(undo, &undo_twice)], "a repeated compensation"),
        (&[(undo, &undo_nothing)], "a compensation before"),
        (&[("if row.state == \"compensated\":", "if False:")], "an action after"),
        (&[("response = await self._advance", gap), raw, global], "concurrent retries"),
        (
            &[
                ("if row.state == \"aborted\":", "if False:"),
                ("if row.state != \"new\":", "if row.state not in ('new', 'aborted'):"),
            ],
            "a prepare after",
        ),
        (&[(confirm, &confirm_twice), ("max(amount, 0)", "2")], "a commit"),
        (&[(", \"stored\": True", "")], "advice"),
        (&[("if row.state != \"new\":", refuse_committed)], "a commit"),
        (&[("if row.state == \"compensated\":", forget_refusal)], "an action after"),
    ];
    assert_eq!(findings(&[]), [""; 0]);
    for (changes, rule) in mistakes {
        let broken = findings(changes);
        assert!(broken.first().is_some_and(|first| first.starts_with(rule)), "{rule}: {broken:?}");
    }
}
