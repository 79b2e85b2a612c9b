//! Agents in virtual time: their nodes, the schedule of their checks, and their choice of members.

use super::*;
use synod_consul::agent::{
    Acknowledgement, AgentFile, Contact, Failure, HeartbeatResult, Inventory, ListedCheck, ProbeResult,
    Relay, RelayKind, Runner, Standing, Start, Timing, Work,
};
use synod_consul::{Index, Polling, Report, Status, Thresholds};
use synod_protocols::Time;
use synod_replica::Versions;

const REMOTE_TTL: Duration = Duration::from_millis(Timing::REMOTE_TTL_MS);

fn second(number: u64) -> Time {
    Time::ZERO + Duration::from_secs(number)
}

fn web() -> Value {
    json!({"Name": "web", "Check": {"TCP": ":80", "Interval": "1s"}})
}

#[test]
fn services_and_sessions_of_an_agent_depend_on_it_and_not_on_the_member() {
    let mut member = Member::new();
    for node in ["a", "b"] {
        member.enter(remote(node, "::1", 1));
        member.put("agent/service/register", json!({"Name": "web"}));
    }
    member.session(json!({}));
    member.expire(MEMBER_TTL);
    assert_eq!(member.column("health/service/web?passing", "/Node/Node"), json!(["a", "b"]));
    assert_eq!(member.column("session/list", "/Node"), json!(["b"]));
    assert_eq!(member.column("agent/members", "/Tags/role"), json!(["node", "node", "consul"]));
    assert_eq!(member.column("agent/members", "/Status"), json!([1, 1, 4]));

    member.expire(REMOTE_TTL);
    member.enter(remote("b", "::1", 1));
    assert_eq!(member.column("health/service/web?passing", "/Node/Node"), json!(["b"]));
    assert_eq!(member.get("session/list"), json!([]));
}

#[test]
fn a_member_keeps_the_services_of_a_predecessor_only_on_the_same_machine() {
    for (id, address, expected) in [(2, "127.0.0.1", json!(["m"])), (3, "::2", json!([]))] {
        let mut member = Member::new();
        member.put("agent/service/register", web());
        member.expire(MEMBER_TTL);
        let role = Role::Member { id: NodeId(id), port: 1 };
        member.enter(Agent { address: address.into(), role, ..member.site.agent.clone() });
        assert_eq!(member.column("catalog/service/web", "/Node"), expected);
    }
}

#[test]
fn the_checks_of_a_failed_member_must_run_again_and_version_3_removes_its_node_after_three_days() {
    let mut member = Member::new();
    let check = json!({"TCP": ":80", "Interval": "1s", "Status": "passing"});
    member.put("agent/service/register", json!({"Name": "web", "Check": check}));
    member.expire(MEMBER_TTL);
    member.enter(member.site.agent.clone());
    assert_eq!(member.column("health/checks/web", "/Status"), json!(["critical"]));

    member.expire(MEMBER_TTL);
    member.expire(Duration::from_secs(72 * 3_600));
    assert_eq!(member.consul.counts().catalog, 0);
}

#[test]
fn a_member_keeps_its_registrations_however_long_it_is_away_and_wherever_it_returns() {
    const DAYS: Duration = Duration::from_secs(72 * 3_600);
    let mut member = Member::new();
    member.context.version = Versions::SECOND;
    member.put("agent/service/register", json!({"Name": "web"}));
    member.expire(MEMBER_TTL);
    assert_eq!([member.expire(DAYS), member.expire(DAYS)], [1, 1]);
    member.enter(Agent { address: "::2".into(), ..member.site.agent.clone() });
    assert_eq!(member.column("health/service/web?passing", "/Node/Address"), json!(["::2"]));

    member.put("agent/service/deregister/web", "");
    member.expire(MEMBER_TTL);
    member.expire(DAYS);
    assert_eq!(member.consul.counts().catalog, 0);
}

