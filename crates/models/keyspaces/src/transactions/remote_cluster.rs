//! Validation of the messages of other clusters.

use synod_protocols::NodeId;
use synod_protocols::commit::{Message, Stamp, TxnId};

/// Validates a message of another cluster. It must concern a transaction of this coordinator, and be valid
/// for its direction.
///
/// Removes the ids of other participants, because they have other meanings in this cluster. The coordinator
/// becomes the only address for questions. Work in pieces is refused: its locks would not be in the log.
pub fn admitted(coordinator: NodeId, is_for_coordinator: bool, message: Message) -> Option<Message> {
    use Message::{Ack, Ask, Decide, Fenced, Finished, OnePhase, Prepare, Tell, Vote, Work, Worked};
    let is_own = |stamp: &Stamp, txn: &TxnId| {
        (stamp.floor.coordinator, txn.coordinator) == (coordinator, coordinator) && !is_for_coordinator
    };
    let addresses = vec![coordinator];
    let peers = Vec::new();
    Some(match message {
        Prepare { stamp, txn, incarnation, work, .. } if is_own(&stamp, &txn) => {
            Prepare { stamp, txn, addresses, peers, incarnation, work }
        }
        OnePhase { ref stamp, ref txn, .. } | Decide { ref stamp, ref txn, .. } if is_own(stamp, txn) => {
            message
        }
        Worked { txn, .. } | Vote { txn, .. } | Finished { txn, .. } | Ack { txn } | Ask { txn, .. }
            if txn.coordinator == coordinator && is_for_coordinator =>
        {
            message
        }
        Fenced { coordinator: fenced, .. } if fenced == coordinator && is_for_coordinator => message,
        Tell { .. } | Work { .. } | Prepare { .. } | OnePhase { .. } | Decide { .. } => return None,
        Worked { .. } | Vote { .. } | Finished { .. } | Ack { .. } | Ask { .. } | Fenced { .. } => {
            return None;
        }
    })
}
