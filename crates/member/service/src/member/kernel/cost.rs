//! The work and the memory that a call needs beyond its turns.
//!
//! A call only declares its [`Cost`]: in its policy, or with [`Context::declare`] if it depends on the state.
//! The kernel does the waiting and the accounting. It also charges the time of each poll, and counts each
//! response until the front end has it.

use super::sharing::{CHECK_INTERVAL, Proposal, STREAM_PART_BYTES, work_of_bytes};
use super::{Context, Response, Ticket};
use std::mem;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_protocols::Time;
use synod_replica::ClientError;

/// Minimum size of a response that needs memory, in bytes. The number of calls bounds smaller ones.
pub(crate) const COUNTED_BYTES_MIN: usize = 256;

/// The needs of a call's next step. The default suits a step that takes microseconds, and builds little.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Cost {
    pub(crate) memory: Memory,
    pub(crate) work: Work,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Memory {
    #[default]
    None,
    /// Bytes that the call keeps until it declares another cost. They also cover its last response.
    Working(usize),
    /// A result whose size is not known yet. The call holds nothing, but its client must
    /// [have room](Context::has_room).
    Unknown,
    /// Bytes of the last response, which exists already and cannot be built again. They never wait.
    Built(usize),
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Work {
    #[default]
    Short,
    /// One step that may take milliseconds. Such steps take turns.
    Long,
    /// The execution of the call's next command, which waits in the window of proposals.
    Command(Duration),
    /// The same for a command that a job submits in this run, so the call itself waits for the window. It
    /// loses its place at the time `expires`.
    Delegated { work: Duration, expires: Time },
}

/// The part of its declared cost that a task has, or waits for.
#[derive(Default)]
pub(crate) struct Granted {
    /// Its working memory, in bytes.
    held: usize,
    command_work: Duration,
    /// Its place in the window, while it waits for [`Work::Delegated`].
    window_turn: Option<Ticket>,
    pub has_window_turn: bool,
}

impl From<Memory> for Cost {
    fn from(memory: Memory) -> Cost {
        Cost { memory, ..Cost::default() }
    }
}

impl From<Work> for Cost {
    fn from(work: Work) -> Cost {
        Cost { work, ..Cost::default() }
    }
}

/// The interface for calls.
impl Context<'_> {
    /// Replaces the task's cost, and waits until its client can afford it.
    pub(crate) fn declare(&mut self, cost: impl Into<Cost>) -> Poll<()> {
        let Cost { memory, work } = cost.into();
        match memory {
            Memory::None | Memory::Working(0) => self.release(),
            Memory::Working(bytes) => ready!(self.hold(bytes)),
            Memory::Unknown => {
                self.set_held(0);
                ready!(self.room(STREAM_PART_BYTES));
            }
            Memory::Built(bytes) => {
                self.release();
                self.count_unread(bytes);
            }
        }

        self.task.granted.command_work = Duration::ZERO;
        match work {
            Work::Short => {}
            Work::Long => ready!(self.tasks.long_step(self.task)),
            Work::Command(work) => self.task.granted.command_work = work,
            Work::Delegated { work, expires } => {
                // An earlier declaration may have left a place that expires sooner.
                while ready!(self.window_turn(work, expires)).is_err() {
                    if self.now >= expires {
                        return Poll::Pending;
                    }
                }
            }
        }
        Poll::Ready(())
    }

    /// Declares that the task needs no more memory.
    pub(crate) fn release(&mut self) {
        self.tasks.room_waiters.leave(self.task.place.take());
        self.set_held(0);
    }

    /// True if the client has memory for the next part of a stream. This is for streams that must continue
    /// without it.
    pub(crate) fn has_room(&self) -> bool {
        self.has_room_for(STREAM_PART_BYTES)
    }
}

/// The interface for the kernel.
impl Context<'_> {
    /// Charges the client for work that this poll causes elsewhere.
    pub(super) fn charge(&mut self, work: Duration) {
        self.task.charged += work;
    }

    pub(super) fn take_command_work(&mut self) -> Duration {
        mem::take(&mut self.task.granted.command_work)
    }

    /// Counts a response that is not the last. Small ones count only if the client is behind.
    pub(super) fn count_part(&mut self, response: &Response) {
        let bytes = response.size();
        if bytes >= COUNTED_BYTES_MIN || self.task.unread > 0 {
            self.count_unread(bytes);
        }
    }

    /// Counts the last response with the size of the call's working memory.
    pub(super) fn count_last(&mut self) {
        self.count_unread(self.task.granted.held);
    }

    /// Counts bytes while they are on their way to the front end, and charges for sending them.
    fn count_unread(&mut self, bytes: usize) {
        if bytes > 0 {
            self.charge(work_of_bytes(bytes));
            self.env.reserve(self.task.caller.connection, self.task.id, self.with_copies(bytes));
        }
    }

    fn hold(&mut self, bytes: usize) -> Poll<()> {
        let held = self.task.granted.held;
        if held == 0 {
            ready!(self.room(bytes));
        } else if bytes > held
            && !self.has_room_for(bytes - held)
            && *self.tasks.overdrawn.get_or_insert(self.task.id) != self.task.id
        {
            self.wake_at(self.now + CHECK_INTERVAL);
            return Poll::Pending;
        }
        self.set_held(bytes);
        Poll::Ready(())
    }

    fn set_held(&mut self, bytes: usize) {
        let before = mem::replace(&mut self.task.granted.held, bytes);
        if bytes == before {
            return;
        }
        self.env.hold(self.task.caller.connection, self.task.id, self.with_copies(bytes));
        self.tasks.overdrawn.take_if(|id| *id == self.task.id && bytes == 0);
        if bytes < before {
            self.tasks.room_waiters.check_soon();
        }
    }

    fn room(&mut self, bytes: usize) -> Poll<()> {
        if self.has_room_for(bytes) {
            self.tasks.room_waiters.leave(self.task.place.take());
            return Poll::Ready(());
        }
        let bytes = self.with_copies(bytes);
        self.tasks.room_waiters.wait(&mut self.task.place, self.task.id, &self.task.caller, bytes);
        Poll::Pending
    }

    fn has_room_for(&self, bytes: usize) -> bool {
        self.env.has_room(self.task.caller.connection, self.with_copies(bytes))
    }

    fn with_copies(&self, bytes: usize) -> usize {
        bytes.saturating_mul(1 + self.task.caller.copies)
    }

    fn window_turn(&mut self, work: Duration, expires: Time) -> Poll<Result<(), ClientError>> {
        let ticket = self.task.granted.window_turn.unwrap_or_else(|| {
            let ticket = self.tasks.ticket(Some(self.task.id));
            let turn = Proposal { ticket, request: None, work, submitted: self.now, expires };
            self.task.granted.has_window_turn =
                self.tasks.window.offer(&self.task.account, self.task.id, turn).is_some();
            Ticket { id: ticket, selector: |_| Some(()) }
        });
        let progress = if mem::take(&mut self.task.granted.has_window_turn) {
            self.tasks.close_ticket(ticket.id);
            Poll::Ready(Ok(()))
        } else {
            self.reply(ticket)
        };
        self.task.granted.window_turn = progress.is_pending().then_some(ticket);
        progress
    }
}
