//! Agents in virtual time: their nodes, the schedule of their checks, and their choice of members.

use super::*;
use synod_consul::agent::{
    Acknowledgement, Assigned, Assignment, Contact, Failure, HeartbeatResult, ProbeResult, Relay, RelayKind,
    Runner, Timing, Work,
};
use synod_consul::{Index, Polling, Report, Status, Thresholds};
use synod_protocols::Time;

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
    member.enter(remote("b", "::1", 2));
    assert_eq!(member.column("health/service/web?passing", "/Node/Node"), json!(["b"]));
    assert_eq!(member.get("session/list"), json!([]));
}

#[test]
fn a_critical_service_is_removed_only_after_its_agent_was_present_for_the_whole_time() {
    let minutes = |count: u64| Duration::from_secs(60 * count);
    let mut member = Member::new();
    member.enter(remote("a", "::1", 1));
    let check = json!({"TTL": "10s", "DeregisterCriticalServiceAfter": "2m"});
    member.put("agent/service/register", json!({"Name": "web", "Check": check}));
    for time in [REMOTE_TTL, minutes(2), minutes(60)] {
        assert_eq!(member.expire(time), 1);
    }

    member.enter(remote("a", "::1", 1));
    assert_eq!(member.expire(minutes(60)), 1);
    assert_eq!(member.column("catalog/service/web", "/Node"), json!(["a"]));
    member.expire(minutes(2));
    assert_eq!(member.get("catalog/service/web"), json!([]));
}

#[test]
fn a_node_name_passes_to_another_machine_only_after_a_failure_which_fences_the_first() {
    let mut member = Member::new();
    member.enter(remote("a", "::1", 1));
    member.join(&remote("a", "::1", 2)).expect("it is the same agent");
    assert!(member.join(&remote("A", "::2", 3)).is_err());
    member.put("agent/service/register", web());

    member.expire(REMOTE_TTL);
    member.join(&remote("a", "::2", 3)).expect("the first has failed");
    assert_eq!(member.call("PUT agent/service/register", web()).0, 500);
    assert_eq!(member.consul.acknowledge(&member.site.agent, Index(0)), Ok(Acknowledgement::default()));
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
        member.apply(Command::Report { node: "m".into(), reports: vec![report] }).expect("never refused");
    }
    assert_eq!(member.column("health/checks/web", "/Status"), json!(["warning"]));
}

fn assigned(id: &str, thresholds: Thresholds) -> Assigned {
    Assigned {
        id: id.to_owned(),
        create_index: Index(1),
        modify_index: Index(1),
        polling: Polling {
            target: id.into(),
            interval_ms: 1_000,
            timeout_ms: 60_000,
            thresholds,
            ..Polling::default()
        },
        status: Status::Critical,
        output_checksum: 0,
    }
}

/// Runs an agent for ten seconds, in which only the check `up` responds. Returns its work.
fn run(checks_at: impl Fn(Time) -> Vec<Assigned>) -> Vec<(Time, Work)> {
    let mut runner = Runner::new(remote("a", "::1", 0), Timing::REMOTE, 1);
    let mut log = Vec::new();
    let mut now = Time::ZERO;
    while now < second(10) {
        for work in runner.poll(now) {
            match &work {
                Work::Send { id, .. } => {
                    let assignment = Some(Assignment { index: Index(1), checks: checks_at(now) });
                    runner.on_heartbeat(
                        now,
                        *id,
                        HeartbeatResult::Acknowledged(Acknowledgement { key: None, assignment }),
                    );
                }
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
            Work::Send { .. } => {}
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
fn an_agent_that_is_cut_off_tries_all_members_and_fails_its_queries_within_its_lease() {
    let mut runner = Runner::new(remote("a", "::1", 0), Timing::REMOTE, 3);
    let [Work::Send { id, .. }] = runner.poll(Time::ZERO)[..] else { panic!("it begins with a heartbeat") };
    runner.on_heartbeat(Time::ZERO, id, HeartbeatResult::Acknowledged(Acknowledgement::default()));
    let mut query = Relay::new(Time::ZERO, RelayKind::Idempotent, Timing::REMOTE, 3, runner.contact());

    let mut tried = Vec::new();
    let mut now = Time::ZERO;
    while query.deadline(runner.contact()).is_none_or(|deadline| now < deadline) {
        now = runner.deadline();
        assert!(now < Time::ZERO + REMOTE_TTL);
        if let [Work::Send { member, .. }] = runner.poll(now)[..] {
            tried.push(member);
        }
    }
    assert_eq!(tried, [0, 1, 2]);
    assert!(!query.retry(now, Failure::Unknown, runner.contact()));
}

#[test]
fn a_write_goes_to_another_member_only_if_it_was_not_executed() {
    let contact = Contact { member: 1, is_lost: false, key: None };
    for (kind, failure, expected) in [
        (RelayKind::Write, Failure::Unknown, &[1][..]),
        (RelayKind::Write, Failure::NotExecuted, &[1, 2, 0]),
        (RelayKind::Idempotent, Failure::Unknown, &[1, 2, 0]),
    ] {
        let mut relay = Relay::new(Time::ZERO, kind, Timing::REMOTE, 3, contact);
        let mut tried = vec![relay.member()];
        while relay.retry(Time::ZERO, failure, contact) {
            tried.push(relay.member());
        }
        assert_eq!(tried, expected, "{kind:?}, {failure:?}");
    }
}
