//! The changes that wait for a connection's next step.

use super::Connection;
use crate::acl::StoredAcl;
use crate::limits::Limit;
use crate::protocol::{Acl, Event, Zxid};
use crate::tree::Change;
use std::collections::{BTreeMap, VecDeque};
use std::rc::Rc;

#[derive(Debug, Default)]
pub(super) struct Events {
    queue: VecDeque<Arrived>,
    /// Memory of the queue, in bytes.
    queued_bytes: usize,
    /// The round of the service that the next two fields describe.
    round: u64,
    /// Size of that round's changes with their ACLs, in bytes.
    round_bytes: usize,
    /// The ACLs of those changes. True for those that let the connection read.
    readable: BTreeMap<StoredAcl, bool>,
}

#[derive(Debug)]
pub(super) struct Arrived {
    pub zxid: Zxid,
    pub event: Rc<Event>,
    /// False if the connection only follows the path, for a watch that its command may set.
    pub has_fired: bool,
    pub is_readable: bool,
}

impl Events {
    /// Takes the oldest change. The ACLs are forgotten with the last one.
    pub(super) fn pop(&mut self) -> Option<Arrived> {
        let Some(arrived) = self.queue.pop_front() else {
            *self = Events::default();
            return None;
        };
        self.queued_bytes -= arrived.bytes();
        Some(arrived)
    }
}

impl Arrived {
    fn bytes(&self) -> usize {
        size_of::<Arrived>() + self.event.path.len()
    }
}

impl Connection {
    /// Keeps a change for the next step. `event` is a copy of its event, which all connections share.
    pub(in crate::service) fn on_change(&mut self, change: &Change, event: &Rc<Event>, has_fired: bool) {
        let Some(acl) = &change.acl else { return self.close_at(Limit::Events) };
        let Events { queue, queued_bytes, round_bytes, readable, .. } = &mut self.events;
        *round_bytes += change.bytes();
        let check = || {
            *round_bytes += acl.bytes();
            self.admission.caller.may(Acl::READ, acl)
        };
        let is_readable = acl.bytes() == 0 || *readable.entry(acl.clone()).or_insert_with(check);
        if self.closing.is_none() {
            let arrived = Arrived { zxid: change.zxid, event: Rc::clone(event), has_fired, is_readable };
            *queued_bytes += arrived.bytes();
            queue.push_back(arrived);
        }
    }

    /// Returns the size of the changes that the connection has got in a round of the service, in bytes.
    pub(in crate::service) fn event_bytes(&mut self, round: u64) -> usize {
        if self.events.round != round {
            self.events.round = round;
            self.events.round_bytes = 0;
            self.events.readable.clear();
        }
        self.events.round_bytes
    }

    /// Returns the size of the replies and events that the client has not taken, in bytes.
    pub(in crate::service) fn unsent_bytes(&self) -> usize {
        self.output.unsent_bytes() + self.events.queued_bytes
    }

    pub(in crate::service) fn is_closing(&self) -> bool {
        self.closing.is_some()
    }
}
