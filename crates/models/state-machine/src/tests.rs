use super::*;
use bytes::Bytes;
use serde::{Deserialize, Serialize};
use std::collections::{BTreeMap, HashMap};
use synod_protocols::NodeId;
use synod_protocols::log::Index;

const OLD: Version = Version(1);
const NEW: Version = Version(2);
const MEMBERS: [NodeId; 2] = [NodeId(1), NodeId(2)];

/// Sum of all commands. Version 2 adds negative ones, and its upgrade adds 1,000.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
struct Sum(i64);

impl StateMachine for Sum {
    type Command = i64;
    type Response = i64;
    type Query = ();
    type Answer = ();

    fn apply(&mut self, _index: Index, command: i64) -> i64 {
        self.0 += command;
        self.0
    }

    fn query(&self, (): &()) {}

    fn required_version(command: &i64) -> Version {
        if *command < 0 { NEW } else { OLD }
    }

    fn upgrade(&mut self, _from: Version, _to: Version) {
        self.0 += 1_000;
    }
}

fn add(id: Option<RequestId>, amount: i64) -> Bytes {
    entry::<Sum>(OLD, id, &amount).expect("encoded")
}

fn snapshot(of: &Application<Sum>) -> Vec<u8> {
    let mut snapshot = Vec::new();
    of.snapshot(&mut snapshot).expect("written");
    snapshot
}

fn restored(program: Version, from: &Application<Sum>) -> Application<Sum> {
    Application::restore(program, &mut &snapshot(from)[..]).expect("restored")
}

/// Returns an upgraded member of an old cluster, after these members have announced the new one.
fn upgrading(announced: &[NodeId]) -> Application<Sum> {
    let mut sum = Application::new(NEW, Sum::default());
    sum.apply(Index(1), add(None, 5)).expect("applied");
    for member in announced {
        sum.apply(Index(2), sum.version_entry(*member, &[]).expect("an announcement")).expect("applied");
    }
    sum
}

#[test]
fn a_retry_gets_the_first_response_even_after_a_snapshot() {
    let mut sum = Application::new(OLD, Sum::default());
    let id = Some(RequestId::new(Index(0), [1; 16]));
    assert_eq!(sum.apply(Index(1), add(id, 5)), Ok(Execution::Applied(5)));
    assert_eq!(sum.apply(Index(2), add(None, 1)), Ok(Execution::Applied(6)));
    assert_eq!(sum.apply(Index(3), add(None, 1)), Ok(Execution::Applied(7)));
    for mut sum in [restored(OLD, &sum), sum] {
        assert_eq!(sum.apply(Index(4), add(id, 5)), Ok(Execution::Repeated(Ok(5))));
        assert_eq!(sum.machine().0, 7);
    }
}

#[test]
fn a_forgotten_request_is_never_applied_again() {
    let mut sum = Application::new(OLD, Sum::default());
    let request = |index: u64| add(Some(RequestId::new(Index(index - 1), [0; 16])), 1);
    let last = REQUESTS_REMEMBERED_MAX as u64 + 1;
    for index in 1..=last {
        assert_eq!(sum.apply(Index(index), request(index)), Ok(Execution::Applied(index as i64)));
    }
    for mut sum in [restored(OLD, &sum), sum] {
        assert_eq!(sum.apply(Index(last + 1), request(1)), Ok(Execution::Expired));
        assert_eq!(sum.apply(Index(last + 2), request(2)), Ok(Execution::Repeated(Ok(2))));
        assert_eq!((sum.machine().0, sum.requests_remembered()), (last as i64, REQUESTS_REMEMBERED_MAX));
    }
}

#[test]
fn an_unknown_command_is_an_error_unless_it_declares_a_newer_version() {
    let mut sum = Application::new(OLD, Sum::default());
    let text = |required| Bytes::from(vec![2, 1, required, 0, 2, 0xA1, b'x']);
    assert_eq!(sum.apply(Index(1), text(2)), Ok(Execution::Requires(NEW)));
    assert!(matches!(sum.apply(Index(2), text(1)), Err(ApplicationError::Command(_))));
    assert_eq!(sum.machine().0, 0);
}

