//! Bugs of the replicated logs.

#[path = "../../../../consensus/protocols/tests/replicated_log/cluster.rs"]
mod cluster;
#[path = "../../../../consensus/protocols/tests/replicated_log/host.rs"]
mod host;
#[path = "../../../../consensus/protocols/tests/replicated_log/oracle.rs"]
mod oracle;
#[path = "../../../../consensus/protocols/tests/replicated_log/random.rs"]
mod random;
#[path = "../../../../consensus/protocols/tests/replicated_log/script.rs"]
mod script;
#[path = "../../../../consensus/protocols/tests/replicated_log/segments.rs"]
mod segments;
#[path = "../../../../consensus/protocols/tests/replicated_log/subjects.rs"]
mod subjects;

use crate::finder::Finder;
use synod_protocols::log::ReplicatedLog;

fn seeds<P: ReplicatedLog>(max: u64) -> Finder {
    Finder::Seeds(max, |seed| _ = random::drive::<P>(seed, &mut random::Totals::default()))
}

fn script<P: ReplicatedLog>(name: &'static str) -> Finder {
    Finder::Script("scripts", name, script::run::<P>)
}

/// Creates the tests for a protocol from its bugs, and from the test that finds each one.
macro_rules! planted_log {
    ($protocol:ident::$Process:ident { $($bugs:tt)* }) => {
        mod $protocol {
            use crate::copies::$protocol::subject::$Process;
            use crate::finder::Finder;

            fn seeds(max: u64) -> Finder {
                super::seeds::<$Process>(max)
            }

            fn script(name: &'static str) -> Finder {
                super::script::<$Process>(name)
            }

            fn proof(case: &'static str) -> Finder {
                Finder::Proof(case, crate::proved::violated_in::<$Process>)
            }

            planted! { $protocol { $($bugs)* } }
        }
    };
}

planted_log! { raft::Raft {
    acknowledged_before_sync: seeds(150),
    change_before_own_commit: script("raft-no-change-before-an-entry-of-its-term"),
    configuration_when_committed: script("raft-joint-quorum"),
    damaged_member_votes: script("raft-repairing-member-does-not-vote"),
    fetched_part_cuts: script("raft-constrained-conflict"),
    fetched_without_check: seeds(500),
    joint_as_one_majority: script("raft-joint-quorum"),
    learner_counted: seeds(150),
    lease_from_the_answer: script("raft-lease-begins-when-it-was-asked"),
    lease_survives_the_transfer: script("raft-lease-is-void-after-a-transfer"),
    longer_log_not_offered: script("raft-constrained-topology"),
    old_term_counted: script("raft-figure-8"),
    own_disk_not_awaited: seeds(150),
    #[ignore = "a long campaign"]
    pre_vote_clears_vote: seeds(3000),
    read_unconfirmed: script("raft-read-confirms-leadership-after-it-arrived"),
    repair_without_end: script("raft-repair-asks-how-far"),
    repeated_part_asks_again: script("raft-constrained-repeated-part"),
    restarted_voter_does_not_wait: script("raft-restarted-voter-waits"),
    short_log_elected: seeds(150),
    snapshot_taken_back: script("raft-snapshot-replaces-what-differs"),
    stale_acknowledgement_counted: proof("stale-ack"),
    stale_append_truncates: seeds(150),
    stale_vote_counted: proof("stale-vote"),
    vote_before_sync: script("raft-unsynced-vote-is-not-told"),
    vote_breaks_the_lease: script("raft-lease-outlives-connections"),
    vote_forgotten: script("raft-restart-keeps-the-vote"),
    word_of_what_was_cut: script("raft-late-word-from-the-disk"),
} }

