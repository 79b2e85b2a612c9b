//! Keys, leases and locks.

use super::*;

#[test]
fn a_read_only_user_sees_only_permitted_keys_and_changes_nothing() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut writer = cluster.open(&browser, 0, "root");
    for (lock, lease) in [("public", 0xb2), ("public", 0xa1), ("secret", 0xc3)] {
        let put = format!("key: btoa('{lock}/lock/{lease:x}'), value: btoa('value'), lease: '{lease}'");
        api(&mut writer, &format!("change('/v3/lease/grant', {{ ID: '{lease}', TTL: '3600' }})"));
        api(&mut writer, &format!("change('/v3/kv/put', {{ {put} }})"));
    }
    drop(writer);
    let mut page = cluster.open(&browser, 0, "reader");
    go(&mut page, "keys");
    shows(&mut page, ".tree", "public/");
    assert_eq!(count(&mut page, ".tree li"), 1);
    go(&mut page, "keys?key=public/lock/a1");
    shows(&mut page, ".value", "value");
    assert_eq!(count(&mut page, "[data-action=Edit], [data-action=Delete], [data-action='New key']"), 0);
    go(&mut page, "leases");
    shows(&mut page, "[data-column=Holder]", "b2");
    shows(&mut page, "[data-column^=Waiters]", "a1");
    shows(&mut page, "[data-column^=Remaining]", "of 60");
    assert!(!page.text("#view").contains("c3") && !page.text("#view").contains("Revoke"));
    go(&mut page, "keys?key=greeting");
    shows(&mut page, "#top", "Permission denied");
    go(&mut page, "admin");
    shows(&mut page, "#view", "Only for administrators");
    for call in
        ["get('/v1/store/keys', { prefix: 'public' })", "change('/v3/kv/put', { key: btoa('public/a') })"]
    {
        assert_eq!(api(&mut page, call), 403, "{call}");
    }
    press(&mut page, "", "Log out");
    log_in(&mut page, "reader", "wrong");
    shows(&mut page, ".login", "the password is wrong");
    assert_eq!(page.evaluate("sessionStorage.length + localStorage.length"), 0);
    assert_unharmed(&mut page);
}

