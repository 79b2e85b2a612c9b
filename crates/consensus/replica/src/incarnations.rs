//! Incarnations of members: proof that a data directory still holds what its member promised.
//!
//! A member that restarts with less data may vote a second time, or forget what it acknowledged. That can
//! undo decisions of a quorum. Its own disk cannot always tell: an outdated copy of the directory looks like
//! any directory after a crash. Its peers can tell.
//!
//! Each start has a number, one above the last, and a random *nonce*. Both are synced before the member
//! contacts anybody. A peer syncs the latest start that it has met before it counts anything from that
//! member. It refuses a member that
//!
//! - starts with a lower number: its directory is older than the one that the peer has met;
//! - has another nonce for a start that the peer has met: it runs on another copy of the directory, or is a
//!   second process. Numbers alone are not enough, because a copy that restarts often enough reaches any
//!   number;
//! - has a shorter log than it had reported to the peer as synced.
//!
//! # Limits
//!
//! Starts are not log entries, so that a start never needs a quorum. Some cases therefore remain
//! undetected:
//!
//! - an older copy whose lost data was reported only to peers that are unreachable now
//! - two processes on copies of one directory that reach different peers first
//! - frames that a log synced after its peers' last writes, if all members lose power at once. A peer writes
//!   the reported length of a log with its own next records, without an extra sync.

use crate::versions::Versions;
use synod_protocols::{DecodeError, Incarnation, NodeId, Reader, Wire, wire_format};

/// Maximum number of own starts that are remembered and sent. A peer that last met an older one cannot
/// compare nonces.
const STARTS_MAX: usize = 16;
/// Maximum number of peers whose starts are remembered. Above it the lowest ids are dropped; those members
/// left the cluster long ago.
const PEERS_MAX: usize = 128;

/// One start of a member.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Start {
    /// Number of the start, from 1. Higher than that of any earlier start.
    pub incarnation: Incarnation,
    /// Random value that distinguishes this start from one on another copy of the directory.
    pub nonce: u64,
}

/// A member's description of its start, sent first on each connection.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Introduction {
    /// The current start.
    pub start: Start,
    /// Earlier starts, oldest first, each with the last frame in the log at that time.
    pub earlier: Vec<(Start, u64)>,
    /// Last frame in the log when the member started.
    pub recovered: u64,
    /// Versions of the shared formats that the member supports.
    pub versions: Versions,
    /// Version that the cluster uses, as far as the member knows; 0 if it says nothing about it.
    pub version: u8,
}

/// Proof that a member lost data. Nothing from it may be counted, and it must not continue with its data
/// directory.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DataLoss {
    /// The data directory is older than the one that the peer met.
    Older {
        /// Number of the current start.
        started: Incarnation,
        /// Number of the latest start that the peer has seen.
        met: Incarnation,
    },
    /// Another process, or another copy of the directory, made the same start.
    Copy {
        /// Number of the duplicate start.
        start: Incarnation,
    },
    /// The log lost frames that were synced.
    Shortened {
        /// Last frame in the log when the member started.
        recovered: u64,
        /// Last frame that the member had reported as synced.
        synced: u64,
    },
}

impl std::fmt::Display for DataLoss {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            DataLoss::Older { started, met } => write!(
                f,
                "its data directory is an older copy: this is start {}, but start {} was already seen",
                started.0, met.0
            ),
            DataLoss::Copy { start } => write!(
                f,
                "start {} was made twice: by another process, or with another copy of the data directory",
                start.0
            ),
            DataLoss::Shortened { recovered, synced } => write!(
                f,
                "its log ends with frame {recovered}, but frame {synced} had been synced: data was lost"
            ),
        }
    }
}

/// Latest known start of a peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Met {
    pub(crate) peer: NodeId,
    pub(crate) start: Start,
    /// Last frame that the peer reported as synced.
    pub(crate) synced: u64,
}

/// Starts of this member and of its peers.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Incarnations {
    /// Own starts, oldest first, each with the last frame in the log at that time; at most [`STARTS_MAX`].
    own: Vec<(Start, u64)>,
    /// Starts of peers, ascending by peer; at most [`PEERS_MAX`].
    met: Vec<Met>,
}

