//! Admission and backpressure of a [`Member`], with runs that the test controls.

use super::client::consul::site;
use super::host::Host;
use crate::alarms::Command as Alarm;
use crate::member::*;
use bytes::Bytes;
use prost::Message as _;
use std::collections::BTreeMap;
use std::mem::take;
use std::sync::Arc;
use std::time::Duration;
use synod_auth::{Access, AuthError, Password, Proof, Route};
use synod_etcd::proto::etcdserverpb as pb;
use synod_etcd::proto::etcdserverpb::auth_change::Change;
use synod_etcd::service::Rpc;
use synod_etcd::{Command, change_entry, checked_entry};
use synod_protocols::{NodeId, Time};
use synod_replica::{ClusterId, Reply};

const ROUTE: Route = Route { name: "test", access: Access::User };

#[test]
fn a_request_without_a_login_is_rejected_and_audited() {
    let mut host = Host::with_users();
    host.call(1, None, Request::Admit(Policy::read(ROUTE)));
    assert_eq!(host.results(), [(1, Err(AuthError::UserEmpty.into()))]);
    assert!(matches!(host.out.notices[..], [Notice::Audit(Audit { result: AuditResult::Refused(_), .. })]));
}

#[test]
fn only_requests_that_add_data_are_rejected_without_space() {
    let mut host = Host::new(1);
    host.apply(Alarm::LastingAlarm { member: NodeId(2), is_raised: true }.to_log());
    host.call(1, None, Request::Admit(Policy::write(ROUTE)));
    host.call(2, None, Request::Admit(Policy { growth: Growth::None, ..Policy::write(ROUTE) }));
    assert_eq!(host.results(), [(1, Err(Rejection::NoSpace(SpaceLimit::Quota))), (2, Ok(()))]);
}

#[test]
fn waiting_calls_still_take_turns_when_the_state_becomes_trusted() {
    const CALLS: usize = 100;
    // The first run finds a trusted state, like the one after a repair.
    let mut host = Host::new(1);
    for _ in 0..CALLS {
        host.open(0, Caller::default(), Request::Admit(Policy::read(ROUTE)));
    }
    host.run_member(0);
    assert!((1..CALLS / 2).contains(&host.out.outputs.len()));
}

#[test]
fn a_cancelled_login_counts_until_its_hash_is_done() {
    let mut host = Host::with_users();
    for id in 1..=3 {
        host.call(id, Some("guess"), Request::Admit(Policy::read(ROUTE)));
    }

    host.step(Input::Cancel(TaskId(1)));
    assert_eq!(host.out.effects.len(), 2);
    host.end_comparison(0, false);
    assert_eq!(host.out.effects[2].0, TaskId(3));
}

#[test]
fn the_retry_of_an_abandoned_login_needs_no_hash() {
    let mut host = Host::with_users();
    host.call(1, Some("right"), Request::Admit(Policy::read(ROUTE)));
    host.step(Input::Cancel(TaskId(1)));
    host.end_comparison(0, true);
    host.call(2, Some("right"), Request::Admit(Policy::read(ROUTE)));
    assert_eq!(host.results(), [(2, Ok(()))]);
}

#[test]
fn a_login_overtakes_the_guesses_of_another_connection() {
    let mut host = Host::with_users();
    for id in 1..=50 {
        host.call(id, Some("guess"), Request::Admit(Policy::read(ROUTE)));
    }
    host.caller.connection = ConnectionId(2);
    host.call(99, Some("right"), Request::Admit(Policy::read(ROUTE)));

    for hash in 0..2 {
        host.end_comparison(hash, false);
    }
    assert!(host.out.effects.iter().any(|(task, ..)| *task == TaskId(99)));
}

