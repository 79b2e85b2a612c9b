//! Tests of the checkers: they detect violations, and accept correct behaviour.

use super::*;
use synod_protocols::log::Entry;
use synod_protocols::multi_paxos::MultiPaxos;
use synod_protocols::raft::Raft;

/// Returns the first entries of a log, with these commands in epoch 1.
fn committed(commands: &[&'static str]) -> Committed {
    let entry =
        |command: &&'static str| Entry { epoch: Epoch(1), payload: Payload::Command((*command).into()) };
    Committed { first: Index(1), entries: commands.iter().map(entry).collect() }
}

fn status(role: Role, epoch: u64) -> LogStatus {
    LogStatus {
        role,
        epoch: Epoch(epoch),
        voted_for: None,
        leader: None,
        base: Index(0),
        last: Index(0),
        last_epoch: Epoch(0),
        durable: Index(0),
        committed: Index(0),
        committed_heard: Index(0),
        first_in_memory: Index(1),
        promise_lost: false,
        is_needed: false,
        ignored: 0,
    }
}

/// Creates three members that hold and have synced two entries of epoch 1.
fn checkers() -> Checkers {
    let mut checkers = Checkers::new(LogProtocol::of::<Raft>(), 0..3, 3, 16);
    for member in 0..3 {
        checkers.members[usize::from(member)].log = vec![1, 1];
        checkers.on_synced(member, 2, true);
    }
    checkers
}

fn promises(checkers: &Checkers) -> Vec<&'static str> {
    checkers.violations.iter().map(|violation| violation.promise).collect()
}

#[test]
fn two_leaders_of_one_epoch_are_found() {
    let mut checkers = checkers();
    checkers.on_elected(1, 0, 3);
    checkers.on_elected(2, 0, 3);
    assert_eq!(promises(&checkers), [""; 0]);
    checkers.on_elected(3, 1, 3);
    assert_eq!(promises(&checkers), ["election safety"]);
}

#[test]
fn a_leader_without_a_committed_entry_is_found_but_an_old_one_may_lack_it() {
    let mut checkers = checkers();
    checkers.on_committed(1, 0, &committed(&["a"]), &status(Role::Leader, 4));
    checkers.members[2].log.clear();
    checkers.on_elected(2, 2, 3);
    assert_eq!(promises(&checkers), [""; 0]);
    checkers.on_elected(3, 2, 5);
    assert_eq!(promises(&checkers), ["leader completeness"]);
}

#[test]
fn a_recovered_group_has_another_history_whose_commits_need_the_disk_of_the_survivor() {
    let mut old = checkers();
    old.on_committed(1, 0, &committed(&["a", "lost"]), &status(Role::Leader, 1));
    for (is_synced, expected) in [(true, &[][..]), (false, &["durability"])] {
        let mut new = old.fork(LogProtocol::of::<Raft>(), 2);
        new.origin = Some(1);
        new.members[2] = Shadow { log: vec![1], ..Shadow::default() };
        new.on_synced(2, 2, is_synced);
        new.on_committed(2, 2, &Committed { first: Index(2), ..committed(&["b"]) }, &status(Role::Leader, 2));
        assert_eq!(promises(&new), expected);
    }
}

#[test]
fn a_commit_without_a_majority_of_disks_is_found() {
    let mut checkers = Checkers::new(LogProtocol::of::<Raft>(), 0..3, 3, 16);
    for member in 0..3 {
        checkers.members[usize::from(member)].log = vec![1];
        checkers.on_synced(member, 1, member == 0);
    }
    checkers.on_committed(1, 0, &committed(&["a"]), &status(Role::Leader, 1));
    assert_eq!(promises(&checkers), ["durability"]);
    assert!(
        checkers.violations[0].detail.contains("only on the disks of n1"),
        "{}",
        checkers.violations[0].detail
    );
}

#[test]
fn an_entry_that_replaces_a_synced_one_is_not_on_the_disk_before_the_next_sync() {
    struct Replaced(Payload);
    impl LogView for Replaced {
        fn entry(&self, _: Index) -> Option<(Epoch, &Payload)> {
            Some((Epoch(1), &self.0))
        }
    }

    for (is_synced, expected) in [(true, &[][..]), (false, &["durability"])] {
        let mut checkers = Checkers::new(LogProtocol::of::<MultiPaxos>(), 0..3, 3, 16);
        for (member, epoch) in [(0, 1), (1, 2)] {
            checkers.members[usize::from(member)] =
                Shadow { log: vec![epoch], role: Some(Role::Follower), ..Shadow::default() };
            checkers.on_synced(member, 1, true);
        }
        let follower = LogStatus { last: Index(1), last_epoch: Epoch(1), ..status(Role::Follower, 3) };
        checkers.observe(1, 1, &Replaced(Payload::Command("a".into())), &follower);
        if is_synced {
            checkers.on_synced(1, 1, true);
        }
        checkers.on_committed(2, 0, &committed(&["a"]), &status(Role::Leader, 3));
        assert_eq!(promises(&checkers), expected);
    }
}

#[test]
fn only_multi_paxos_counts_equal_entries_of_different_epochs_as_one() {
    let with = |mut checkers: Checkers, digest: u64| {
        for member in 0..3 {
            checkers.members[usize::from(member)].log = vec![if member == 0 { 1 } else { 2 }];
            checkers.on_synced(member, 1, member < 2);
        }
        checkers.learn(1, 2, 1, Seen { epoch: 2, digest, previous: 0 });
        checkers.on_committed(1, 0, &committed(&["a"]), &status(Role::Leader, 1));
        promises(&checkers)
    };
    let same = payload_digest(&Payload::Command("a".into()));
    assert_eq!(with(Checkers::new(LogProtocol::of::<MultiPaxos>(), 0..3, 3, 16), same), [""; 0]);
    assert_eq!(with(Checkers::new(LogProtocol::of::<MultiPaxos>(), 0..3, 3, 16), same + 1), ["durability"]);
    assert_eq!(with(Checkers::new(LogProtocol::of::<Raft>(), 0..3, 3, 16), same), ["durability"]);
}

