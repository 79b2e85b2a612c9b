//! The beginning and the end of sessions, and the end of timers.

use super::Tree;
use super::draft::Draft;
use super::layout::{self, Kind, Record, SESSIONS, Session, TIMER_MAX, TIMERS, corrupt, numbered_key};
use crate::command::{Applied, Attachment};
use crate::limits::Limit;
use crate::protocol::{SessionId, Zxid};
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::Wire;
use synod_replica::leases::LeaseTerm;
use synod_replica::model::{Context, ModelError};

/// Maximum size of the ephemeral nodes that expire in one step, in bytes. A larger session expires alone.
const EXPIRY_BYTES_MAX: u64 = 16 << 20;
/// Number of session ids for each millisecond. Ids follow the clock, so a restored cluster repeats none.
const IDS_PER_MS: u64 = 1 << 20;
/// Time from which ids no longer follow the clock, so that they cannot overflow: the year 2109.
const ID_TIME_MS_MAX: u64 = 1 << 42;

/// A session, for operators.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct SessionInfo {
    /// Its id.
    pub id: SessionId,
    /// Time without a request after which it ends.
    pub timeout: Duration,
    /// Number of its ephemeral nodes.
    pub ephemerals: u64,
}

impl Tree {
    /// Returns all sessions, oldest first.
    pub fn sessions(&self) -> impl ExactSizeIterator<Item = SessionInfo> {
        self.sessions.iter().map(|(id, session)| {
            let timeout = self.table.leases().ttl(id.0).unwrap_or_default();
            SessionInfo { id: *id, timeout, ephemerals: session.ephemerals }
        })
    }

    /// Returns the number of a session's ephemeral nodes.
    pub fn ephemeral_count(&self, session: SessionId) -> u64 {
        self.sessions.get(&session).map_or(0, |session| session.ephemerals)
    }

    /// Returns the latest connection of a session, if that exists.
    pub fn attachment(&self, session: SessionId) -> Option<Attachment> {
        Some(Attachment { session, number: self.sessions.get(&session)?.attachment })
    }

    /// True if the session exists, and has no later connection.
    pub fn is_attached(&self, Attachment { session, number }: Attachment) -> bool {
        self.sessions.get(&session).is_some_and(|session| session.attachment == number)
    }

