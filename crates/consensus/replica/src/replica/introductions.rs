//! Introductions of peers. Messages of a peer's start are processed only after that start is synced here.

use super::Replica;
use crate::incarnations::{DataLoss, Introduction};
use crate::interface::*;
use crate::machine::StateMachine;
use crate::peer::PeerMessage;
use synod_protocols::{NodeId, Time};

/// Maximum number of messages of one peer that wait for the sync of its start. Further ones are dropped, as a
/// network may do.
const WAITING_MAX: usize = 4096;

/// A peer whose start was accepted.
#[derive(Debug)]
struct Accepted {
    peer: NodeId,
    /// Frame with the peer's start; `None` once it is synced.
    frame: Option<u64>,
    /// Newest version of the shared formats that the peer supports.
    newest_version: u8,
    /// Messages that arrived before the sync.
    waiting: Vec<PeerMessage>,
}

/// Peers whose starts were accepted in this incarnation.
#[derive(Debug, Default)]
pub(super) struct Introductions {
    peers: Vec<Accepted>,
    /// True once a peer has restarted, or has run another release than this member.
    pub(super) may_be_upgrade: bool,
}

impl Introductions {
    fn get(&mut self, peer: NodeId) -> Option<&mut Accepted> {
        self.peers.iter_mut().find(|accepted| accepted.peer == peer)
    }

    fn accept(&mut self, peer: NodeId, frame: Option<u64>, newest_version: u8) {
        self.forget(peer);
        self.peers.push(Accepted { peer, frame, newest_version, waiting: Vec::new() });
    }

    /// Returns the newest version of the shared formats that a peer supports. `None` before its introduction.
    pub(super) fn newest_version(&self, peer: NodeId) -> Option<u8> {
        self.peers.iter().find(|accepted| accepted.peer == peer).map(|accepted| accepted.newest_version)
    }

    fn forget(&mut self, peer: NodeId) {
        self.peers.retain(|accepted| accepted.peer != peer);
    }
}

impl<S: StateMachine> Replica<S> {
    /// Returns the introduction to send on a new connection; `None` before this start is synced.
    ///
    /// Hosts make no connection until then. After a crash, a start that no peer has met may be repeated, but
    /// one that a peer has met may not.
    pub fn introduction(&self) -> Option<Introduction> {
        (self.log.writer.durable() >= self.started).then(|| Introduction {
            versions: self.config.limits.versions,
            version: self.state.metadata.version,
            ..self.starts.introduction()
        })
    }

    /// Checks a peer's introduction before a connection is made.
    ///
    /// # Errors
    /// Proof that the peer's data directory lost data. The host must tell the peer, which must stop.
    pub fn judge(&self, peer: NodeId, theirs: &Introduction) -> Result<(), DataLoss> {
        self.starts.judge(peer, theirs).map(drop)
    }

    pub(super) fn on_introduced(&mut self, peer: NodeId, theirs: &Introduction, out: &mut Outbox<S>) {
        let newest = theirs.versions.newest;
        self.introductions.may_be_upgrade |=
            theirs.start.incarnation.0 > 1 || newest != self.newest_version();
        match self.starts.judge(peer, theirs) {
            Ok(true) => {
                let met = self.starts.meet(peer, theirs);
                let frame = self.log.writer.push_met(&met);
                self.introductions.accept(peer, Some(frame), newest);
            }
            // Another connection of the same start, whose sync may still be in progress.
            Ok(false) if self.introductions.get(peer).is_some() => {}
            Ok(false) => self.introductions.accept(peer, None, newest),
            Err(why) => {
                self.introductions.forget(peer);
                out.notices.push(Notice::Distrusted { peer, why });
            }
        }
    }

    /// Handles a message, or keeps it until its sender's start is synced. Messages without an introduction
    /// are dropped.
    pub(super) fn hear(&mut self, now: Time, from: NodeId, message: PeerMessage, out: &mut Outbox<S>) {
        match self.introductions.get(from) {
            Some(Accepted { frame: None, .. }) => self.on_peer(now, from, message, out),
            Some(accepted) if accepted.waiting.len() < WAITING_MAX => accepted.waiting.push(message),
            Some(_) | None => {}
        }
    }

    /// Handles the waiting messages of peers whose starts are synced now.
    pub(super) fn hear_waiting(&mut self, now: Time, out: &mut Outbox<S>) {
        let durable = self.log.writer.durable();
        let is_synced = |accepted: &Accepted| accepted.frame.is_some_and(|frame| frame <= durable);
        for at in 0..self.introductions.peers.len() {
            let accepted = &mut self.introductions.peers[at];
            if !is_synced(accepted) {
                continue;
            }
            accepted.frame = None;
            let peer = accepted.peer;
            for message in std::mem::take(&mut accepted.waiting) {
                self.on_peer(now, peer, message, out);
            }
        }
    }
}
