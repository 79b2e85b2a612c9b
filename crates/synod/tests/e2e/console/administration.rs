//! Members, backups, users and roles.

use super::*;
use std::process::Stdio;

#[test]
fn an_operator_moves_the_leader_and_replaces_a_member_with_the_shown_command() {
    let browser = Browser::start();
    let mut cluster = Cluster::start(3);
    let mut page = cluster.open(&browser, 0, "root");
    go(&mut page, "admin");
    // On a busy machine, another election can come first.
    let is_moved = (0..10).any(|_| {
        press(&mut page, "", "Make leader");
        assert!(!submit(&mut page, &[]).contains("Not leader"), "every member passes it on");
        api(&mut page, "get('/elections')").to_string().contains(r#""cause":"transfer""#)
    });
    assert!(is_moved);
    cluster.members[2] = None;
    shows(&mut page, "[data-row=n3]", "unreachable");
    shows(&mut page, "#top", "Degraded");
    press(&mut page, "[data-row=n3]", "Replace");
    shows(&mut page, "dialog", "That leaves 2 voters");
    assert_eq!(submit(&mut page, &[("confirmation", "n3")]), "");
    let start = page.text("#start-command .command code")
        + " --cert-file certs/member.pem --key-file certs/member.key"
        + " --until-stdin-closes --election-timeout 3s";
    let mut successor = cluster
        .shell(&start)
        .stdin(Stdio::piped())
        .stdout(Stdio::null())
        .stderr(Stdio::null())
        .spawn()
        .expect("it starts");
    press(&mut page, "dialog", "Close");
    go(&mut page, "cluster");
    shows(&mut page, "#health", "survives the loss of one more member");
    assert_unharmed(&mut page);
    successor.wait().expect("it ends with its input");
}

#[test]
fn an_operator_manages_users_and_downloads_a_backup_that_can_be_restored() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut page = cluster.open(&browser, 0, "root");
    go(&mut page, "admin");
    let user = "[data-row='user ann']";
    let role = "[data-row='role app']";
    for (within, button, values) in [
        ("", "Create a role", &[("name", "app")][..]),
        (role, "Grant a permission", &[("prefix", "app/"), ("access", "READWRITE")]),
        ("", "Create a user", &[("name", "ann"), ("password", PASSWORD)]),
        (user, "Grant a role", &[("role", "app")]),
    ] {
        press(&mut page, within, button);
        submit(&mut page, values);
    }
    cluster.synod(&format!("put --etcd app/a 1 --user ann:{PASSWORD}"));
    press(&mut page, role, "×");
    submit(&mut page, &[]);
    shows(&mut page, role, "none");
    press(&mut page, role, "Grant a permission");
    submit(&mut page, &[("scope", "keyspace"), ("name", "bank"), ("prefix", "a")]);
    shows(&mut page, role, "keyspace bank a*: read");
    assert_eq!(cluster.synod("role show app").trim(), "keyspace bank --prefix 'a' --read");

    page.evaluate(
        "URL.createObjectURL = (blob) => (window.saved = blob, '#admin'); \
         HTMLAnchorElement.prototype.click = () => {}; 0",
    );
    press(&mut page, "", "Download a backup");
    let bytes = page.wait_for("the file", "saved.arrayBuffer().then((bytes) => [...new Uint8Array(bytes)])");
    let bytes: Vec<u8> = serde_json::from_value(bytes).expect("bytes");
    std::fs::write(cluster.folder.path().join("saved"), bytes).expect("written");
    assert!(cluster.synod("snapshot status saved").contains("2 etcd keys"));
    go(&mut page, "cluster");
    shows(&mut page, ".hero [href='#admin']", "ago");
    assert_unharmed(&mut page);
}
