//! The health of this member, and the diagnosis of the whole cluster.
//!
//! *Readiness* concerns one member, and requires that it completes its pending work (`kernel/progress.rs`).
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
mod trends;

pub use facts::{CertificateFile, Exposure, HostFacts};
pub use findings::{ALL as FINDINGS, Kind};
pub use peers::Report;
pub use trends::Total;

use super::tasks::Tasks;
use super::{Config, EffectTicket};
use bytes::Bytes;
use diagnosis::GroupHealth;
use synod_api::diagnosis::Diagnosis;
use synod_protocols::NodeId;

/// Work of the host for the diagnosis.
#[derive(Clone, Copy, Debug)]
pub enum Effect {
    /// Returns the host's measurements, without using the disk.
    Inspect(EffectTicket<HostFacts>),
    /// Fetches a peer's [`Health::report`]. Yields `None` if the peer has not responded.
    AskPeer(NodeId, EffectTicket<Option<Report>>),
}

/// A member's progress, and the results of its last round.
pub struct Health {
    report: Report,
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

    pub(super) fn start(config: &Config, tasks: &mut Tasks) -> Health {
        if let Some(interval) = config.diagnosis_interval {
            tasks.spawn(monitor::Monitor::new(interval));
        }
        Health { report: Report::default(), diagnosis: diagnosis::at_start() }
    }

    /// Returns the health of this group as other groups get it before the first round.
    pub(super) fn encode_unknown() -> Bytes {
        encode(&GroupHealth::default())
    }
}

/// Encodes the health of this group for the members of other groups.
fn encode(group: &GroupHealth) -> Bytes {
    serde_json::to_vec(group).expect("it has no maps").into()
}
