//! A client that pipelines requests, moves between members, and checks each frame.

use super::ledger::Ledger;
use super::network::{Frame, LinkId, Network};
use super::watches::{Events, Watches};
use super::{
    Checked, Cluster, EVENT_BEFORE_OWN_WRITE, EVENT_MISSED, OBSERVER_ELECTIONS, READ_BETWEEN_WRITES,
    READ_STALE, READ_SYNCED, SESSION_ELECTIONS, SESSION_MOVED, SESSION_REFUSED, ensure, requests,
};
use crate::engine::Run;
use crate::script::Script;
use std::collections::VecDeque;
use synod_protocols::Rng;
use synod_zookeeper::Written;
use synod_zookeeper::protocol::{
    ConnectRequest, ConnectResponse, EVENT_XID, ErrorCode, Event, Malformed, ReplyHeader, Request, Response,
    SessionId, Zxid,
};

/// Number of requests without a reply at which a client waits.
const PIPELINED_MAX: usize = 8;
const MILLISECOND: u64 = 1_000_000;

/// Times are virtual, in nanoseconds.
pub(super) struct Client {
    rng: Rng,
    is_observer: bool,
    /// The session, and the zxid of the last reply.
    handshake: ConnectRequest,
    watches: Watches,
    connection: Option<Connection>,
    /// Member of the last successful handshake.
    member: u8,
    pub(super) served_at: u64,
}

struct Connection {
    link: LinkId,
    member: u8,
    phase: Phase,
    opened_at: u64,
    pending: VecDeque<Pending>,
    last_write: Option<i32>,
    /// The request of the last reply.
    answered: Option<Request>,
    /// Zxid that was committed when the last answered `sync` was sent.
    synced: Zxid,
    events: Events,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Phase {
    Connecting,
    /// The watches are not sent yet.
    Connected,
    Working,
    Closing,
}

struct Pending {
    xid: i32,
    request: Request,
    sent_at: u64,
    /// Last committed zxid at that time.
    committed: Zxid,
}

/// Requests.
impl Client {
    pub(super) fn new(script: &Script, mut rng: Rng, is_observer: bool) -> Client {
        let elections = if is_observer {
            OBSERVER_ELECTIONS
        } else {
            rng.between(SESSION_ELECTIONS.0, SESSION_ELECTIONS.1)
        };
        let timeout_ms = elections * script.election.0 / MILLISECOND;
        let handshake = ConnectRequest { timeout_ms: timeout_ms as i32, ..ConnectRequest::default() };
        Client {
            rng,
            is_observer,
            handshake,
            watches: Watches::default(),
            connection: None,
            member: 0,
            served_at: 0,
        }
    }

    pub(super) fn link(&self) -> Option<LinkId> {
        self.connection.as_ref().map(|connection| connection.link)
    }

    /// Connects, sends requests or leaves. Returns the pause before the next action.
    pub(super) fn act(
        &mut self,
        cluster: &mut Cluster<'_>,
        network: &mut Network,
        ledger: &mut Ledger,
    ) -> u64 {
        let now = cluster.run.now;
        let election = cluster.run.script.election.0;
        let timeout = self.handshake.timeout_ms as u64 * MILLISECOND;
        let pause = self.rng.between(1, election);
        ledger.on_used(self.handshake.session, now);
        let Some(connection) = &mut self.connection else {
            self.connect(cluster, network);
            return pause / 4;
        };
        let link = connection.link;
        let phase = connection.phase;
        let waits_since = match phase {
            Phase::Connecting => connection.opened_at,
            _ => connection.pending.front().map_or(now, |oldest| oldest.sent_at),
        };
        let mut requests = Vec::new();
        if phase == Phase::Connected {
            connection.phase = Phase::Working;
            requests.push(self.watches.request(self.handshake.last_zxid));
        }
        if self.is_observer {
            if connection.phase == Phase::Working && connection.pending.is_empty() {
                requests.push(Request::AddWatch { path: "/".into(), mode: 1 });
                network.send(cluster, link, Some(connection.encode(now, ledger, requests)));
            }
            return pause;
        }
        if connection.phase == Phase::Working && connection.pending.len() < PIPELINED_MAX {
            // Behind a write, the member would have caught up anyway.
            if self.rng.chance(1, 3) {
                requests.push(Request::Sync { path: "/".into() });
                requests.push(Request::Exists { path: "/".into(), watch: false });
            }
            requests.extend((0..self.rng.between(1, 6)).map(|_| requests::any(&mut self.rng)));
            if self.rng.chance(1, 30) {
                requests.extend(requests::repeated_deletion(&mut self.rng));
            }
            if self.rng.chance(1, 60) {
                connection.phase = Phase::Closing;
                requests.push(Request::Close);
            }
            network.send(cluster, link, Some(connection.encode(now, ledger, requests)));
        }
        if now - waits_since > timeout * 2 / 3 || self.rng.chance(1, 12) {
            self.connection = None;
            // Otherwise the member does not learn of the end, as after a fault of the network.
            if self.rng.chance(1, 2) {
                network.send(cluster, link, None);
            }
            if self.rng.chance(1, 8) {
                self.forget_session();
            }
            return 1;
        }
        // A client that stalls comes back at about the end of its session.
        if self.rng.chance(1, 30) { self.rng.between(timeout * 3 / 4, timeout * 5 / 4) } else { pause }
    }