#[test]
fn logins_that_would_be_late_are_refused_without_a_hash() {
    let mut host = Host::with_users();
    let guess = pb::AuthenticateRequest { name: "root".into(), password: "guess".into() }.encode_to_vec();
    let guess = etcd::Request::new(Rpc::of("/etcdserverpb.Auth/Authenticate").unwrap(), Some(guess.into()));
    host.caller.deadline = Some(host.cluster.now + Duration::from_millis(500));
    (1..=3).for_each(|id| host.call(id, None, Request::Etcd(guess.clone())));

    host.cluster.now = host.cluster.now + Duration::from_millis(490);
    host.run();
    assert_eq!(host.out.effects.len(), 2);
    assert!(matches!(
        &host.out.outputs[..],
        [(TaskId(3), Output::End(Ok(Response::Etcd(etcd::Response::Refused(why)))))] if why.is_busy()
    ));

    for hash in 0..2 {
        host.end_comparison(hash, false);
    }
    host.call(4, Some("right"), Request::Admit(Policy::read(ROUTE)));
    assert_eq!(host.out.effects[2].0, TaskId(4), "the queue is empty");
}

#[test]
fn the_cache_of_passwords_does_not_confirm_a_guess_out_of_turn() {
    let mut host = Host::with_users();
    host.call(1, Some("right"), Request::Admit(Policy::read(ROUTE)));
    host.end_comparison(0, true);

    for (id, password) in [(2, "a"), (3, "b"), (4, "right")] {
        host.call(id, Some(password), Request::Admit(Policy::read(ROUTE)));
    }
    assert_eq!(host.results(), [(1, Ok(()))]);

    host.end_comparison(1, false);
    assert!(host.results().contains(&(4, Ok(()))));
}

#[test]
fn guesses_from_many_hosts_delay_neither_a_returning_host_nor_a_new_one() {
    let mut host = Host::with_users();
    let log_in = |host: &mut Host, id: u64, address: u32, password| {
        host.caller.address = Some((core::net::Ipv4Addr::from(address), 1).into());
        host.call(id, Some(password), Request::Admit(Policy::read(ROUTE)));
    };
    log_in(&mut host, 1, 1, "right");
    host.end_comparison(0, true);
    for number in 1..=300 {
        log_in(&mut host, 1_000 + number as u64, 1_000 + number as u32, "guess");
        host.end_comparison(number, false);
    }
    (1..=300).for_each(|number| log_in(&mut host, 2_000 + number, 1_000 + number as u32, "guess"));
    host.results();

    log_in(&mut host, 2, 1, "right");
    log_in(&mut host, 3, 2, "right");
    assert_eq!(host.results(), [(2, Ok(()))]);
    (301..=303).for_each(|hash| host.end_comparison(hash, false));
    assert!(host.results().contains(&(3, Ok(()))));
}

#[test]
fn a_waiting_command_is_never_proposed_after_its_client_has_given_up() {
    let mut host = Host::with(1, |config| config.sharing.window_work = Duration::from_nanos(1));
    host.is_stalled = true;
    let put = pb::PutRequest { key: "k".into(), ..Default::default() }.encode_to_vec();
    let put = etcd::Request::new(Rpc::of("/etcdserverpb.KV/Put").unwrap(), Some(put.into()));
    for (id, millis) in [(1, 9_000), (2, 9_000), (3, 10), (4, 9_000)] {
        host.caller.deadline = Some(host.cluster.now + Duration::from_millis(millis));
        host.call(id, None, Request::Etcd(put.clone()));
    }
    assert_eq!(host.out.requests.len(), 1);

    host.cluster.now = host.cluster.now + Duration::from_millis(8);
    host.step(Input::Cancel(TaskId(2)));
    assert!(matches!(
        &take(&mut host.out.outputs)[..],
        [(TaskId(3), Output::End(Ok(Response::Etcd(etcd::Response::Refused(why)))))] if why.is_busy()
    ));
    host.is_stalled = false;
    host.run();
    assert_eq!(host.results(), [(1, Ok(())), (4, Ok(()))]);
    assert_eq!(host.cluster.replica(0).machine().store().revision().0, 3);
}