planted_log! { multi_paxos::MultiPaxos {
    accepted_past_a_gap: script("paxos-gap-is-not-closed-by-old-values"),
    acknowledged_before_sync: script("paxos-acceptor-answers-after-its-sync"),
    ballot_used_again: script("paxos-ballot-is-not-used-again"),
    change_at_once: script("paxos-slots-of-the-window-need-the-old-members"),
    chosen_without_acceptance: seeds(150),
    damaged_member_promises: script("paxos-repairing-member-does-not-promise"),
    lower_ballot_wins: script("paxos-highest-ballot-wins-among-promises"),
    new_members_not_asked: script("paxos-new-members-are-asked"),
    one_quorum_of_phase_1: script("paxos-phase-1-of-every-configuration"),
    own_disk_not_awaited: seeds(150),
    own_values_preferred: script("paxos-highest-ballot-wins"),
    phase_1_incomplete: seeds(150),
    promise_before_sync: script("paxos-promise-waits-for-its-sync"),
    promise_forgotten: seeds(150),
    read_before_the_opening: script("paxos-read-waits-for-the-opening"),
    read_unconfirmed: script("paxos-read-confirms-the-ballot-after-it-arrived"),
    stale_acknowledgement_counted: proof("stale-ack"),
    stale_ballot_accepted: script("paxos-promise-survives-a-restart"),
    stale_vote_counted: proof("stale-vote"),
    repair_without_end: script("paxos-repair-asks-how-far"),
    values_behind_dropped: script("paxos-values-behind-are-kept"),
    window_ignored: script("paxos-window-of-slots"),
    window_of_another: script("paxos-alpha-must-agree"),
} }

planted_log! { viewstamped::Viewstamped {
    acknowledged_before_sync: script("vr-backup-acknowledges-after-its-sync"),
    entry_after_the_last: script("vr-nothing-follows-the-last-command"),
    epoch_without_its_state: script("vr-epoch-begins-with-its-own-log"),
    in_effect_when_proposed: script("vr-uncommitted-change-is-taken-back"),
    last_normal_before_log: seeds(150),
    late_report_believed: script("vr-late-report-between-epochs"),
    late_transfer_is_followed: script("vr-lease-is-not-broken-by-a-late-transfer"),
    lease_from_the_answer: script("vr-lease-begins-when-it-was-asked"),
    lease_survives_the_transfer: script("vr-lease-is-void-after-a-transfer"),
    longest_log_wins: script("vr-last-normal-view-beats-length"),
    normal_with_a_part: seeds(150),
    old_epoch_goes_on: script("vr-new-replicas-hold-the-last-command"),
    own_disk_not_awaited: seeds(150),
    own_view_not_awaited: script("vr-primary-counts-itself-when-durably-normal"),
    promise_before_sync: script("vr-promise-waits-for-its-sync"),
    promise_ends_with_the_connection: script("vr-lease-outlives-connections"),
    promise_forgotten: seeds(150),
    read_unconfirmed: script("vr-stale-primary-serves-no-read"),
    recovered_too_early: script("vr-crash-while-recovering"),
    restarted_primary_goes_on: seeds(150),
    stale_acknowledgement_counted: proof("stale-ack"),
    stale_vote_counted: proof("stale-vote"),
    truncated_before_state: script("vr-state-transfer-does-not-truncate"),
    view_started_before_sync: script("vr-view-is-not-started-twice"),
} }

planted_log! { zab::Zab {
    acknowledged_before_sync: script("zab-new-leader-is-acknowledged-last"),
    commit_before_sync: seeds(150),
    damaged_member_counts: script("zab-repairing-member-does-not-count"),
    epoch_before_history: seeds(150),
    epoch_proposed_before_sync: script("zab-epoch-is-proposed-after-its-own-promise"),
    history_not_fetched: seeds(150),
    hole_in_the_history: seeds(150),
    new_leader_not_awaited: script("zab-commits-nothing-before-it-is-established"),
    own_disk_not_awaited: seeds(150),
    promise_forgotten: seeds(150),
    read_unconfirmed: script("zab-cut-off-leader-serves-no-read"),
    repair_without_end: script("zab-repair-asks-how-far"),
    repeated_part_asks_again: script("zab-repeated-part-asks-once"),
    stale_acknowledgement_counted: proof("stale-ack"),
    stale_vote_counted: proof("stale-vote"),
    trunc_repeated: script("zab-trunc-fits-or-not"),
} }