/// Commits entries during a membership change, and returns the violations.
/// There are five members. The first three bootstrap the cluster and hold two entries. `on_disk` lists the
/// members whose disks hold them when the first member learns of the change. After the change, the members
/// are the first, fourth and fifth. Later the entries reach the second member's disk.
fn commit_across_a_change(on_disk: &[u8]) -> Vec<&'static str> {
    let mut checkers = Checkers::new(LogProtocol::of::<Raft>(), 0..3, 5, 16);
    for member in 0..3 {
        checkers.members[usize::from(member)].log = vec![1, 1];
        checkers.on_synced(member, 2, on_disk.contains(&member));
    }
    let members = [1, 4, 5].map(|id| Member {
        id: synod_protocols::NodeId(id),
        context: bytes::Bytes::new(),
        part: MemberPart::Voter,
    });
    checkers.on_members(0, &members);
    checkers.on_synced(1, 2, true);
    checkers.on_committed(1, 0, &committed(&["a", "b"]), &status(Role::Leader, 1));
    promises(&checkers)
}

#[test]
fn entries_on_a_quorum_stay_committed_after_a_membership_change() {
    assert_eq!(commit_across_a_change(&[0, 1]), [""; 0]);
}

#[test]
fn entries_synced_after_a_membership_change_need_the_new_quorum() {
    assert_eq!(commit_across_a_change(&[0]), ["durability"]);
}

#[test]
fn a_truncated_log_is_checked_again() {
    let mut checkers = checkers();
    (checkers.members[0].settled, checkers.members[0].last) = (2, 2);
    let taken_back = LogStatus { last: Index(0), ..status(Role::Follower, 2) };
    checkers.observe(1, 0, &*founder(), &taken_back);
    assert_eq!(checkers.members[0].settled, 0);
}

#[test]
fn while_members_change_a_quorum_is_two_majorities() {
    let parts = [
        MemberPart::Voter,
        MemberPart::Leaving,
        MemberPart::Leaving,
        MemberPart::Entering,
        MemberPart::Entering,
    ];
    let members: Vec<(u8, MemberPart)> = (0..).zip(parts).collect();
    let counts = |holders: &[u8]| is_quorum(&members, |member| holders.contains(&member));
    assert!(counts(&[0, 1, 3]) && counts(&[1, 2, 3, 4]));
    assert!(!counts(&[0, 1]) && !counts(&[0, 3]) && !counts(&[1, 2, 3]) && !counts(&[]));
    assert!(!is_quorum(&[(0, MemberPart::Learner { promote: true })], |_| true));
}

#[test]
fn different_entries_gaps_and_states_are_found() {
    let mut checkers = checkers();
    let leader = status(Role::Leader, 1);
    checkers.on_committed(1, 0, &committed(&["a", "b"]), &leader);
    checkers.on_committed(2, 1, &committed(&["a"]), &leader);
    assert_eq!(promises(&checkers), [""; 0]);
    checkers.on_committed(3, 2, &committed(&["x"]), &leader);
    checkers.on_committed(4, 1, &committed(&["a"]), &leader);
    checkers.on_state(5, 0, 2, 77);
    checkers.on_state(6, 1, 2, 78);
    assert_eq!(promises(&checkers), ["state-machine safety"; 3]);
}

#[test]
fn entries_of_one_index_and_epoch_are_one() {
    let mut checkers = checkers();
    checkers.learn(1, 1, 2, Seen { epoch: 2, digest: 5, previous: 1 });
    checkers.learn(1, 2, 2, Seen { epoch: 3, digest: 6, previous: 1 });
    checkers.learn(1, 3, 2, Seen { epoch: 2, digest: 5, previous: 1 });
    assert_eq!(promises(&checkers), [""; 0]);
    checkers.learn(1, 3, 2, Seen { epoch: 3, digest: 5, previous: 1 });
    checkers.learn(1, 3, 2, Seen { epoch: 3, digest: 6, previous: 2 });
    assert_eq!(promises(&checkers), ["log matching"; 2]);
}

#[test]
fn a_crash_may_lose_only_entries_that_were_being_written() {
    let raft = founder();
    let mut checkers = checkers();
    checkers.on_writing(0, 0);
    checkers.on_start(1, 0, &*raft, &raft.status(), Index(0));
    assert_eq!(promises(&checkers), [""; 0]);
    checkers.on_start(1, 1, &*raft, &raft.status(), Index(0));
    assert_eq!(promises(&checkers), ["durability"]);
}

/// Creates a member that has just started, with an empty log.
fn founder() -> Box<dyn AnyLog> {
    use synod_protocols::log::{LogConfig, LogLimits, Timing};
    use synod_protocols::{NodeId, Recovery, Time};
    let timing = Timing::default();
    let limits = LogLimits::default();
    let common = LogConfig { timing, limits, ..LogConfig::new(NodeId(1), vec![NodeId(1)], 1) };
    let base = Default::default();
    LogProtocol::of::<Raft>().recover(common, Recovery::First, base, Time(0), &mut Default::default())
}

#[test]
fn an_acknowledgement_needs_a_commit() {
    let mut checkers = checkers();
    checkers.on_acknowledged(1, 0, 1);
    assert_eq!(promises(&checkers), ["durability"]);
}
