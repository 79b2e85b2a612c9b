//! The effects of the members' diagnosis, and the checks of their readiness.
//!
//! Reports respect crashes, pauses and cuts. But they bypass the simulated network, so that the essay shows
//! only the messages of the protocols.

use super::node::REQUEST_ELECTIONS;
use super::{Cluster, situations};
use std::time::Duration;
use synod_api::diagnosis::Finding;
use synod_protocols::{NodeId, Time};
use synod_service::member::Input;
use synod_service::member::Timings;
use synod_service::member::health::{Effect, HostFacts, Report, Total};

/// Number of rounds in one write after which a member must not be ready. It may first wait for older work.
const HUNG_ROUNDS: u32 = 2 * REQUEST_ELECTIONS + 2;

/// The measurements of a running member's disk.
#[derive(Default)]
pub(super) struct DiskMeter {
    write: Option<Write>,
    syncs: Total,
}

struct Write {
    /// Start on the member's clock, and in virtual time.
    local: Time,
    began: u64,
    /// Number of rounds of the diagnosis since then.
    rounds: u32,
}

impl DiskMeter {
    pub(super) fn begin_write(&mut self, local: Time, now: u64) {
        self.write = Some(Write { local, began: now, rounds: 0 });
    }

    /// A simulated stall delays whichever write comes next, so the time of unsynced ones counts too.
    pub(super) fn end_write(&mut self, now: u64, is_synced: bool) {
        if let Some(write) = self.write.take() {
            self.syncs.count += u64::from(is_synced);
            self.syncs.time += Duration::from_nanos(now - write.began);
        }
    }

    pub(super) fn timings(&self) -> Timings {
        Timings { writing_since: self.write.as_ref().map(|write| write.local), turn_time: Duration::ZERO }
    }
}

impl Cluster<'_> {
    pub(super) fn execute_health(&mut self, machine: u8, effect: Effect) {
        let completion = match effect {
            Effect::Inspect(ticket) => ticket.complete(self.inspect_disk(machine)),
            Effect::AskPeer(peer, ticket) => ticket.complete(self.report_of(machine, peer)),
        };
        self.tell(machine, Input::Completed(completion));
    }

    /// Counts the findings that a member raises or resolves about itself or about a group.
    pub(super) fn on_finding(&mut self, machine: u8, finding: &Finding, is_raised: bool) {
        if finding.member.as_ref().is_some_and(|name| *name != self.node(machine).id.to_string()) {
            return;
        }
        self.run.reach(match (finding.code.as_str(), is_raised) {
            ("disk-stalled", true) => situations::HUNG_DISK_FOUND,
            ("disk-stalled", false) => situations::HUNG_DISK_RECOVERED,
            ("leadership-declined", true) => situations::SLOW_LEADER_HANDED_OVER,
            ("group-unreachable", true) => situations::DEAD_GROUP_FOUND,
            _ => return,
        });
    }

    fn inspect_disk(&mut self, machine: u8) -> HostFacts {
        let is_ready = self.member(machine).is_some_and(|it| it.kernel().progress.describe_stall().is_none());
        let meter = &mut self.nodes[usize::from(machine)].services.as_mut().expect("it has just run").disk;
        let facts = HostFacts { syncs: meter.syncs, ..HostFacts::default() };
        if let Some(write) = &mut meter.write {
            write.rounds += 1;
            if write.rounds > HUNG_ROUNDS && is_ready {
                self.violation("readiness", format!("n{} is ready although its disk hangs", machine + 1));
            }
        }
        facts
    }

    fn report_of(&self, asker: u8, peer: NodeId) -> Option<Report> {
        let at = self.logs[asker].machine_of(peer);
        self.nodes.get(usize::from(at)).filter(|node| node.is_awake() && node.id == peer)?;
        let is_cut = self.run.network.is_cut(asker, at) || self.run.network.is_cut(at, asker);
        self.member(at).filter(|_| !is_cut).map(|member| member.services().health.report().clone())
    }
}
