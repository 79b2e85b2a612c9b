//! The command that a connection has in flight.
//!
//! A read between two pipelined writes must see the first and not the second. Waiting for the first would
//! give each write a sync of its own. So small reads travel in the command, and run when it is applied.
//!
//! Such a read may set a watch, which must fire for exactly the later changes. But its result arrives only
//! after those have passed the watches. So the connection *follows* the path from the proposal on, and keeps
//! its changes until it can merge them with the results.

use super::{Connection, MALFORMED, QUEUED_MAX, Queued, State};
use crate::command::{Command, Written};
use crate::protocol::{Request, Response, Zxid, opcode};
use crate::service::reads::with_watch;
use crate::service::watches::PERSISTENT;
use crate::service::{Output, ReplicaRequest, Turn};
use crate::tree::Failure;
use synod_replica::Versions;
use synod_replica::model::ModelError;

/// Maximum size of the requests in one command, in bytes. A larger write is sent alone.
const BATCH_BYTES_MAX: usize = 256 << 10;
/// Size of the ACLs at which a command takes no further request, in bytes. Each counts as the largest ACL,
/// because even a short write stores its node's ACL again.
const BATCH_ACL_BYTES_MAX: u64 = 16 << 20;

impl Connection {
    /// Proposes the write at the head of the queue, and the requests behind it up to the last write that
    /// fits.
    pub(super) fn propose_writes(&mut self, has_room: bool, turn: &mut Turn<'_>) {
        // A lookup needs all digests, and only version 4 ends a command at a write that may need one.
        let withholds = self.admission.withholds_digests();
        let lookups_max = if has_room && !withholds { self.lookups_max } else { 0 };
        let is_alone = withholds && turn.version < Versions::SECOND;
        let count = if is_alone { 1 } else { self.batch_len(lookups_max, turn) };
        let frames = Vec::from_iter(self.queue.iter().take(count).map(|queued| queued.frame.clone()));
        for frame in &frames {
            let Ok((_, request)) = Request::decode(frame.clone()) else { return self.close(MALFORMED) };
            self.admission.disclose_for(&request);
            if let Request::Exists { path, watch: true } | Request::GetData { path, watch: true } = &request {
                // The size of a command bounds these paths.
                _ = turn.followed.add(self.id, path, PERSISTENT, usize::MAX);
            }
        }

        let attachment = self.attachment.expect("requests run after the handshake");
        let caller = self.admission.disclosed(count);
        let users_revision = turn.users_revision;
        let limits = turn.config.limits;
        let command = Command::Write { attachment, caller, users_revision, limits, frames };
        self.state = State::Writing(count);
        turn.out.push(Output::Submit(ReplicaRequest::Propose(command.to_log())));
    }

    /// Takes the results of a command with `count` requests. If it has ended early, the next ones are
    /// shorter, so that the same writes do not fill the log again and again.
    pub(super) fn on_written(&mut self, count: usize, mut written: Vec<Written>) {
        // Such a write has had no effect. It stays in the queue, and is proposed again with the digest.
        written.pop_if(|last| self.admission.disclose(&last.permitted_digests));
        self.lookups_max = if written.len() < count {
            self.queue.iter().take(written.len()).filter(|queued| opcode::is_lookup(queued.opcode)).count()
        } else {
            QUEUED_MAX.min(2 * self.lookups_max + 1)
        };
        self.reached.extend(written.iter().filter_map(|written| written.limit));
        self.written = written.into();
    }

    /// Sends the events and the results that have arrived, in the order of their zxids.
    pub(in crate::service) fn send_arrived(&mut self, turn: &mut Turn<'_>) -> Result<(), ModelError> {
        // A connection that is closing may have lost changes, which its results would overtake.
        while self.closing.is_none()
            && let Some(arrived) = self.events.pop()
        {
            self.send_results_before(arrived.zxid, turn)?;
            let is_watched = turn.watches.trigger_one(self.id, &arrived.event) || arrived.has_fired;
            if is_watched && arrived.is_readable {
                self.output.push_event(&arrived.event, arrived.zxid, turn.stats);
            }
        }
        self.send_results_before(Zxid(i64::MAX), turn)?;
        if !matches!(self.state, State::Writing(_)) {
            turn.followed.remove_all(self.id);
        }
        Ok(())
    }

    fn send_results_before(&mut self, end: Zxid, turn: &mut Turn<'_>) -> Result<(), ModelError> {
        let is_due = |zxid: Zxid| zxid < end;
        while self.closing.is_none()
            && let Some(written) = self.written.pop_front_if(|written| is_due(written.zxid))
        {
            self.send_result(written, turn)?;
        }
        Ok(())
    }

    /// A lookup sets its watch now, so it fires for exactly the later changes.
    fn send_result(&mut self, written: Written, turn: &mut Turn<'_>) -> Result<(), ModelError> {
        let Written { zxid, mut result, .. } = written;
        let head = &self.queue[0];
        if opcode::is_write(head.opcode) {
            turn.stats.writes += 1;
            if result.as_ref().is_ok_and(has_deleted)
                && let Ok((_, request)) = Request::decode(head.frame.clone())
            {
                let paths = deleted_paths(request);
                turn.out.push(Output::Deleted { paths, arrived: head.arrived });
            }
        } else if let Ok((_, request)) = Request::decode(head.frame.clone()) {
            result = self.counted(with_watch(self.id, &request, result.map_err(Failure::Refused), turn))?;
        }
        self.reply(turn.now, zxid, &result, turn.stats);
        Ok(())
    }

    fn batch_len(&self, lookups_max: usize, turn: &Turn<'_>) -> usize {
        let mut count = 1;
        let mut lookups = 0;
        let mut bytes = 0;
        for (place, Queued { opcode: operation, frame, arrived, .. }) in self.queue.iter().enumerate() {
            bytes += frame.len();
            let acl_bytes = place as u64 * turn.config.limits.acl_bytes_max;
            if bytes > BATCH_BYTES_MAX || acl_bytes >= BATCH_ACL_BYTES_MAX || !self.renewal.covers(*arrived) {
                break;
            }
            match *operation {
                // A client without a login gets here with `Close`, and its further requests are not decoded.
                opcode::CLOSE => return place + 1,
                // A list passes all recently deleted children, so only this member reads it, in parts.
                opcode::GET_CHILDREN | opcode::GET_CHILDREN2 => break,
                write if opcode::is_write(write) => count = place + 1,
                lookup if opcode::is_lookup(lookup) && lookups < lookups_max => lookups += 1,
                _ => break,
            }
        }
        count
    }
}

/// True if a write with this response may have deleted nodes. That avoids decoding other requests again.
fn has_deleted(response: &Response) -> bool {
    match response {
        Response::Multi(results) => results.contains(&Ok(Response::Empty)),
        other => *other == Response::Empty,
    }
}

fn deleted_paths(request: Request) -> Vec<String> {
    match request {
        Request::Delete { path, .. } => vec![path],
        Request::Multi(requests) => requests.into_iter().flat_map(deleted_paths).collect(),
        _ => Vec::new(),
    }
}