#[test]
fn few_short_commands_that_read_much_are_proposed_at_a_time() {
    use synod_consul::api::{ENDPOINTS, Endpoint};
    let mut host = Host::new(1);
    host.set_consul_keys(0..3_000);
    for key in 1..=33_u8 {
        let put =
            pb::PutRequest { key: vec![key].into(), value: vec![0; 100_000].into(), ..Default::default() };
        host.apply(Command::Put(put).encode());
    }
    let site = site();
    let delete_tree = || {
        let (position, rest) = Endpoint::find("DELETE", "/v1/kv/").unwrap();
        let request = synod_consul::api::Request::new(&site, (rest, "recurse"), Bytes::new(), &|| 1).unwrap();
        let (operation, _) = ENDPOINTS[position].parse(&request).unwrap().split();
        Request::Consul(consul::Request::Http { route: ROUTE, target: String::new(), operation })
    };
    let delete_from = |key: &'static str| {
        let all = pb::DeleteRangeRequest { key: key.into(), range_end: "\0".into(), prev_kv: true };
        let rpc = Rpc::of("/etcdserverpb.KV/DeleteRange").unwrap();
        Request::Etcd(etcd::Request::new(rpc, Some(all.encode_to_vec().into())))
    };

    host.is_stalled = true;
    // The last range is empty, but it may have many keys when the command is applied.
    for (request, proposed) in
        [(&delete_tree as &dyn Fn() -> Request, 4), (&|| delete_from("\0"), 8), (&|| delete_from("z"), 32)]
    {
        host.members[0] = Member::new(Config::new(ClusterId(1), NodeId(1)));
        for id in 1..=40 {
            host.call(id, None, request());
            // Trials that are long steps pause in between.
            host.cluster.now = host.cluster.now + Duration::from_millis(1);
            host.run();
        }
        assert_eq!(take(&mut host.out.requests).len(), proposed);
    }
}

#[test]
fn a_call_that_has_waited_for_most_of_its_time_is_not_begun() {
    let mut host = Host::new(1);
    host.run();
    let caller = Caller { deadline: Some(host.cluster.now + Duration::from_millis(10)), ..Caller::default() };
    for id in (1..=20).map(TaskId) {
        host.members[0].step(Input::Call {
            id,
            caller: caller.clone(),
            request: Request::Admit(Policy::read(ROUTE)),
        });
    }
    host.run();
    assert!((1..20).contains(&host.results().len()), "a run does a bounded amount of work");

    host.cluster.now = host.cluster.now + Duration::from_millis(8);
    host.run();
    assert_eq!(host.results().pop(), Some((20, Err(synod_replica::ClientError::Busy.into()))));
}

#[test]
fn only_a_stream_with_a_login_stays_open() {
    let mut host = Host::with_users();
    let watch = etcd::Request::new(Rpc::of("/etcdserverpb.Watch/Watch").unwrap(), None);
    host.call(1, None, Request::Etcd(watch.clone()));
    host.caller.certificate = Some("root".into());
    host.call(2, None, Request::Etcd(watch));
    host.out.outputs.clear();

    host.cluster.now = host.cluster.now + sharing::LOGIN_TIMEOUT;
    host.run();
    assert!(matches!(host.out.outputs[..], [(TaskId(1), Output::End(_))]));
}

#[test]
fn a_password_that_is_replaced_during_its_verification_is_not_accepted() {
    let mut host = Host::with_users();
    host.call(1, Some("old"), Request::Admit(Policy::read(ROUTE)));
    let new = pb::AuthUserChangePasswordRequest {
        name: "root".into(),
        password: "new hash".into(),
        ..Default::default()
    };
    host.change_users(Change::UserChangePassword(new));

    host.end_comparison(0, true);
    host.end_comparison(1, false);
    assert_eq!(host.results(), [(1, Err(AuthError::AuthFailed.into()))]);
}