impl Incarnations {
    /// Adds a start of this member, whose log held `recovered` frames.
    pub fn begin(&mut self, start: Start, recovered: u64) {
        self.own.push((start, recovered));
        if self.own.len() > STARTS_MAX {
            self.own.remove(0);
        }
    }

    /// Number of this member's latest start; 0 before the first.
    pub fn incarnation(&self) -> Incarnation {
        self.own.last().map_or(Incarnation(0), |(start, _)| start.incarnation)
    }

    pub(crate) fn introduction(&self) -> Introduction {
        let ((start, recovered), earlier) = self.own.split_last().expect("a member that runs has started");
        Introduction {
            start: *start,
            earlier: earlier.to_vec(),
            recovered: *recovered,
            ..Introduction::default()
        }
    }

    /// Checks whether messages of a peer may be counted. `Ok(true)` if its start is not recorded yet.
    pub(crate) fn judge(&self, peer: NodeId, theirs: &Introduction) -> Result<bool, DataLoss> {
        let Some(met) = self.met.iter().find(|met| met.peer == peer) else { return Ok(true) };
        let started = theirs.start.incarnation;
        let last = met.start.incarnation;
        if started < last {
            return Err(DataLoss::Older { started, met: last });
        }
        let latest = (theirs.start, theirs.recovered);
        let starts = || theirs.earlier.iter().copied().chain([latest]);
        if starts().any(|(start, _)| start.incarnation == last && start.nonce != met.start.nonce) {
            return Err(DataLoss::Copy { start: last });
        }
        // Starts that this member did not meet added frames too, which would hide a loss.
        let since = starts().filter(|(start, _)| start.incarnation > last);
        let recovered = since.map(|(_, recovered)| recovered).min().unwrap_or(met.synced);
        if recovered < met.synced {
            return Err(DataLoss::Shortened { recovered, synced: met.synced });
        }
        Ok(started > last)
    }

    /// Records the latest start of a peer, and returns the value to write to the log.
    pub(crate) fn meet(&mut self, peer: NodeId, theirs: &Introduction) -> Met {
        let met = Met { peer, start: theirs.start, synced: theirs.recovered };
        self.note(met);
        met
    }

    /// Records that a peer has synced its log up to this frame.
    pub(crate) fn heard(&mut self, peer: NodeId, synced: u64) {
        if let Some(met) = self.met.iter_mut().find(|met| met.peer == peer) {
            met.synced = met.synced.max(synced);
        }
    }

    fn note(&mut self, met: Met) {
        match self.met.binary_search_by_key(&met.peer, |other| other.peer) {
            // The last mark of a log may be older than its last frames, because it stays where a segment
            // ended.
            Ok(at) if met.start.incarnation < self.met[at].start.incarnation => {}
            Ok(at) => {
                let synced = self.met[at].synced.max(met.synced);
                self.met[at] = Met { synced, ..met };
            }
            Err(at) => self.met.insert(at, met),
        }
        if self.met.len() > PEERS_MAX {
            self.met.remove(0);
        }
    }
}

/// Encodings in the log.
impl Incarnations {
    fn validate(&self) -> Result<(), DecodeError> {
        if self.own.is_empty() || self.met.windows(2).any(|pair| pair[0].peer >= pair[1].peer) {
            return Err(DecodeError::Invalid { what: "the order of starts", value: 0 });
        }
        Ok(())
    }

    /// Appends the latest starts of all peers, as the body of a frame.
    pub(crate) fn encode_peers(&self, out: &mut Vec<u8>) {
        self.met.iter().for_each(|met| met.encode(out));
    }

    /// Adds the starts in the output of [`Incarnations::encode_peers`].
    pub(crate) fn replay_peers(&mut self, input: &mut Reader) -> Result<(), DecodeError> {
        while input.remaining() > 0 {
            self.note(Met::decode(input)?);
        }
        Ok(())
    }
}

wire_format!(struct Incarnations { own, met }, check = Incarnations::validate);
wire_format!(struct Met { peer, start, synced });
wire_format!(struct Introduction { start, earlier, recovered, versions, version });
wire_format!(struct Versions { oldest, newest });