#[test]
fn hostile_keys_stay_text_and_an_edit_never_overwrites_an_unseen_change() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    cluster.synod("keyspace create bank --consistency linearizable");
    let mut page = cluster.open(&browser, 0, "root");
    let key = format!("-$(touch hacked){MARKUP}");
    for (space, option) in [("", "--etcd"), ("bank", "--keyspace bank")] {
        go(&mut page, &format!("keys?space={space}"));
        shows(&mut page, "#view", if space.is_empty() { "greeting" } else { "No keys" });
        press(&mut page, "", "New key");
        submit(&mut page, &[("key", &key), ("value", MARKUP)]);
        shows(&mut page, ".tree", &key);
        shows(&mut page, ".value", MARKUP);
        press(&mut page, "", "Edit");
        cluster.synod(&format!("put {option} -- '{key}' theirs"));
        shows(&mut page, ".value", "theirs");
        assert!(submit(&mut page, &[("value", "mine")]).contains("somebody else"));
        press(&mut page, "", "Edit");
        submit(&mut page, &[("value", r#"{"id":12345678901234567890}"#)]);
        shows(&mut page, ".value", r#"  "id": 12345678901234567890"#);
        shows(&mut page, "del", "theirs");
        shows(&mut page, "del", MARKUP);
        press(&mut page, "", "Edit");
        submit(&mut page, &[("value", "00ff"), ("encoding", "hex")]);
        shows(&mut page, ".value", "00 ff");
        press(&mut page, "", "Delete");
        cluster.synod(page.text("dialog[open] .command code").trim_start_matches("synod"));
        press(&mut page, "dialog[open]", "Cancel");
        shows(&mut page, ".panel", "This key does not exist");
    }
    assert!(!cluster.folder.path().join("hacked").exists());
    let cut = page.evaluate(r"import('./dialog.js').then(({ cli }) => cli('delete', ['greeting\0x']))");
    assert!(cut.to_string().contains("# No command"), "{cut}");
    assert_unharmed(&mut page);
    let parses = "(() => { try { document.body.innerHTML = 'x'; return true } catch { return false } })()";
    assert_eq!(page.evaluate(parses), false);
    let policy =
        page.evaluate("fetch('.').then((r) => r.headers.get('content-security-policy'))").to_string();
    assert!(policy.contains("frame-ancestors 'none'") && policy.contains("default-src 'none'"), "{policy}");
}

#[test]
fn the_tree_has_pages_sizes_live_changes_and_concurrent_versions() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut page = cluster.open(&browser, 0, "root");
    add_examples(&mut page);
    let keys = "[...Array(60).keys()].map((i) => `many/${100 + i}`).concat('zebra')";
    api(
        &mut page,
        &format!(
            "change('/v3/kv/txn', {{ success: {keys}.map((k) => ({{ request_put: {{ key: btoa(k) }} }})) }})"
        ),
    );
    for space in ["bank1", "feed"] {
        api(
            &mut page,
            &format!(
                "change('/v1/keyspaces/{space}/batch', \
                 {{ writes: {keys}.map((key) => ({{ key, value: '' }})) }})"
            ),
        );
    }
    for space in ["", "bank1", "feed"] {
        go(&mut page, &format!("keys?space={space}&show=sizes"));
        shows(&mut page, ".tree", "zebra");
        shows(&mut page, "[data-row='many/'] [data-column=Size]", "480");
        go(&mut page, &format!("keys?space={space}&prefix=many/"));
        press(&mut page, "", "Next page");
        shows(&mut page, ".tree code", "159");
        assert_eq!(count(&mut page, ".tree li"), 10, "{space}");
    }
    go(&mut page, "keys?space=feed&key=plan&kind=siblings");
    shows(&mut page, ".panel", "concurrent versions");
    press(&mut page, "", "Edit");
    submit(&mut page, &[("value", "merged")]);
    shows(&mut page, ".value", "merged");
    assert_eq!(count(&mut page, ".value"), 1);
    go(&mut page, "keys?key=example/workers/3");
    shows(&mut page, ".value", "8080");
    press(&mut page, "", "Edit");
    submit(&mut page, &[("value", "moved")]);
    shows(&mut page, ".value", "moved");
    shows(&mut page, ".panel dt", "Lease");
    go(&mut page, "keys?show=changes");
    shows(&mut page, ".panel", "following");
    cluster.synod(&format!("put --etcd greeting '{MARKUP}'"));
    shows(&mut page, ".panel td", MARKUP);
    assert_unharmed(&mut page);
}

#[test]
fn keys_opens_where_the_keys_are_and_the_overview_counts_all_of_them() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut page = cluster.open(&browser, 0, "root");
    go(&mut page, "keys");
    shows(&mut page, ".tabs [aria-current]", "etcd");

    cluster.synod("put first hello --ttl 1h");
    cluster.synod("put second hello");
    cluster.synod("keyspace create feed --consistency causal");
    cluster.synod("put likes 1 --keyspace feed --kind counter");
    go(&mut page, "keys");
    shows(&mut page, ".tree", "first");
    page.evaluate("[...document.querySelectorAll('.tabs a')].find((a) => a.textContent === 'etcd').click()");
    shows(&mut page, ".tree", "greeting");
    go(&mut page, "cluster");
    shows(&mut page, "#key-counts", "2 in default1 in etcd1 in feed");
    assert_unharmed(&mut page);
}

#[test]
fn an_edit_keeps_the_time_to_live_unless_the_user_changes_it() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    cluster.synod("put workers/c alive --ttl 90m");
    let mut page = cluster.open(&browser, 0, "root");
    go(&mut page, "keys?space=default&key=workers/c");
    shows(&mut page, ".tree", "TTL 90m");
    shows(&mut page, ".panel .facts", "90m from its last write");
    press(&mut page, "", "Edit");
    submit(&mut page, &[("value", "busy")]);
    shows(&mut page, ".value", "busy");
    assert!(cluster.synod("get workers/c --json").contains(r#""ttl-ms":5400000"#));

    press(&mut page, "", "Edit");
    assert!(submit(&mut page, &[("ttl", "soon")]).contains("is not a time"));
    press(&mut page, "", "Edit");
    cluster.synod("put workers/c busy");
    assert!(submit(&mut page, &[]).contains("somebody else"));
    shows(&mut page, ".panel .facts", "none");
    press(&mut page, "", "Edit");
    submit(&mut page, &[("ttl", "0.5s")]);
    shows(&mut page, ".panel", "This key does not exist");
    assert_unharmed(&mut page);
}

#[test]
fn a_value_of_a_megabyte_is_edited_and_deleted_on_a_condition() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let value = "a line of a large file\n".repeat(44_000);
    std::fs::write(cluster.folder.path().join("large"), &value).expect("written");
    cluster.synod("put large < large");
    let mut page = cluster.open(&browser, 0, "root");
    let version = api(&mut page, "get('/v1/keyspaces/default/keys/other')")["version"].clone();

    go(&mut page, "keys?space=default&key=large");
    press(&mut page, "", "Edit");
    page.evaluate("document.querySelector('dialog textarea').setRangeText('A', 0, 1)");
    submit(&mut page, &[]);
    assert!(cluster.synod("get large") == value.replacen('a', "A", 1));

    let writes = json!([{"key": "large", "value": "late", "unchanged-since": version}]);
    assert_eq!(
        api(&mut page, &format!("change('/v1/keyspaces/default/batch', {{ writes: {writes} }})")),
        409
    );
    shows(&mut page, ".value", "A line");
    press(&mut page, "", "Delete");
    submit(&mut page, &[]);
    shows(&mut page, ".panel", "This key does not exist");
}

#[test]
fn the_end_of_a_login_leaves_only_the_login_form() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    cluster.synod("put secret s3cret");
    cluster.synod("user grant-role reader root");
    let mut page = cluster.open(&browser, 0, "reader");
    go(&mut page, "keys?space=default&key=secret");
    press(&mut page, "", "Edit");
    shows(&mut page, "dialog[open] textarea", "s3cret");

    std::fs::write(cluster.folder.path().join("new"), "another").expect("written");
    cluster.synod("user passwd reader --password-file new");
    shows(&mut page, ".login", "Log in");
    assert_eq!(count(&mut page, "dialog"), 0);
    assert!(!page.text("body").contains("s3cret"));
    log_in(&mut page, "reader", "another");
    shows(&mut page, ".value", "s3cret");
}
