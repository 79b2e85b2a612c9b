//! Health, charts, and a lost quorum.

use super::*;

#[test]
fn without_a_quorum_a_user_logs_in_and_sees_the_remedy_and_the_keys() {
    let Some(browser) = Browser::start() else { return };
    let mut cluster = Cluster::start(3);
    let mut page = cluster.open(&browser, 0, "root");
    shows(&mut page, "#health", "survives the loss of one more member");
    shows(&mut page, "[data-member=n3]", "expire in");
    assert_problems_are_explained(&mut page);
    go(&mut page, "charts?member=2");
    shows(&mut page, ".legend", "keys 1");
    shows(&mut page, "#view", "was elected in term");
    go(&mut page, "cluster");
    cluster.members[2] = None;
    shows(&mut page, "#health", "At risk");
    shows(&mut page, "#view", "n1 cannot reach n3");
    cluster.members[1] = None;
    press(&mut page, "", "Log out");
    log_in(&mut page, "root", PASSWORD);
    shows(&mut page, "#health", "No quorum: n1 reaches 1 of 3");
    shows(&mut page, "#view", "synod recover --help");
    go(&mut page, "elections");
    shows(&mut page, "#view", "No leader at n1");
    go(&mut page, "keys?key=greeting");
    shows(&mut page, ".value", "hello");
    shows(&mut page, "#top", "This is the view of n1");
    cluster.members[0] = None;
    shows(&mut page, "#top", "Console of n2");
    assert_unharmed(&mut page);
}

/// Changes the report of a healthy cluster, for problems that a test cannot cause quickly.
fn assert_problems_are_explained(page: &mut Page) {
    page.wait_for(
        "a report",
        "import('./api.js').then((api) => api.get('/cluster')).then((c) => \
        c.members.every((m) => m.status?.ready && m.status.term === c.members[0].status.term) \
        && (window.report = c), () => false)",
    );
    for (change, expected) in [
        ("a.certificates[0]['expires-ms'] = Date.now() + 5e8", "A certificate of n1 expires in"),
        ("a.certificates[0]['expires-ms'] = 1", "has expired"),
        ("a.alarms = ['quota']", "etcdctl alarm disarm"),
        ("a.alarms = b.alarms = ['disk']", "Read-only"),
        ("a.alarms = ['corrupt']; a.integrity.corrupt = true", "Stopped"),
        ("a.alarms = ['corrupt']", "Damaged"),
        ("a.role = b.role = 'abstaining'", "No quorum"),
        ("for (const m of c.members.slice(1)) [m.status, m.missing] = [null, 'busy']", "Unknown"),
        ("a.backup.failing = true", "backup of n1 has failed"),
        ("a.committed += 1e6", "n2 lags behind"),
        ("a.peers.n2.connected = false", "n1 and n2 cannot reach each other"),
    ] {
        let health = page.evaluate(&format!(
            "import('./health.js').then(({{ healthOf }}) => {{ const c = structuredClone(report); \
            const [a, b] = c.members.map((m) => m.status); {change}; return healthOf(c) }})"
        ));
        assert!(health["tone"] != "good" && health.to_string().contains(expected), "{change}: {health}");
    }
}