#[test]
fn a_new_command_is_refused_until_all_members_have_announced_its_version() {
    assert_eq!(upgrading(&MEMBERS[..1]).version_entry(MEMBERS[0], &MEMBERS), None);

    let mut sum = upgrading(&MEMBERS);
    let id = Some(RequestId::new(Index(0), [1; 16]));
    assert_eq!(sum.apply(Index(3), add(id, -1)), Ok(Execution::Requires(NEW)));
    assert!(!sum.is_comparable() && restored(OLD, &sum).is_comparable());
    let raise = sum.version_entry(MEMBERS[0], &MEMBERS).expect("all are ready");
    sum.apply(Index(4), raise.clone()).expect("applied");
    sum.apply(Index(5), raise).expect("a duplicate");
    assert_eq!(sum.apply(Index(6), add(id, -1)), Ok(Execution::Applied(1_004)));
    assert!(sum.is_comparable());
}

#[test]
fn a_rollback_that_overtakes_the_raise_prevents_it() {
    let new = upgrading(&MEMBERS);
    let mut old = restored(OLD, &new);
    old.apply(Index(3), old.version_entry(MEMBERS[1], &[]).expect("a withdrawal")).expect("applied");
    old.apply(Index(4), new.version_entry(MEMBERS[0], &MEMBERS).expect("a raise")).expect("applied");
    assert_eq!(old.cluster_version(), Some(OLD));
}

#[test]
fn an_old_program_refuses_the_log_and_the_snapshot_of_an_upgraded_cluster() {
    let outdated = Some(ApplicationError::Outdated { cluster: NEW, program: OLD });
    let mut new = upgrading(&MEMBERS);
    let raise = new.version_entry(MEMBERS[0], &MEMBERS).expect("a raise");
    assert_eq!(restored(OLD, &new).apply(Index(3), raise.clone()).err(), outdated);
    new.apply(Index(3), raise).expect("applied");
    assert_eq!(Application::<Sum>::restore(OLD, &mut &snapshot(&new)[..]).err(), outdated);
}

#[test]
fn a_digest_ignores_the_order_of_maps_and_nothing_else() {
    let pairs = || (0..100).map(|key| ((key, key.to_string()), (f64::from(key), u128::MAX, None::<u8>)));
    let unordered: HashMap<_, _> = pairs().collect();
    assert_eq!(Digest::of(&[unordered]), Ok(Digest::of(&[BTreeMap::from_iter(pairs())]).expect("a digest")));
    assert_ne!(Digest::of(&[1, 2]), Digest::of(&[2, 1]));
    assert_ne!(Digest::of(&([1], [2, 3])), Digest::of(&([1, 2], [3])));
    assert_ne!(Digest::of(&BTreeMap::from([(1, 3), (2, 4)])), Digest::of(&BTreeMap::from([(1, 4), (2, 3)])));
}

#[test]
fn the_formats_of_entries_snapshots_and_digests_are_unchanged() {
    let mut sum = Application::new(OLD, Sum::default());
    let request = add(Some(RequestId::new(Index(2), [7; 16])), 5);
    assert_eq!(request, [&[2, 1, 1, 1, 2][..], &[7; 16], &[1, 5]].concat());
    sum.apply(Index(3), request).expect("applied");
    let snapshot = snapshot(&sum);
    let head = [&[1, 1, 0, 0, 1, 3, 2][..], &[7; 16], &[1, 5]].concat();
    assert_eq!(snapshot, [&25_u64.to_le_bytes()[..], &head, &[5]].concat());
    for len in 0..snapshot.len() {
        assert!(Application::<Sum>::restore(OLD, &mut &snapshot[..len]).is_err(), "{len}");
    }
    assert_eq!(Digest::of(&BTreeMap::from([("a", [1, 2])])), Ok(Digest(1_618_840_847_853_732_394)));
}
