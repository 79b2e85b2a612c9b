//! Two releases for simulated upgrades. The next one differs in its version, and has one more command.

use crate::script::{Api, Script};
use bytes::Bytes;
use std::sync::LazyLock;
use synod_protocols::NodeId;
use synod_replica::Versions;
use synod_replica::model::DataModel;
use synod_service::{Machine, Models, alarms};

/// The version that only the next release supports.
pub(crate) const NEXT_VERSION: u8 = Versions::SUPPORTED.newest + 1;

/// The command that only the next release understands. It changes nothing that other workloads check.
pub(crate) static NEXT_COMMAND: LazyLock<Bytes> =
    LazyLock::new(|| alarms::Command::Alarm { member: NodeId(u64::MAX), is_raised: false }.to_log());

/// Returns the version with which a cluster begins. An upgrade also covers the formats of earlier releases.
pub(crate) fn first_version(script: &Script) -> u8 {
    if script.apis.contains(&Api::Upgrades) { Versions::FIRST } else { Versions::SUPPORTED.newest }
}

/// The release that is installed on a machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Release {
    Current,
    Next,
}

impl Release {
    /// Returns the release of new machines. They may be needed after an upgrade is finalized.
    pub(super) fn newest(script: &Script) -> Release {
        if script.apis.contains(&Api::Upgrades) { Release::Next } else { Release::Current }
    }

    pub(crate) fn versions(self) -> Versions {
        match self {
            Release::Current => Versions::SUPPORTED,
            Release::Next => Versions { newest: NEXT_VERSION, ..Versions::SUPPORTED },
        }
    }

    pub(super) fn emulate(self, machine: &mut Machine) {
        machine.emulate_release(if self == Release::Next { required_by_next } else { required_by_current });
    }
}

fn required_by_current(command: &Bytes) -> Option<u8> {
    if *command == *NEXT_COMMAND { None } else { Models::required_version(command) }
}

fn required_by_next(command: &Bytes) -> Option<u8> {
    if *command == *NEXT_COMMAND { Some(NEXT_VERSION) } else { Models::required_version(command) }
}