    /// True if the session exists, and has not been [claimed](crate::Command::Claim) although it needs that.
    pub(crate) fn is_unclaimed(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|session| session.is_unclaimed)
    }

    pub(super) fn connect(
        &mut self,
        context: &Context,
        mut id: SessionId,
        password_hash: &[u8],
        timeout_ms: u64,
        last_zxid: Zxid,
    ) -> Result<Applied, ModelError> {
        let is_new = id == SessionId::default();
        if !is_new && self.sessions.get(&id).is_none_or(|session| session.password_hash != password_hash) {
            return Ok(Applied::Expired);
        } else if self.sessions.get(&id).is_some_and(|session| session.is_lost) {
            // The client creates its ephemeral nodes again as soon as it is told.
            return self.end_session(context, id).map(|()| Applied::Expired);
        } else if last_zxid > self.zxid() {
            return Ok(Applied::Refused(
                "the client has seen a higher zxid than this cluster has. It comes from another cluster, or \
                 from before a restore: restart it",
            ));
        }
        if is_new {
            if !self.table.leases().ledger().has_room(1) {
                return Ok(Applied::Refused(Limit::Sessions.reason()));
            }
            self.maybe_initialise();
            let by_clock = (context.time.0.min(ID_TIME_MS_MAX) * IDS_PER_MS).cast_signed();
            id = SessionId(by_clock.max(self.meta.last_session.0 + 1));
            self.meta.last_session = id;
            self.table.leases_mut().ledger_mut().hold(id.0, 1);
            self.meta.zxid.0 += 1;
            let password_hash = Bytes::copy_from_slice(password_hash);
            let is_unclaimed = context.cluster.users_revision.is_some();
            self.sessions.insert(id, Session { password_hash, is_unclaimed, ..Session::default() });
        }
        self.change_session(id, &|session| session.attachment += 1);
        self.changes.iter_mut().for_each(|changes| changes.sessions.push(id));
        // A new grant has the full timeout, and an expiry of the old one has no effect.
        self.table.leases_mut().remove(id.0);
        self.table.leases_mut().insert(id.0, Duration::from_millis(timeout_ms));
        Ok(Applied::Connected(Attachment { session: id, number: self.sessions[&id].attachment }))
    }

    /// Moves a session to the holder of the command, or ends it if that holder has no room.
    pub(super) fn claim(&mut self, context: &Context, id: SessionId) -> Result<Applied, ModelError> {
        let ledger = self.table.leases_mut().ledger_mut();
        ledger.release(id.0);
        if !ledger.has_room(1) {
            return self.end_session(context, id).map(|()| Applied::Refused(Limit::Sessions.reason()));
        }
        ledger.hold(id.0, 1);
        self.change_session(id, &|session| session.is_unclaimed = false);
        Ok(Applied::Done)
    }

    /// Ends a session, and deletes its ephemeral nodes with one zxid.
    pub(super) fn end_session(&mut self, context: &Context, id: SessionId) -> Result<(), ModelError> {
        let mut draft = Draft::new(self, context);
        for path in self.ephemerals(id)? {
            draft.remove(&path)?;
        }
        let edits = draft.finish();
        self.sessions.remove(&id);
        self.table.remove(&numbered_key(SESSIONS, id.0, ""));
        self.table.leases_mut().remove(id.0);
        self.table.leases_mut().ledger_mut().release(id.0);
        self.changes.iter_mut().for_each(|changes| changes.sessions.push(id));
        self.store(edits);
        Ok(())
    }

    pub(super) fn expire(
        &mut self,
        context: &Context,
        term: LeaseTerm,
        due: Vec<(i64, u64)>,
    ) -> Result<(), ModelError> {
        let mut bytes = 0;
        for (id, grant) in due {
            if !self.table.leases().may_expire(term, id, grant) {
                continue;
            }
            let is_first = bytes == 0;
            bytes += self.ephemeral_bytes(SessionId(id));
            if bytes > EXPIRY_BYTES_MAX && !is_first {
                self.table.leases_mut().leave_unfinished();
                break;
            }
            if id < 0 { self.end_timer(context, id)? } else { self.end_session(context, SessionId(id))? }
        }
        Ok(())
    }

    pub(super) fn ephemeral_bytes(&self, id: SessionId) -> u64 {
        self.sessions.get(&id).map_or(0, |session| session.ephemeral_bytes)
    }

    /// Changes and stores a session, if it exists.
    pub(super) fn change_session(&mut self, id: SessionId, change: &dyn Fn(&mut Session)) {
        if let Some(session) = self.sessions.get_mut(&id) {
            change(session);
            self.table.put(&numbered_key(SESSIONS, id.0, ""), session.to_bytes());
        }
    }

    pub(super) fn load_sessions(&mut self) -> Result<(), ModelError> {
        let mut sessions = BTreeMap::new();
        self.scan(&[SESSIONS], &[], &mut |key, value| {
            let id = i64::from_be_bytes(key.try_into().map_err(|_| corrupt("a session has no id"))?);
            // Without the copy, each session would keep a block of the map in memory.
            sessions.insert(SessionId(id), layout::decode(Bytes::copy_from_slice(value))?);
            Ok(true)
        })?;
        self.sessions = sessions;
        Ok(())
    }

    fn end_timer(&mut self, context: &Context, timer: i64) -> Result<(), ModelError> {
        let path = self.table.get(&numbered_key(TIMERS, timer, ""))?.unwrap_or_default();
        let path = layout::text(&path)?;
        let mut draft = Draft::new(self, context);
        let node = draft.get(path)?.filter(|node| node.timer == Some(timer));
        let node = node.ok_or(corrupt("a timer has no node"))?;
        if let Kind::Ttl { ttl_ms, elapsed_ms } = node.kind
            && node.time_left() > Some(TIMER_MAX)
        {
            let kind = Kind::Ttl { ttl_ms, elapsed_ms: elapsed_ms + TIMER_MAX.as_millis() as u64 };
            draft.set(path, Some(node.clone()), Some(Record { kind, timer: None, ..node }));
        } else {
            draft.remove(path)?;
        }
        self.store(draft.finish());
        Ok(())
    }
}
