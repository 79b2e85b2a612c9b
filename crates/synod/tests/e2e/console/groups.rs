//! The console at a member of the second group.

use super::*;
use crate::support::{Demo, exchange};

#[test]
fn another_group_opens_the_data_at_the_first_group_without_passing_on_the_login() {
    let browser = Browser::start();
    let demo = Demo::with_options("console-groups", &["--groups", "2", "--nodes", "1"]);
    let layout: Value = serde_json::from_str(&demo.surely(&["group", "list", "--json"])).expect("JSON");
    let password = tempfile::NamedTempFile::new().expect("a file");
    std::fs::write(&password, PASSWORD).expect("written");
    demo.surely(&["put", "--etcd", "greeting", "hello"]);
    demo.surely(&[
        "user",
        "create",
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
    let first = layout["groups"][0]["endpoints"][0].as_str().expect("an endpoint");
    go(&mut page, "admin");
    shows(&mut page, "#top a", first);

    // The member forwards the requests of the HTTP API.
    assert_eq!(api(&mut page, "get('/v1/groups')")["groups"][0]["endpoints"][0], first);

    // These views use Consul's API and etcd's.
    for view in ["services", "keys?key=greeting"] {
        page.open(&format!("{second}/ui/#{view}"));
        page.wait_for(view, &format!("location.href === '{first}/ui/#{view}'"));
        shows(&mut page, ".login", "Log in");
    }
    log_in(&mut page, "root", PASSWORD);
    shows(&mut page, ".value", "hello");
    assert_unharmed(&mut page);
}
