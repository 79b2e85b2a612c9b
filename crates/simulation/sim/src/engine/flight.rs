//! The contents of messages in flight. The network knows only their slots, so it is compiled once and not for
//! every kind of message.

use synod_protocols::Describe;

/// Messages in flight, by the slots that [`Network`](super::network::Network) assigns.
#[derive(Debug)]
pub(crate) struct Flight<M> {
    /// A message that was lost stays until its slot is used again.
    slots: Vec<Option<M>>,
    pub(super) encode: fn(&M, &mut Vec<u8>),
}

impl<M> Flight<M> {
    pub(crate) fn new(encode: fn(&M, &mut Vec<u8>)) -> Flight<M> {
        Flight { slots: Vec::new(), encode }
    }

    #[inline]
    pub(crate) fn put(&mut self, slot: u32, message: M) {
        let at = slot as usize;
        if at >= self.slots.len() {
            self.slots.resize_with(at + 1, || None);
        }
        self.slots[at] = Some(message);
    }

    /// Removes a message that has arrived.
    #[inline]
    pub(crate) fn take(&mut self, slot: u32) -> M {
        self.slots[slot as usize].take().expect("an arrival has its message")
    }
}

impl<M: Clone + Describe> Flight<M> {
    /// Copies a message to another slot. Returns its name, detail and encoded size in bytes.
    pub(crate) fn copy(&mut self, from: u32, to: u32) -> (&'static str, String, u64) {
        let message = self.slots[from as usize].clone().expect("a message in flight has its content");
        let mut encoded = Vec::new();
        (self.encode)(&message, &mut encoded);
        let described = (message.name(), message.detail(), encoded.len() as u64);
        self.put(to, message);
        described
    }
}