#[test]
fn a_watcher_gets_more_changes_only_after_it_has_taken_the_last_ones() {
    let mut host = Host::new(1);
    let rpc = Rpc::of("/etcdserverpb.Watch/Watch").unwrap();
    host.call(1, None, Request::Etcd(etcd::Request::new(rpc, None)));
    let create = pb::WatchCreateRequest { key: "k".into(), ..Default::default() };
    let request =
        pb::WatchRequest { request_union: Some(pb::watch_request::RequestUnion::CreateRequest(create)) };
    host.step(Input::Message(TaskId(1), Message::Frames(vec![request.encode_to_vec().into()])));
    while host.out.outputs.pop().is_some() {
        host.step(Input::Credit(TaskId(1)));
    }

    for _ in 0..3 {
        host.apply(Command::Put(pb::PutRequest { key: "k".into(), ..Default::default() }).encode());
    }
    for count in [1, 2] {
        let [(_, Output::Part(Response::Etcd(etcd::Response::Changes(parts))))] =
            &take(&mut host.out.outputs)[..]
        else {
            panic!("there is not exactly one batch")
        };
        assert_eq!(parts[0].events.len(), count);
        host.step(Input::Credit(TaskId(1)));
    }
}

#[test]
fn equal_watchers_of_a_long_list_share_one_answer() {
    let mut host = Host::new(1);
    host.set_consul_keys(0..1_000);
    let seen = host.cluster.replica(0).machine().consul().index();
    (1..=100).for_each(|id| host.list_consul_keys(id, Some(seen)));
    assert!(host.consul_answers().is_empty());

    host.set_consul_keys(1_000..1_001);
    let answers = host.consul_answers();
    assert_eq!(answers.len(), 100);
    assert!(answers.values().all(|answer| Arc::ptr_eq(answer, &answers[&1])));
}

#[test]
fn a_host_with_all_blocking_queries_does_not_keep_another_of_its_user_from_blocking() {
    let mut host = Host::with(1, |config| config.consul.blocking_max = 32);
    let seen = Some(synod_consul::Index(99));
    host.caller.last_user = Some("shared".into());
    (1..=32).for_each(|id| host.list_consul_keys(id, seen));
    host.caller.address = Some(([192, 0, 2, 1], 1).into());
    host.list_consul_keys(33, seen);
    (0..100).for_each(|_| host.run());
    assert_eq!(Vec::from_iter(host.out.outputs.iter().map(|(call, _)| call.0)), Vec::from_iter(19..=32));
}

#[test]
fn a_list_does_not_share_a_read_that_lacks_an_earlier_write() {
    let mut host = Host::new(1);
    host.set_consul_keys(0..3_000);
    host.list_consul_keys(1, None);
    assert!(host.out.outputs.is_empty(), "the read yields");
    host.set_consul_keys(3_000..3_001);
    host.list_consul_keys(2, None);
    let answers = host.consul_answers();
    assert_eq!([1, 2].map(|id| answers[&id].result.as_ref().unwrap().len()), [3_000, 3_001]);
}

#[test]
fn a_client_with_all_blocking_queries_does_not_keep_another_from_blocking() {
    let mut host = Host::with(1, |config| config.consul.blocking_max = 32);
    let seen = Some(synod_consul::Index(99));
    (1..=25).for_each(|id| host.list_consul_keys(id, seen));
    host.caller.address = Some(([192, 0, 2, 1], 1).into());
    host.list_consul_keys(34, seen);
    (0..100).for_each(|_| host.run());
    assert!(matches!(
        host.out.outputs[..],
        [(TaskId(25), Output::End(Ok(Response::Consul(consul::Response::TooManyQueries))))]
    ));
}

