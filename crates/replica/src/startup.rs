//! Start of a member: replays its log from disk into the protocol.

use crate::any_log::{AnyLog, AnyRecord, LogEffects, LogProtocol};
use crate::disk::Disk;
use crate::frame::{FrameKind, LogIdentity};
use crate::incarnations::{Incarnations, Start};
use crate::interface::{Bootstrap, ReplicaConfig, StartError};
use crate::metadata::{LogStart, Metadata};
use crate::positions::FrameAt;
use crate::recording::{Header, Recorder, RecoveryKind};
use crate::recovery::{LogEnd, Loss, Scanned, ScannedFrame, Scanner};
use crate::writer::LogIndex;
use synod_protocols::log::{Index, LogBase, LogConfig};
use synod_protocols::{Incarnation, Reader, Recovery, Time};

/// Result of a recovery.
pub(crate) struct Recovered {
    pub(crate) process: Box<dyn AnyLog>,
    /// Effects of the recovery.
    pub(crate) effects: LogEffects,
    /// End of the log, where new frames are appended.
    pub(crate) end: LogEnd,
    /// Index of the log's segments and positions.
    pub(crate) index: LogIndex,
    pub(crate) start: Start,
    /// All starts in the log, and the new one.
    pub(crate) starts: Incarnations,
    /// Recorder of the protocol's inputs, if enabled.
    pub(crate) recorder: Option<Recorder>,
    /// Descriptions of lost records, for people.
    pub(crate) losses: Vec<String>,
}

/// Purpose of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The member takes part in its cluster, and appends to the log.
    Run,
    /// The log is only read, for a new cluster. It may have lost its end.
    Salvage,
}

/// Recovers the protocol from its log. With [`Purpose::Run`], prepares the log for new frames.
pub(crate) fn recover(
    (protocol, purpose): (LogProtocol, Purpose),
    config: &ReplicaConfig,
    disk: &mut dyn Disk,
    metadata: &Metadata,
    start: &LogStart,
    now: Time,
) -> Result<Recovered, StartError> {
    let mut attempt = |damaged| try_recover((protocol, purpose), config, disk, metadata, start, now, damaged);
    match attempt(false)? {
        Some(recovered) => Ok(recovered),
        // Damage is rare, and is only discovered during the replay. The log is then read again.
        None => Ok(attempt(true)?.expect("damage is expected")),
    }
}