#[test]
fn a_successor_on_another_machine_keeps_the_services_that_did_not_run_on_the_old_one() {
    let mut member = Member::new();
    member.context.version = Versions::SECOND;
    member.enter(Agent { address: "::2".into(), ..member.site.agent.clone() });
    for address in ["", "::1", "::2", "::7"] {
        let service =
            json!({"ID": format!("at{address}"), "Name": "web", "Address": address, "Check": {"TTL": "1m"}});
        member.put("agent/service/register", service);
    }
    member.put("agent/maintenance?enable=true", "");
    member.session(json!({"Checks": []}));
    member.expire(MEMBER_TTL);
    let role = Role::Member { id: NodeId(2), port: 1 };
    member.enter(Agent { address: "::3".into(), role, ..member.site.agent.clone() });
    assert_eq!(member.column("catalog/service/web", "/ServiceID"), json!(["at::7"]));
    assert_eq!(member.column("health/node/m", "/CheckID"), json!(["serfHealth", "service:at::7"]));
    assert_eq!(member.get("session/list"), json!([]));
}

#[test]
fn a_forced_leave_loses_nothing_of_an_agent_that_is_alive_or_may_return() {
    let decide = |member: &Member, node, members: &[NodeId]| {
        member.consul.forced_leave(node, members).expect("a consistent state")
    };
    let mut member = Member::new().with_web();
    let own = member.site.agent.clone();
    member.put("agent/service/register", json!({"Name": "db"}));
    member.enter(remote("a", "::1", 1));
    assert_eq!([decide(&member, "m", &[]), decide(&member, "a", &[])], [Ok(None), Ok(None)]);
    assert!(decide(&member, "n1", &[]).is_err(), "it has no agent");

    member.expire(MEMBER_TTL);
    member.expire(REMOTE_TTL);
    assert_eq!(decide(&member, "m", &[NodeId(1)]), Ok(None));
    let [removed, failed] =
        ["m", "a"].map(|node| decide(&member, node, &[]).ok().flatten().expect("it is gone"));
    member.join(&own).expect("its own name");
    assert!(member.apply(removed).is_err() && member.apply(failed).is_ok());
    assert_eq!(member.column("agent/members", "/Name"), json!(["m"]));
    assert_eq!(member.column("catalog/service/db", "/Node"), json!(["m"]));
}

#[test]
fn an_agent_never_gets_the_node_of_a_member() {
    let mut member = Member::new();
    member.expire(MEMBER_TTL);
    assert!(member.join(&remote("m", "::1", 1)).is_err());
}

#[test]
fn a_delayed_result_does_not_replace_a_newer_one() {
    let mut member = Member::new();
    member.put("agent/service/register", web());
    let index = member.consul.index();
    for status in [Status::Warning, Status::Passing] {
        let report = Report { id: "service:web".into(), index, status, output: String::new() };
        member
            .apply(Command::Report {
                agent: member.site.agent.clone(),
                reports: vec![report],
                strays: Vec::new(),
            })
            .expect("never refused");
    }
    assert_eq!(member.column("health/checks/web", "/Status"), json!(["warning"]));
}

fn assigned(id: &str, thresholds: Thresholds) -> ListedCheck {
    let polling = Polling {
        target: id.into(),
        interval_ms: 1_000,
        timeout_ms: 60_000,
        thresholds,
        ..Polling::default()
    };
    ListedCheck { id: id.to_owned(), polling: Some(polling), ..ListedCheck::default() }
}

fn acknowledged(checks: Vec<ListedCheck>) -> HeartbeatResult {
    let inventory = Some(Inventory { index: Index(1), checks, ..Inventory::default() });
    HeartbeatResult::Acknowledged(Acknowledgement {
        standing: Standing::Healthy,
        inventory,
        ..Default::default()
    })
}

/// Runs an agent for ten seconds, in which only the check `up` responds. Returns its work.
fn run(checks_at: impl Fn(Time) -> Vec<ListedCheck>) -> Vec<(Time, Work)> {
    let mut runner = Runner::of_member(Member::new().site.agent, Timing::REMOTE);
    let mut log = Vec::new();
    let mut now = Time::ZERO;
    while now < second(10) {
        for work in runner.poll(now) {
            match &work {
                Work::Send { id, .. } => runner.on_heartbeat(now, *id, acknowledged(checks_at(now))),
                Work::Probe(run, request) if request.target == "up" => {
                    runner.on_probe(
                        now,
                        *run,
                        ProbeResult { status: Status::Passing, output: String::new() },
                    );
                }
                _ => {}
            }
            log.push((now, work));
        }
        now = now.max(runner.deadline());
    }
    log
}

