//! Health, charts, top clients, and a lost quorum.

use super::*;

#[test]
fn without_a_quorum_a_user_logs_in_and_sees_the_remedy_and_the_keys() {
    let browser = Browser::start();
    let mut cluster = Cluster::start(3);
    let mut page = cluster.open(&browser, 0, "root");
    shows(&mut page, "#health", "survives the loss of one more member");
    shows(&mut page, "[data-member=n3]", "expire in");
    go(&mut page, "charts");
    shows(&mut page, "[aria-label$='etcd store'] + .legend", "n1 1n2 1n3 1");
    shows(&mut page, "#view", "was elected in term");
    go(&mut page, "cluster");
    cluster.members[2] = None;
    shows(&mut page, "#health", "Degraded");
    shows(&mut page, "[data-finding=member-unreachable]", "n3");
    cluster.members[1] = None;
    press(&mut page, "", "Log out");
    log_in(&mut page, "root", PASSWORD);
    shows(&mut page, "#health", "Critical");
    shows(&mut page, "[data-finding=no-quorum]", "synod recover");
    go(&mut page, "elections");
    shows(&mut page, "#view", "No leader at n1");
    go(&mut page, "keys?key=greeting");
    shows(&mut page, ".value", "hello");
    shows(&mut page, "#top", "This is the view of n1");
    cluster.members[0] = None;
    shows(&mut page, "#top", "Console of n2");
    assert_unharmed(&mut page);
}

#[test]
fn only_an_administrator_sees_the_busiest_clients_and_prefixes() {
    let browser = Browser::start();
    let cluster = Cluster::start(1);
    let mut page = cluster.open(&browser, 0, "root");
    let read = format!("api.read('kv/range', {{ key: btoa('{MARKUP}/a') }}).catch(() => {{}})");
    page.evaluate(&format!("import('./api.js').then((api) => setInterval(() => {read}, 500))"));
    go(&mut page, "top");
    shows(&mut page, "td[data-column=Client]", "root");
    shows(&mut page, "td[data-column=Prefix]", "<img");
    assert_unharmed(&mut page);

    let mut page = cluster.open(&browser, 0, "reader");
    go(&mut page, "top");
    shows(&mut page, ".empty", "for administrators");
    assert_eq!(api(&mut page, "get('/top')"), 403);
}