/// Like [`recover`]. Returns `None` if the log is damaged and `damaged` is false.
fn try_recover(
    (protocol, purpose): (LogProtocol, Purpose),
    config: &ReplicaConfig,
    disk: &mut dyn Disk,
    metadata: &Metadata,
    start: &LogStart,
    now: Time,
    damaged: bool,
) -> Result<Option<Recovered>, StartError> {
    let identity = LogIdentity { cluster: config.cluster, node: config.id, protocol: protocol.name() };
    let mut source = Source::new(protocol, Scanner::open(disk, identity, start.first)?);
    if let Some(base) = &start.base {
        for segment in source.scanner.leftovers() {
            source.index.segments.push_leftover(*segment, base);
        }
    }
    source.load()?;
    let lived = source.incarnation > Incarnation(0);
    let kind = match config.bootstrap {
        Bootstrap::Refused => return Err(StartError::Refused),
        _ if damaged => RecoveryKind::Damaged,
        // An incarnation that ended before its first record promised nothing. But it may have installed a
        // snapshot from a peer.
        _ if source.has_more() || (lived && metadata.applied > Index::ZERO) => RecoveryKind::Resume,
        Bootstrap::Existing if lived => RecoveryKind::Resume,
        Bootstrap::Salvaged if metadata.applied > Index::ZERO => RecoveryKind::Resume,
        _ if purpose == Purpose::Salvage && metadata.applied > Index::ZERO => RecoveryKind::Resume,
        Bootstrap::Existing | Bootstrap::Salvaged => return Err(StartError::Blank),
        Bootstrap::Found => RecoveryKind::First,
        Bootstrap::Join => RecoveryKind::Join,
    };
    if matches!(kind, RecoveryKind::First | RecoveryKind::Join) && metadata.applied > Index::ZERO {
        return Err(not_of_one_piece(metadata.applied, Index::ZERO));
    }
    let log_config = LogConfig {
        timing: config.timing,
        limits: config.log,
        priority: config.priority,
        lease: config.lease,
        ..LogConfig::new(config.id, config.members.clone(), config.seed)
    };
    let base =
        LogBase { applied: metadata.applied, snapshot: start.base.clone(), installed: start.installed };
    if config.record {
        let header = Header {
            protocol: protocol.name().into(),
            config: log_config.clone(),
            base: base.clone(),
            kind,
            now,
        };
        source.recorder = Some(Recorder::new(&header));
    }
    let mut effects = LogEffects::default();
    let process = {
        let mut sound = source.by_ref().map_while(|record| record);
        let recovery = match kind {
            RecoveryKind::First => Recovery::First,
            RecoveryKind::Join => Recovery::Join,
            RecoveryKind::Resume => Recovery::Resume { records: &mut sound },
            RecoveryKind::Damaged => {
                drop(sound);
                Recovery::Damaged { records: &mut source }
            }
        };
        protocol.recover(log_config, recovery, base, now, &mut effects)
    };
    source.by_ref().for_each(drop);
    if let Some(recorder) = &mut source.recorder {
        recorder.recovered();
    }
    if let Some(error) = source.error {
        return Err(error);
    }
    // The protocol would drop its log, and expect the state from a peer. If there may be none, the log must
    // stay usable with the original state.
    if let Some(first) = source.first_position.filter(|first| *first > Index(1))
        && (metadata.applied, purpose) == (Index::ZERO, Purpose::Run)
        && config.members == [config.id]
    {
        return Err(StartError::Machine(format!(
            "it is empty, but the log begins with entry {first}. If the original state exists, put it in \
             place of the empty one"
        )));
    }
    if !damaged && !source.losses.is_empty() {
        return Ok(None);
    }
    let last = process.status().last;
    // The protocol itself handles the missing end of a damaged log.
    if metadata.applied > last && !damaged {
        return if purpose == Purpose::Run {
            Err(not_of_one_piece(metadata.applied, last))
        } else {
            Ok(None)
        };
    }
    let Source { scanner, index, incarnation, mut starts, recorder, mut losses, .. } = source;
    if damaged && losses.is_empty() {
        losses.push(format!("the log ends before entry {}, which the state has applied", metadata.applied));
    }
    // Ignore errors: a mark in the format of a newer version only means fewer comparisons with peers.
    let _ = starts.replay_met(&mut Reader::new(scanner.mark()));
    let end = match purpose {
        Purpose::Run => scanner.finish(config.salt)?,
        Purpose::Salvage => scanner.abandon(),
    };
    let start = Start { incarnation: Incarnation(incarnation.0 + 1), nonce: config.nonce };
    starts.begin(start, end.next_sequence - 1);
    Ok(Some(Recovered { process, effects, end, index, start, starts, recorder, losses }))
}

/// Consecutive records that hold the log positions `first..=last`, each once.
pub(crate) struct IntactRun {
    pub(crate) first: Index,
    pub(crate) last: Index,
    pub(crate) records: Vec<AnyRecord>,
}

/// Reads all intact records of a log that hold entries, in the order in which they were written.
pub(crate) fn intact_runs(
    protocol: LogProtocol,
    config: &ReplicaConfig,
    disk: &mut dyn Disk,
    start: &LogStart,
) -> Result<Vec<IntactRun>, StartError> {
    let identity = LogIdentity { cluster: config.cluster, node: config.id, protocol: protocol.name() };
    let mut source = Source::new(protocol, Scanner::open(disk, identity, start.first)?);
    let (mut runs, mut is_after_loss) = (Vec::<IntactRun>::new(), false);
    while let Some(record) = source.next_record()? {
        is_after_loss |= record.is_none();
        let Some(record) = record else { continue };
        let Some((first, last)) = record.span() else { continue };
        match runs.last_mut() {
            Some(run) if !is_after_loss && first == run.last.next() => {
                run.last = last;
                run.records.push(record);
            }
            _ => runs.push(IntactRun { first, last, records: vec![record] }),
        }
        is_after_loss = false;
    }
    Ok(runs)
}

fn not_of_one_piece(applied: Index, last: Index) -> StartError {
    StartError::Machine(format!(
        "it has applied the log up to entry {applied}, but the log ends with entry {last}: the log and the state come from \
         different backups, or the end of the log was lost"
    ))
}

/// Iterator over the records of a log.
struct Source<'d> {
    protocol: LogProtocol,
    scanner: Scanner<'d>,
    /// Frame being read, and the rest of its body.
    frame: Option<(ScannedFrame, Reader)>,
    span: Option<(Index, Index)>,
    /// First position of the first record that holds any.
    first_position: Option<Index>,
    index: LogIndex,
    /// Highest incarnation number that may have been used.
    incarnation: Incarnation,
    starts: Incarnations,
    /// True if records are lost directly after the frame being read.
    lost: bool,
    losses: Vec<String>,
    recorder: Option<Recorder>,
    error: Option<StartError>,
}