/// The nonce is random, so eight bytes are shorter than a varint.
impl Wire for Start {
    fn encode(&self, out: &mut Vec<u8>) {
        (self.incarnation, self.nonce.to_le_bytes()).encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Start, DecodeError> {
        let (incarnation, nonce) = Wire::decode(input)?;
        Ok(Start { incarnation, nonce: u64::from_le_bytes(nonce) })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(3);

    fn start(incarnation: u64, nonce: u64) -> Start {
        Start { incarnation: Incarnation(incarnation), nonce }
    }

    /// A directory: its starts, and the number of frames in its log.
    #[derive(Clone)]
    struct Directory(Incarnations, u64);

    impl Directory {
        fn start(&mut self, nonce: u64) -> Introduction {
            self.0.begin(start(self.0.incarnation().0 + 1, nonce), self.1);
            self.0.introduction()
        }
    }

    /// Returns a peer and two directories. The peer has met the third start of the first directory, which
    /// then synced 50 frames. The second directory is a copy of the first at its second start.
    fn met() -> (Incarnations, Directory, Directory) {
        let mut directory = Directory(Incarnations::default(), 0);
        directory.start(11);
        directory.start(12);
        let older = directory.clone();
        directory.1 = 40;
        let mut peer = Incarnations::default();
        peer.meet(PEER, &directory.start(13));
        peer.heard(PEER, 50);
        directory.1 = 50;
        (peer, directory, older)
    }

    #[test]
    fn the_same_directory_is_counted_after_every_start() {
        let (mut peer, mut directory, _) = met();
        assert_eq!(peer.judge(PEER, &directory.0.introduction()), Ok(false), "the start that was met");
        for nonce in 20..60 {
            let theirs = directory.start(nonce);
            assert_eq!(peer.judge(PEER, &theirs), Ok(true));
            if nonce % 20 == 0 {
                peer.meet(PEER, &theirs);
            }
        }
    }

    #[test]
    fn an_older_copy_is_refused_however_often_it_is_started() {
        let (peer, _, mut older) = met();
        older.1 = 50;
        let copy = Err(DataLoss::Copy { start: Incarnation(3) });
        assert_eq!(peer.judge(PEER, &older.start(99)), copy, "it makes start 3 a second time");
        for nonce in 100..110 {
            assert_eq!(peer.judge(PEER, &older.start(nonce)), copy);
        }
        let (peer, ..) = met();
        let mut blank = Directory(Incarnations::default(), 0);
        let older = DataLoss::Older { started: Incarnation(1), met: Incarnation(3) };
        assert_eq!(peer.judge(PEER, &blank.start(1)), Err(older));
    }

    #[test]
    fn a_log_that_lost_synced_frames_is_refused() {
        let (peer, mut directory, _) = met();
        directory.1 = 49;
        let shortened = DataLoss::Shortened { recovered: 49, synced: 50 };
        assert_eq!(peer.judge(PEER, &directory.start(14)), Err(shortened));
        // Each start adds a frame.
        for nonce in 15..20 {
            directory.1 += 1;
            assert_eq!(peer.judge(PEER, &directory.start(nonce)), Err(shortened), "start {nonce}");
        }
    }

    #[test]
    fn an_old_record_does_not_replace_a_newer_start() {
        let (mut peer, mut directory, _) = met();
        let mut mark = Vec::new();
        peer.encode_peers(&mut mark);
        directory.1 = 60;
        peer.meet(PEER, &directory.start(14));
        peer.heard(PEER, 90);
        peer.replay_peers(&mut Reader::new(mark.into())).expect("it was written so");
        directory.1 = 90;
        assert_eq!(peer.judge(PEER, &directory.start(15)), Ok(true));
    }

    #[test]
    fn starts_survive_their_encoding() {
        let (peer, directory, _) = met();
        for starts in [Incarnations { own: directory.0.own.clone(), ..peer }, directory.0] {
            let mut bytes = Vec::new();
            starts.encode(&mut bytes);
            assert_eq!(Incarnations::decode(&mut Reader::new(bytes.into())), Ok(starts));
        }
        let mut bytes = Vec::new();
        Met { peer: PEER, start: start(2, 0x0102), synced: 300 }.encode(&mut bytes);
        assert_eq!(bytes, [3, 2, 2, 1, 0, 0, 0, 0, 0, 0, 0xac, 2]);
    }
}
