//! Entries of the log: a byte for the kind, then the fields. A command is in MessagePack.

use crate::encoding::{decode, encode};
use crate::{EncodingError, RequestId, StateMachine, Version};
use bytes::Bytes;
use serde::de::DeserializeOwned;
use synod_protocols::{NodeId, Wire, wire_format};

/// An entry. `program` is the version that its proposer runs.
pub(crate) enum Entry {
    Command {
        program: Version,
        required: Version,
        id: Option<RequestId>,
        command: Bytes,
    },
    Announce {
        program: Version,
        member: NodeId,
    },
    /// Raises the cluster's version as far as these members have announced.
    Raise {
        members: Vec<NodeId>,
    },
}

wire_format!(enum Entry {
    2 => Command { program, required, id, command },
    3 => Announce { program, member },
    4 => Raise { members },
});

/// Encodes a command for the log. `program` is the version that this member runs.
///
/// # Errors
/// The command cannot be serialized, or not be deserialized again. In the log, such a command would stop
/// every replica.
pub fn entry<M: StateMachine>(
    program: Version,
    id: Option<RequestId>,
    command: &M::Command,
) -> Result<Bytes, EncodingError> {
    let required = M::required_version(command);
    let command = encode(command)?;
    decode::<M::Command>(&command)?;
    Ok(Entry::Command { program, required, id, command }.to_bytes())
}

/// Decodes the result of [`entry`]. Returns `None` unless the bytes have a command of this type.
pub fn open_entry<C: DeserializeOwned>(entry: Bytes) -> Option<(Option<RequestId>, C)> {
    let Entry::Command { id, command, .. } = Entry::from_bytes(entry).ok()? else { return None };
    Some((id, decode(&command).ok()?))
}