impl<'d> Source<'d> {
    fn new(protocol: LogProtocol, scanner: Scanner<'d>) -> Self {
        Source {
            protocol,
            scanner,
            frame: None,
            span: None,
            first_position: None,
            index: LogIndex::default(),
            incarnation: Incarnation(0),
            starts: Incarnations::default(),
            lost: false,
            losses: Vec::new(),
            recorder: None,
            error: None,
        }
    }

    fn has_more(&self) -> bool {
        self.frame.is_some() || self.lost
    }

    /// Advances to the next frame with an unread record, or to damage.
    fn load(&mut self) -> Result<(), StartError> {
        while !self.lost && self.frame.as_ref().is_none_or(|(_, rest)| rest.remaining() == 0) {
            if let Some((frame, _)) = self.frame.take() {
                let span = self.span.take();
                self.note(&frame, span);
            }
            let found = match self.scanner.next_frame()? {
                None => return Ok(()),
                Some(Scanned::Frame(found)) => found,
                Some(Scanned::Lost(Loss { what, frames })) => {
                    self.lost = true;
                    self.losses.push(what);
                    // Each lost frame may have started an incarnation, and incarnation numbers must be
                    // unique.
                    self.incarnation.0 += frames;
                    return Ok(());
                }
            };
            match found.frame.kind {
                FrameKind::Started | FrameKind::Met => {
                    self.note_start(&found)?;
                    self.note(&found, None);
                }
                FrameKind::Restated => {
                    let rest = self.note_start(&found)?;
                    self.frame = Some((found, rest));
                }
                FrameKind::Records => {
                    let rest = Reader::new(found.frame.body.clone());
                    self.frame = Some((found, rest));
                }
                FrameKind::Mark | FrameKind::Closed => {}
            }
        }
        Ok(())
    }

    /// Adds a completely read frame to the index.
    fn note(&mut self, found: &ScannedFrame, span: Option<(Index, Index)>) {
        let ScannedFrame { frame, segment, offset, len } = found;
        let at = FrameAt { segment: *segment, offset: *offset, len: *len, sequence: frame.sequence, span };
        self.index.segments.add(&at, frame.kind == FrameKind::Restated);
        self.index.positions.add(at);
    }

    /// Reads the starts in a frame, and returns the rest of its body.
    fn note_start(&mut self, found: &ScannedFrame) -> Result<Reader, StartError> {
        let mut rest = Reader::new(found.frame.body.clone());
        let noted = match found.frame.kind {
            FrameKind::Started => {
                Start::decode(&mut rest).map(|start| self.starts.begin(start, found.frame.sequence - 1))
            }
            FrameKind::Met => self.starts.replay_peers(&mut rest),
            _ => Incarnations::decode(&mut rest).map(|starts| self.starts = starts),
        };
        noted.map_err(|why| StartError::Foreign {
            what: format!("the starts in frame {} cannot be decoded: {why}", found.frame.sequence),
        })?;
        self.incarnation = self.incarnation.max(self.starts.incarnation());
        Ok(rest)
    }

    fn next_record(&mut self) -> Result<Option<Option<AnyRecord>>, StartError> {
        self.load()?;
        if std::mem::take(&mut self.lost) {
            if let Some(recorder) = &mut self.recorder {
                recorder.lost();
            }
            return Ok(Some(None));
        }
        let Some((frame, rest)) = &mut self.frame else { return Ok(None) };
        let record = self.protocol.decode_record(rest).map_err(|why| StartError::Foreign {
            what: format!(
                "a record in frame {} of the log, at offset {} of segment {}, is intact but cannot be \
                 decoded: {why}. If a newer version of Synod wrote it, use that version",
                frame.frame.sequence, frame.offset, frame.segment.0
            ),
        })?;
        if let Some((first, last)) = record.span() {
            self.span = Some(self.span.map_or((first, last), |(low, high)| (low.min(first), high.max(last))));
            self.first_position.get_or_insert(first);
            self.index.last_position = last;
        }
        if let Some(recorder) = &mut self.recorder {
            recorder.record(&record);
        }
        Ok(Some(Some(record)))
    }
}

impl Iterator for Source<'_> {
    /// `None` stands for lost records.
    type Item = Option<AnyRecord>;

    fn next(&mut self) -> Option<Option<AnyRecord>> {
        if self.error.is_some() {
            return None;
        }
        self.next_record().unwrap_or_else(|error| {
            self.error = Some(error);
            None
        })
    }
}