    fn connect(&mut self, cluster: &mut Cluster<'_>, network: &mut Network) {
        let Some(member) = cluster.any_member(0, &mut self.rng) else { return };
        let link = network.open(cluster, member);
        let mut frame = Vec::new();
        self.handshake.encode(&mut frame);
        network.send(cluster, link, Some(frame));
        self.connection = Some(Connection {
            link,
            member,
            phase: Phase::Connecting,
            opened_at: cluster.run.now,
            pending: VecDeque::new(),
            last_write: None,
            answered: None,
            synced: Zxid(0),
            events: Events::default(),
        });
    }

    fn forget_session(&mut self) {
        (self.handshake.session, self.watches) = Default::default();
    }
}

/// Replies.
impl Client {
    /// Checks a frame. `None` is the end of the connection. A violation ends it too.
    pub(super) fn on_frame(
        &mut self,
        run: &mut Run<'_>,
        ledger: &mut Ledger,
        frame: Option<Frame>,
    ) -> Checked {
        // The client is cut off with its member. Only an abandoned session shows how long it really lasts.
        if frame.is_none() && !self.is_observer && self.rng.chance(1, 3) {
            self.forget_session();
        }
        let (Some(mut connection), Some((frame, applied))) = (self.connection.take(), frame) else {
            return Ok(());
        };
        if connection.phase == Phase::Connecting {
            return self.on_handshake(
                run,
                ledger,
                connection,
                ConnectResponse::decode(frame).map_err(malformed)?,
            );
        }
        let (header @ ReplyHeader { xid, zxid, .. }, body) = ReplyHeader::decode(frame).map_err(malformed)?;
        run.note_digest(14, xid as u64, zxid.0 as u64);
        ensure(zxid <= ledger.zxid(), "order", || format!("zxid {zxid} is not committed"))?;
        if xid == EVENT_XID {
            let event = Event::decode(body).map_err(malformed)?;
            let next = connection.pending.front().and_then(|next| ledger.written(next.xid));
            if zxid.0 < 0 {
                run.reach(EVENT_MISSED);
            } else if next.is_some_and(|written| written.zxid == zxid && has_changed(written)) {
                run.reach(EVENT_BEFORE_OWN_WRITE);
            }
            self.watches.fire(&event);
            connection.events.on_event(ledger, zxid, event)?;
        } else {
            self.on_reply(run, ledger, &mut connection, header, (body, applied))?;
        }
        self.connection = Some(connection);
        Ok(())
    }

    fn on_handshake(
        &mut self,
        run: &mut Run<'_>,
        ledger: &mut Ledger,
        connection: Connection,
        response: ConnectResponse,
    ) -> Checked {
        let old = self.handshake.session;
        let until = self.trusted_until(run, connection.member, connection.opened_at);
        if response.timeout_ms == 0 {
            run.reach(SESSION_REFUSED);
            self.forget_session();
            return ensure(ledger.has_ended(old), "sessions", || {
                format!("session {old} exists, but is refused")
            });
        }
        if old != SessionId::default() {
            ensure(response.session == old, "sessions", || format!("session {old} was silently replaced"))?;
            if connection.member != self.member {
                run.reach(SESSION_MOVED);
            }
        }
        (self.handshake.session, self.handshake.password) = (response.session, response.password);
        self.member = connection.member;
        self.connection = Some(Connection { phase: Phase::Connected, ..connection });
        ledger.trust(response.session, until)
    }

