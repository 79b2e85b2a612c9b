//! Sends the messages of causal and eventual keyspaces.
//!
//! They share the connections of the replicated log, so link faults affect them too. A new or long absent
//! member receives whole keyspaces, behind which the messages of the log would wait. Therefore a connection
//! takes at most [`WINDOW_BYTES`] at a time, and the rest stays queued until the kernel has accepted those.

use super::{Core, Runtime, Service};
use crate::os::clock;
use crate::transport::{FRAME_BYTES_MAX, Kind};
use std::rc::Rc;
use synod_keyspaces::weak::host::WeakHost;

/// Number of unsent bytes on a connection up to which more messages are added.
const WINDOW_BYTES: usize = 1 << 20;

impl<S: Service> Runtime<S> {
    /// Sends the queued packets for which the connections have room. A turn follows when there is more room,
    /// so the service calls this after each turn too.
    pub fn send_weak(self: &Rc<Self>, weak: &mut WeakHost) {
        for peer in weak.receivers() {
            let now = clock::now();
            let Core { links, events, .. } = &mut *self.core.borrow_mut();
            let Some(link) = links.get_mut(&peer).filter(|link| link.connection.is_some()) else { continue };

            let mut has_sent = false;
            while link.held_bytes() < WINDOW_BYTES
                && let Some(packet) = weak.next_packet(peer)
            {
                if packet.0.len() <= FRAME_BYTES_MAX {
                    let is_shown = events.shows_weak(now, link, weak, &packet);
                    let kind = if is_shown { Kind::WeakShown } else { Kind::Weak };
                    link.send(now, kind, |out| out.extend_from_slice(&packet.0));
                    has_sent = true;
                }
            }

            let may_have_more = link.held_bytes() >= WINDOW_BYTES;
            self.flush_link(link, now);
            // The event loop also sets the timer for messages that a fault delays.
            if may_have_more && link.held_bytes() < WINDOW_BYTES || has_sent && link.due().is_some() {
                self.wake();
            }
        }
    }
}
