//! Reports about damage to the state, and about its repair.

use std::fmt;
use synod_protocols::NodeId;

/// Advice for the alarm `CORRUPT`.
pub(crate) const CORRUPT: &str = "the members' states differ, and no majority agrees, so the alarm CORRUPT \
    is raised. Nothing was overwritten. Start all members that are down. If the alarm stays, keep all data \
    directories, and restore a backup or recover from the member that you trust (`synod recover --help`)";

/// Advice for a repair that finds no intact copy.
pub(crate) const BLOCKED: &str = "the state is damaged, and the reachable members have not provided an \
    intact copy, so this member raises the alarm CORRUPT. It keeps its files and tries again. Start all \
    members that are down, and replace none. If all run and the alarm stays, keep all data directories and \
    restore a backup (`synod snapshot restore --help`)";

/// Advice for a damaged log that no peer can repair.
pub(crate) const LOG_BLOCKED: &str = "the log is damaged, and no reachable member leads or has applied the \
    lost entries, so this member raises the alarm CORRUPT. It keeps its files and tries again. Start all \
    members that are down, and replace none. If all run, recover from the member with the most complete log \
    (`synod recover --help`), or restore a backup";

/// A change of the state's integrity. `Display` gives a line for the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IntegrityEvent {
    /// The state is damaged, lost or wrong, as the text says. The host must end all calls and streams of
    /// clients, and must not use the state until [`IntegrityEvent::Repaired`].
    Damaged(String),
    /// An attempt has failed on this member, as the text says.
    Interrupted(String),
    /// Several attempts have found no intact copy.
    Blocked,
    /// Several attempts have found neither a leader nor a state that covers the damage of the log.
    LogBlocked,
    /// The state is intact, and at least as new as before the damage.
    Repaired(RepairSource),
    /// The alarm `CORRUPT` was raised. The host must end all calls and streams of clients.
    AlarmRaised,
    /// The alarm has ended.
    AlarmCleared,
}

/// Origin of a repaired state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RepairSource {
    /// A snapshot of this peer.
    Peer(NodeId),
    /// The member's own intact ranges, and the others from damaged peers.
    Ranges,
    /// The member's own log, from its first entry.
    Log,
}

/// Repairs of a member's state in this incarnation.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RepairStatus {
    /// Number of completed repairs.
    pub completed: u64,
    /// True during a repair.
    pub is_running: bool,
    /// True if a state was wrong although its checksums were right, for example if it was outvoted.
    pub has_diverged: bool,
    /// Cause of the running or last repair.
    pub cause: Option<String>,
}

impl fmt::Display for IntegrityEvent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            IntegrityEvent::Damaged(what) => write!(
                f,
                "the state cannot be trusted: {what}. This member serves no clients until it has repaired \
                 the state. Check its disk and memory"
            ),
            IntegrityEvent::Interrupted(why) => {
                write!(f, "the repair begins again, because {why}. It needs disk space for a second state")
            }
            IntegrityEvent::Blocked => f.write_str(BLOCKED),
            IntegrityEvent::LogBlocked => f.write_str(LOG_BLOCKED),
            IntegrityEvent::Repaired(RepairSource::Peer(peer)) => {
                write!(f, "repaired the state with a snapshot of member {}", peer.0)
            }
            IntegrityEvent::Repaired(RepairSource::Ranges) => {
                f.write_str("repaired the state with the intact ranges of damaged copies")
            }
            IntegrityEvent::Repaired(RepairSource::Log) => f.write_str("repaired the state from the log"),
            IntegrityEvent::AlarmRaised => f.write_str(CORRUPT),
            IntegrityEvent::AlarmCleared => {
                f.write_str("a majority of the members have the same state, so the alarm CORRUPT has ended")
            }
        }
    }
}