/// Returns the times at which `up` runs. It and a thousand checks that hang are registered at these times.
fn runs_beside_hanging_checks(up_from: Time, hanging_from: Time) -> Vec<Time> {
    let log = run(|now| {
        let hanging = (0..1_000).filter(|_| now >= hanging_from).map(|number| number.to_string());
        let ids = hanging.chain((now >= up_from).then(|| "up".to_owned()));
        ids.map(|id| assigned(&id, Thresholds::default())).collect()
    });
    let mut sockets = 0;
    let mut times = Vec::new();
    for (time, work) in log {
        match work {
            Work::Probe(_, request) if request.target == "up" => times.push(time),
            Work::Probe(..) => sockets += 1,
            Work::Cancel(_) => sockets -= 1,
            Work::Send { .. } | Work::Publish { .. } => {}
        }
        assert!(sockets <= 512);
    }
    times
}

#[test]
fn hanging_checks_do_not_delay_a_healthy_one() {
    assert_eq!(runs_beside_hanging_checks(second(0), second(2)), Vec::from_iter((0..10).map(second)));
    assert_eq!(runs_beside_hanging_checks(second(6), second(0)), Vec::from_iter((6..10).map(second)));
}

#[test]
fn a_result_is_reported_when_it_reaches_its_threshold() {
    let log = run(|_| vec![assigned("up", Thresholds { successes: 4, failures: 0 })]);
    let first = log
        .iter()
        .find(|(_, work)| matches!(work, Work::Send { heartbeat, .. } if !heartbeat.reports.is_empty()));
    assert_eq!(first.map(|(time, _)| *time), Some(second(3)));
}

#[test]
fn an_agent_that_is_cut_off_tries_many_addresses_and_fails_its_queries_within_its_lease() {
    let seeds = Vec::from_iter((0..20).map(|number| format!("{number:02}")));
    let start = Start { node: "a".into(), boot: String::new(), key: Key(0), seeds: seeds.clone() };
    let file = AgentFile::open(None, start).expect("there is no content");
    let mut runner = Runner::new(Time::ZERO, remote("a", "::1", 0), Timing::REMOTE, file);
    let [Work::Send { id, .. }] = runner.poll(Time::ZERO)[..] else { panic!("it begins with a heartbeat") };
    runner.on_heartbeat(Time::ZERO, id, acknowledged(Vec::new()));
    let mut query = Relay::new(Time::ZERO, RelayKind::Idempotent, Timing::REMOTE, &runner.contact());

    let mut tried = Vec::new();
    let mut now = Time::ZERO;
    while query.deadline(&runner.contact()).is_none_or(|deadline| now < deadline) {
        now = runner.deadline();
        assert!(now < Time::ZERO + REMOTE_TTL);
        if let [Work::Send { member, .. }] = &runner.poll(now)[..] {
            tried.push(member.clone());
        }
    }
    assert_eq!(tried[..20], seeds);
    assert!(!query.retry(now, Failure::Unknown, &runner.contact()));
}

#[test]
fn a_write_goes_to_another_member_only_if_it_was_not_executed() {
    let members = ["b", "c", "a"].map(String::from).into();
    let contact = &Contact { members, is_failing: false, is_lost: false, has_node: true };
    for (kind, failure, expected) in [
        (RelayKind::Write, Failure::Unknown, "b"),
        (RelayKind::Write, Failure::NotExecuted, "bca"),
        (RelayKind::Idempotent, Failure::Unknown, "bca"),
    ] {
        let mut relay = Relay::new(Time::ZERO, kind, Timing::REMOTE, contact);
        let mut tried = relay.member().to_owned();
        while relay.retry(Time::ZERO, failure, contact) {
            tried += relay.member();
        }
        assert_eq!(tried, expected, "{kind:?}, {failure:?}");
    }
}
