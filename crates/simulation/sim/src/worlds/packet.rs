//! Encoded messages, for worlds whose machines speak several protocols.

use bytes::Bytes;
use synod_protocols::{DecodeError, Describe, Reader, Wire};

/// An encoded message of any protocol.
#[derive(Clone, Debug)]
pub(crate) struct Packet {
    pub(crate) bytes: Bytes,
    /// True for a message between the replicas of a log. It stands for the port, and is not encoded.
    pub(crate) is_for_replica: bool,
    name: &'static str,
    /// Text for the trace; empty if no trace is recorded.
    detail: String,
}

impl Packet {
    /// Encodes a message.
    pub(crate) fn new<M: Wire + Describe>(message: &M, is_watched: bool) -> Packet {
        Packet { is_for_replica: false, ..Packet::for_replica(message.to_bytes(), message, is_watched) }
    }

    /// Creates the packet of a message between replicas, whose encoding is `bytes`.
    pub(crate) fn for_replica(bytes: Bytes, message: &dyn Describe, is_watched: bool) -> Packet {
        let detail = if is_watched { message.detail() } else { String::new() };
        Packet { bytes, is_for_replica: true, name: message.name(), detail }
    }

    /// Decodes the message. Returns `None` if it belongs to another type of process.
    pub(crate) fn open<M: Wire>(self) -> Option<M> {
        M::from_bytes(self.bytes).ok()
    }
}

impl Wire for Packet {
    fn encode(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.bytes);
    }

    fn decode(input: &mut Reader) -> Result<Packet, DecodeError> {
        let bytes = std::mem::replace(input, Reader::new(Bytes::new())).into_rest();
        Ok(Packet { bytes, is_for_replica: false, name: "Packet", detail: String::new() })
    }
}

impl Describe for Packet {
    fn name(&self) -> &'static str {
        self.name
    }

    fn detail(&self) -> String {
        self.detail.clone()
    }
}
