//! The relay between the [window of proposals](crate::member::sharing) and the tasks whose commands wait in
//! it.

use super::{Priority, Tasks};
use crate::member::{Outbox, TaskId};
use synod_protocols::log::Ticket;
use synod_replica::{ClientError, Outcome, Reply};

impl Tasks {
    /// Proposes the waiting commands for which the window has room.
    pub(crate) fn propose(&mut self, out: &mut Outbox) {
        while let Some((id, result)) = self.window.pop(self.run.now) {
            match result {
                Ok(proposal) => {
                    self.count_wait(id, proposal.submitted);
                    match proposal.request {
                        Some(request) => out.requests.push((proposal.ticket, request)),
                        None => {
                            self.close_ticket(proposal.ticket);
                            self.deliver(id, Priority::Urgent, |task| task.granted.has_window_turn = true);
                        }
                    }
                }
                Err(expired) => self.refuse(expired),
            }
        }
    }

    /// Refuses the commands of a task that have waited too long.
    pub(super) fn refuse_expired(&mut self, id: TaskId) {
        while self.window.expiry(id).is_some_and(|expiry| expiry <= self.run.now)
            && let Some(expired) = self.window.take(id)
        {
            self.refuse(expired.ticket);
        }
    }

    /// Refuses the waiting commands of a task that has ended.
    pub(crate) fn refuse_all(&mut self, id: TaskId) {
        while let Some(unwanted) = self.window.take(id) {
            self.refuse(unwanted.ticket);
        }
    }

    /// Tells a call that its command was never proposed.
    fn refuse(&mut self, ticket: Ticket) {
        self.on_reply(Reply { ticket, outcome: Outcome::Failed(ClientError::Busy) });
    }
}