    fn on_reply(
        &mut self,
        run: &mut Run<'_>,
        ledger: &mut Ledger,
        connection: &mut Connection,
        ReplyHeader { xid, zxid, error }: ReplyHeader,
        (body, applied): Frame,
    ) -> Checked {
        let oldest = connection.pending.pop_front().filter(|oldest| oldest.xid == xid);
        let Pending { request, sent_at, committed, .. } =
            oldest.ok_or_else(|| ("order", format!("request {xid} is answered out of order")))?;
        let result = match error {
            ErrorCode::OK => Ok(Response::decode(request.opcode(), body).map_err(malformed)?),
            error => Err(error),
        };
        // A reply does not name its limit.
        let limit = request.is_write().then(|| ledger.written(xid)?.limit).flatten();
        let reply = Written { zxid, result, limit, permitted_digests: Vec::new() };
        let seen = std::mem::replace(&mut self.handshake.last_zxid, zxid);
        ensure(zxid >= seen, "order", || {
            format!("{request:?} is answered at {zxid}, after a reply at {seen}")
        })?;
        if request.is_write() {
            let logged = ledger.written(xid);
            ensure(logged == Some(&reply), "writes", || {
                format!("{request:?} got {reply:?}, and not {logged:?}")
            })?;
        } else if let Some(expected) = requests::read(ledger.state(zxid), self.handshake.session, &request) {
            ensure(reply.result == expected, "reads", || {
                format!("{request:?} got {reply:?}, and not {expected:?}")
            })?;
            connection.check_read(run, ledger, zxid, committed)?;
        } else if matches!(request, Request::Sync { .. }) {
            connection.synced = committed;
        }
        // This reply repeats the client's zxid, because further watches may follow.
        let position = if matches!(request, Request::SetWatches(_)) { applied } else { zxid };
        connection.events.on_reply(ledger, position, &request, reply.result.is_ok())?;
        self.watches.on_reply(&request, reply.result.is_ok());
        if request == Request::Close {
            self.forget_session();
            return Ok(());
        }
        (connection.answered, self.served_at) = (Some(request), run.now);
        ledger.trust(self.handshake.session, self.trusted_until(run, connection.member, sent_at))
    }

    /// Returns the lease time up to which the session must last, after a member has answered a request.
    ///
    /// That is two thirds of the timeout, as ZooKeeper's clients assume, because the member's last renewal
    /// may be a third old. The member measures that age on its own clock.
    fn trusted_until(&self, run: &Run<'_>, member: u8, sent_at: u64) -> u64 {
        let timeout = self.handshake.timeout_ms as u64 * MILLISECOND;
        run.lease_time.at(run.lease_time.earlier_on(member, sent_at, timeout / 3)) + timeout
    }
}

impl Connection {
    fn encode(&mut self, now: u64, ledger: &mut Ledger, requests: Vec<Request>) -> Vec<u8> {
        let mut frames = Vec::new();
        for request in requests {
            let xid = ledger.register(self.last_write);
            if request.is_write() {
                self.last_write = Some(xid);
            }
            request.encode(xid, &mut frames);
            self.pending.push_back(Pending { xid, request, sent_at: now, committed: ledger.zxid() });
        }
        frames
    }

    /// Checks the position of a read, which was sent when `committed` was the last zxid.
    fn check_read(&self, run: &mut Run<'_>, ledger: &Ledger, zxid: Zxid, committed: Zxid) -> Checked {
        let precedes_write = self.pending.front().is_some_and(|next| next.request.is_write());
        match &self.answered {
            Some(Request::Sync { .. }) => run.reach(READ_SYNCED),
            Some(last) if last.is_write() && precedes_write => run.reach(READ_BETWEEN_WRITES),
            _ if zxid < committed => run.reach(READ_STALE),
            _ => {}
        }
        let mut later = self.pending.iter().filter_map(|later| ledger.written(later.xid));
        let sees_later = later.any(|written| written.zxid <= zxid && has_changed(written));
        ensure(!sees_later, "order", || {
            format!("a read at {zxid} has seen a later write of its connection")
        })?;
        ensure(zxid >= self.synced, "linearizability", || {
            format!("a read is at {zxid}, but {} was committed before its sync", self.synced)
        })
    }
}

fn has_changed(written: &Written) -> bool {
    match &written.result {
        Ok(Response::Multi(results)) => results.iter().all(Result::is_ok),
        result => result.is_ok(),
    }
}

fn malformed(why: Malformed) -> (&'static str, String) {
    ("protocol", format!("a member has sent a malformed frame: {why}"))
}
