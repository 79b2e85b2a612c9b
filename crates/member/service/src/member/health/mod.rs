//! The health of this member, and the diagnosis of the whole cluster.
//!
//! *Readiness* concerns one member, and requires that it completes its pending work (`progress.rs`).
//!
//! The *diagnosis* is made in rounds (`monitor.rs`). In each round, a member checks its own facts, and offers
//! the findings in a [`Report`]. It combines that with the last reports of its peers, and adds the findings
//! of the other groups. None of this needs a quorum or a disk. Status, console, metrics and log all show the
//! result of the last round, so they agree, and asking for it costs nothing.

mod checks;
mod diagnosis;
mod facts;
mod findings;
mod handover;
mod monitor;
mod other_groups;
mod peers;
mod progress;
mod trends;

pub use facts::{CertificateFile, Exhaustion, Exposure, HostFacts, Unit};
pub use findings::{ALL as FINDINGS, Kind};
pub use peers::Report;
pub use trends::Total;

use super::tasks::Tasks;
use super::{Config, Context, EffectTicket};
use crate::Machine;
use bytes::Bytes;
use diagnosis::GroupHealth;
use progress::{Positions, Progress};
use std::time::Duration;
use synod_api::diagnosis::Diagnosis;
use synod_protocols::{NodeId, Time};
use synod_replica::{ClientError, Outcome, Replica, Reply};

/// Work of the host for the diagnosis.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    /// Returns the host's measurements, without using the disk.
    Inspect(EffectTicket<HostFacts>),
    /// Fetches a peer's [`Health::report`]. Yields `None` if the peer has not responded.
    AskPeer(NodeId, EffectTicket<Option<Report>>),
}

/// The host's work for the replica, as of now.
#[derive(Clone, Copy, Debug, Default)]
pub struct Timings {
    /// Start of the write to the log that is in progress.
    pub writing_since: Option<Time>,
    /// Total duration of the replica's turns.
    pub turn_time: Duration,
}

/// A member's progress, and the results of its last round.
pub struct Health {
    progress: Progress,
    report: Report,
    group: GroupHealth,
    diagnosis: Diagnosis,
}

impl Health {
    /// Returns the diagnosis of all groups.
    pub fn diagnosis(&self) -> &Diagnosis {
        &self.diagnosis
    }

    /// Returns this member's report for its peers.
    pub fn report(&self) -> &Report {
        &self.report
    }

    /// Returns the reason why this member is not ready, if it does not complete its pending work.
    pub fn stall(&self) -> Option<String> {
        self.progress.stall().map(|stall| stall.to_string())
    }

    pub(super) fn start(config: &Config, tasks: &mut Tasks) -> Health {
        if let Some(interval) = config.diagnosis_interval {
            tasks.spawn(monitor::Monitor::new(interval));
        }
        Health {
            progress: Progress::new(config.request_timeout, config.election_timeout),
            report: Report::default(),
            group: GroupHealth::default(),
            diagnosis: diagnosis::at_start(),
        }
    }

    /// Follows the replica at the beginning of a run. A stall wakes the tasks that depend on a leader.
    pub(super) fn follow(&mut self, now: Time, replica: &Replica<Machine>, host: Timings, tasks: &mut Tasks) {
        let was_stalled = self.is_stalled();
        self.progress.observe(now, Positions::of(replica, host));
        if self.is_stalled() != was_stalled {
            tasks.on_leader_change();
        }
    }

    pub(super) fn on_reply(&mut self, reply: &Reply<Machine>) {
        match reply.outcome {
            Outcome::Failed(ClientError::Timeout) => self.progress.on_timeout(),
            Outcome::Applied { .. } => self.progress.on_served(),
            _ => {}
        }
    }

    /// True if this member has a [stall](Health::stall).
    pub(super) fn is_stalled(&self) -> bool {
        self.progress.stall().is_some()
    }

    /// Returns the time since which work is pending, if that is unusually long. Sessions with a short
    /// timeout must leave before the member counts as stalled.
    pub(super) fn delayed_since(&self) -> Option<Time> {
        self.progress.delayed_since()
    }

    /// Encodes the health of this group for the members of other groups.
    pub(super) fn encode_group(&self) -> Bytes {
        serde_json::to_vec(&self.group).expect("it has no maps").into()
    }
}

/// True if this member knows a leader, and keeps up with it.
pub(super) fn follows_leader(cx: &Context<'_>) -> bool {
    cx.conditions.leader.is_some() && !cx.services.health.is_stalled()
}
