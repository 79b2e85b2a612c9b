//! The console at a member of the second group.

use super::*;
use crate::support::{Demo, exchange};

#[test]
fn another_group_shows_and_changes_the_data_of_the_first() {
    let Some(browser) = Browser::start() else { return };
    let demo = Demo::with_options("console-groups", &["--groups", "2", "--nodes", "1"]);
    let layout: Value = serde_json::from_str(&demo.surely(&["group", "list", "--json"])).expect("JSON");
    let password = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&password, PASSWORD).expect("written");
    demo.surely(&["put", "greeting", "hello"]);
    demo.surely(&[
        "user",
        "add",
        "root",
        "--role",
        "root",
        "--password-file",
        &password.path().to_string_lossy(),
    ]);
    demo.surely(&["auth", "enable"]);
    let second = layout["groups"][1]["endpoints"][0].as_str().expect("an endpoint");
    demo.eventually("the users in the second group", || {
        let answer = exchange(second.trim_start_matches("http://"), &http::Method::GET, "/status", &[], "")?;
        (answer.status.as_u16() == 401).then_some(())
    });
    let mut page = browser.page(1280, 900);
    page.open(second);
    log_in(&mut page, "root", PASSWORD);
    page.wait_for("a login", "!document.querySelector('.login')");
    api(&mut page, "change('/v1/keyspaces/bank', { model: 'linearizable' }, { method: 'PUT', member: '' })");
    for (address, element, text) in [
        ("keys", ".tree", "greeting"),
        ("keys?key=greeting", ".value", "hello"),
        ("keys?space=bank", "#view", "No keys"),
        ("ranges", "#view", "bank"),
        ("services", "#view", "consul"),
        ("admin", ".chip", "root"),
    ] {
        go(&mut page, address);
        shows(&mut page, element, text);
    }
    for path in ["sagas", "locks", "store/leases", "zookeeper/sessions"] {
        assert!(api(&mut page, &format!("get('/v1/{path}')")).is_object(), "{path}");
    }
    assert_unharmed(&mut page);
}
