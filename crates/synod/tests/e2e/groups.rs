//! `synod group`, `synod range`, and the example of docs/how-to/groups.md.

use crate::support::Demo;
use std::process::Command;
use synod_server::{Config, Server, local_addresses};

#[test]
fn the_example_of_the_guide_works() {
    let demo = Demo::with_options("groups", &["--groups", "3", "--nodes", "1"]);
    let guide = include_str!("../../../../docs/how-to/groups.md");
    let example = guide.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("an example");
    let mut printed = String::new();
    for line in example.lines() {
        let script = format!("\"$0\"{} --timeout 60s --endpoints {}", &line["synod".len()..], demo.endpoints);
        // On a busy machine, a move may be undone, and a transaction may time out.
        printed += &demo.eventually(line, || {
            let output =
                Command::new("sh").args(["-c", &script, env!("CARGO_BIN_EXE_synod")]).output().ok()?;
            eprint!("{}", String::from_utf8_lossy(&output.stderr));
            output.status.success().then(|| String::from_utf8_lossy(&output.stdout).into_owned())
        });
    }
    assert!(printed.contains("two-phase") && printed.contains("Removed group 2"), "{printed}");
    assert!(demo.surely(&["txn", "run", "--at", "accounts", "get zoe"]).contains("100"));

    let folder = tempfile::tempdir().expect("a folder");
    let free = local_addresses(2).expect("ports");
    let secret = folder.path().join("group.secret");
    std::fs::write(&secret, "5e".repeat(32)).expect("written");
    let config = Config {
        members: vec![format!("n1={},{}", free[0], free[1]).parse().expect("a member")],
        data_dir: folder.path().join("n1"),
        group_secret_file: Some(secret.clone()),
        ..Config::default()
    };
    let _new = demo.eventually("the member starts", || Server::start(config.clone()).ok());
    let add = ["group", "add", &free[1].to_string(), "--secret-file", &secret.to_string_lossy()];
    demo.eventually("it is added", || demo.synod(&add).1.starts_with("Added group 4").then_some(()));
    assert!(demo.surely(&["group", "keep", "4"]).starts_with("Kept group 4"));
}