/// Consul's keys.
impl Host {
    /// Completes the comparison of a password that is at this position of the outbox.
    fn end_comparison(&mut self, effect: usize, is_right: bool) {
        let Effect::VerifyPassword { ticket, .. } = self.out.effects[effect].2 else {
            panic!("another effect")
        };
        self.step(Input::Completed(ticket.complete(is_right)));
    }

    fn set_consul_keys(&mut self, keys: std::ops::Range<u32>) {
        use synod_consul::{Command, Op, Proposal, Verb};
        let set = |key: u32| Op::Key {
            key: key.to_string().into(),
            verb: Verb::Set { content: Default::default() },
        };
        let command = Command::Txn { ops: keys.map(set).collect() };
        self.apply(
            Proposal {
                command,
                users_revision: None,
                author: Default::default(),
                limits: Default::default(),
            }
            .to_log(),
        );
    }

    fn list_consul_keys(&mut self, id: u64, seen: Option<synod_consul::Index>) {
        use synod_consul::api::{Blocking, Operation, Read};
        let blocking = seen.map(|seen| Blocking { seen, wait: Duration::from_secs(600) });
        let operation =
            Operation::Read(Read { query: synod_consul::Query::Tree("".into()), is_stale: true, blocking });
        self.call(
            id,
            None,
            Request::Consul(consul::Request::Http { route: ROUTE, target: String::new(), operation }),
        );
    }

    /// Runs until the member is idle, and returns the large answers by their calls.
    fn consul_answers(&mut self) -> BTreeMap<u64, Arc<consul::SharedAnswer>> {
        loop {
            for (_, _, effect) in take(&mut self.out.effects) {
                if let Effect::Read(step) = effect {
                    self.members[0].step(Input::Completed(step.run()));
                }
            }
            if self.members[0].deadline() != Some(Time::ZERO) {
                break;
            }
            self.run();
        }
        let answer = |(TaskId(id), output)| match output {
            Output::End(Ok(Response::Consul(consul::Response::Read(answer, ..)))) => (id, answer),
            other => panic!("{other:?}"),
        };
        self.out.outputs.drain(..).map(answer).collect()
    }
}

/// Runs of the first member. They answer requests to the replica at once, and leave the rest of the outbox to
/// the test.
impl Host {
    fn with_users() -> Host {
        let mut host = Host::new(1);
        let root = || "root".to_owned();
        host.change_users(Change::UserAdd(pb::AuthUserAddRequest {
            name: root(),
            password: "hash".into(),
            ..Default::default()
        }));
        host.change_users(Change::UserGrantRole(pb::AuthUserGrantRoleRequest { user: root(), role: root() }));
        host.change_users(Change::Enable(Default::default()));
        host
    }

    fn change_users(&mut self, change: Change) {
        let revision = self.cluster.replica(0).machine().users().revision();
        self.apply(checked_entry(revision, &change_entry(change)));
    }

    fn apply(&mut self, command: Bytes) {
        self.cluster.request(0, synod_replica::Request::Command(command));
        self.run();
    }

    fn call(&mut self, id: u64, password: Option<&str>, request: Request) {
        let proof =
            password.map(|text| Proof::Password { user: "root".into(), password: Password(text.into()) });
        self.step(Input::Call { id: TaskId(id), caller: Caller { proof, ..self.caller.clone() }, request });
    }

    fn step(&mut self, input: Input) {
        self.members[0].step(input);
        self.run();
    }

    fn run(&mut self) {
        self.run_member(0);
        if self.is_stalled {
            return;
        }
        for (ticket, request) in take(&mut self.out.requests) {
            let outcome = self.cluster.request(0, request);
            self.step(Input::Reply(Reply { ticket, outcome }));
        }
    }

    fn results(&mut self) -> Vec<(u64, Result<(), Rejection>)> {
        let result = |(TaskId(id), output)| match output {
            Output::End(result) => (id, result.map(drop)),
            Output::Part(part) => panic!("{part:?}"),
        };
        self.out.outputs.drain(..).map(result).collect()
    }
}
