//! Start of a member: replays its log from disk into the protocol.

use crate::any_log::{AnyLog, AnyRecord, LogEffects, LogProtocol};
use crate::disk::Disk;
use crate::fragments::Fragments;
use crate::frame::{Frame, FrameKind, LogIdentity};
use crate::incarnations::{Incarnations, Start};
use crate::interface::{Bootstrap, ReplicaConfig, StartError};
use crate::metadata::{LogStart, Metadata};
use crate::positions::FrameAt;
use crate::recovery::{LogEnd, Loss, Scanned, ScannedFrame, Scanner};
use crate::survey::{Summary, Survey, undecodable};
use crate::writer::LogIndex;
use synod_protocols::log::{Index, LogBase, LogConfig, Role, SnapshotPoint};
use synod_protocols::{Incarnation, Reader, Recovery, Time, Wire};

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
    /// Start of the log, as the protocol was told.
    pub(crate) log_start: LogStart,
    /// Start that a durable state has covered. It is before `log_start` if the state makes up for damage.
    pub(crate) durable_start: LogStart,
    /// True if the log records `durable_start` already.
    pub(crate) is_start_recorded: bool,
    /// True if the state ends before `log_start`. The protocol assumes a state that ends exactly there.
    pub(crate) is_state_lost: bool,
    /// Descriptions of the log's damage, for people.
    pub(crate) damage: Vec<String>,
    /// True if the damage has cost records that the state does not cover.
    pub(crate) has_lost_records: bool,
    /// Commit index that the log records. The protocol assumes that these entries were delivered.
    pub(crate) committed: Index,
    /// The same, but also in a salvage, where the protocol is not told.
    pub(crate) committed_at_start: Index,
    /// Intact parts of the log, if the protocol is to be suspended. It then only gives status and members.
    pub(crate) fragments: Option<Fragments>,
}

/// Purpose of a recovery.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// The member takes part in its cluster, and appends to the log.
    Run,
    /// The log is only read, for a new cluster. It may have lost its end.
    /// The entry `end` and all later ones are not applied.
    Salvage { end: Index },
}

/// Variant of [`Recovery`], without its records.
#[derive(Clone, Copy)]
enum RecoveryKind {
    First,
    Join,
    Resume,
    Damaged,
}

/// Decisions about a log that precede its replay.
struct Plan {
    start: LogStart,
    /// Last entry that the state has applied, or will have applied after its repair.
    applied: Index,
    /// Commit index that the log records, or zero if the protocol cannot rely on it.
    committed: Index,
    /// True if frames are lost.
    is_damaged: bool,
    /// Number of losses that the state covers. The protocol gets only the records behind them.
    losses_covered: usize,
}

/// Recovers the protocol from its log. With [`Purpose::Run`], prepares the log for new frames.
///
/// `metadata` and `stored` come from the state. They are the defaults if it is empty or unreadable.
pub(crate) fn recover(
    (protocol, purpose): (LogProtocol, Purpose),
    config: &ReplicaConfig,
    disk: &mut dyn Disk,
    metadata: &Metadata,
    stored: &LogStart,
    now: Time,
) -> Result<Recovered, StartError> {
    let identity = LogIdentity { cluster: config.cluster, node: config.id, protocol: protocol.name() };
    let survey = Survey::of(protocol, disk, identity, stored.first)?;
    // A salvage continues the state that exists, however old it is.
    let durable_start = if purpose == Purpose::Run { survey.log_start(stored) } else { stored.clone() };
    let plan = Plan::new(purpose, &survey, durable_start.clone(), metadata.point())?;
    let mut fragments = None;
    if purpose == Purpose::Run && survey.behind_loss.undefined() > Some(plan.applied) {
        fragments =
            Fragments::read(protocol, Scanner::open(disk, identity, plan.start.first)?, plan.applied)?;
    }
    let mut source = Source::new(protocol, Scanner::open(disk, identity, plan.start.first)?);
    let (process, mut effects) = replay(purpose, config, &plan, &mut source, now)?;
    let lacks_start = source.lacks_start;
    let Source { scanner, index, incarnation, mut starts, mut damage, losses, .. } = source;
    let fragments = fragments.filter(|_| would_drop_log(&*process, &effects, config));
    if fragments.is_some() {
        effects = LogEffects { events: effects.events, ..LogEffects::default() };
    }
    let mut has_lost_records = losses > plan.losses_covered;
    let last = process.status().last;
    // The protocol itself handles the missing end of a damaged log.
    if plan.applied > last && !has_lost_records {
        if purpose == Purpose::Run {
            return Err(not_of_one_piece(plan.applied, last));
        }
        damage.push(format!("the log ends before entry {}, which the state has applied", plan.applied));
        has_lost_records = true;
    }
    let end = match purpose {
        Purpose::Run if losses != survey.losses => {
            return Err(StartError::Damaged { what: "two readings of the log differ".to_owned() });
        }
        Purpose::Run => scanner.finish(config.salt)?,
        Purpose::Salvage { .. } => scanner.abandon(),
    };
    // No start has a higher number than the frame that records it.
    let used = if lacks_start { incarnation.0.max(end.next_sequence - 1) } else { incarnation.0 };
    let start = Start { incarnation: Incarnation(used + 1), nonce: config.nonce };
    starts.begin(start, end.next_sequence - 1);
    Ok(Recovered {
        process,
        effects,
        end,
        index,
        start,
        starts,
        log_start: plan.start,
        is_start_recorded: survey.start.unwrap_or_default() == durable_start,
        durable_start,
        is_state_lost: metadata.applied < plan.applied,
        damage,
        has_lost_records,
        committed: plan.committed,
        committed_at_start: if survey.losses == 0 { survey.committed } else { plan.committed },
        fragments,
    })
}

pub(crate) fn log_config(config: &ReplicaConfig) -> LogConfig {
    LogConfig {
        timing: config.timing,
        limits: config.log,
        priority: config.priority,
        lease: config.lease,
        ..LogConfig::new(config.id, config.members.clone(), config.seed)
    }
}

/// True if a recovered protocol is about to drop its log, to receive it again from a leader.
fn would_drop_log(process: &dyn AnyLog, effects: &LogEffects, config: &ReplicaConfig) -> bool {
    let status = process.status();
    let is_alone = matches!(&process.members()[..], [only] if only.id == config.id);
    status.role == Role::Abstaining && !status.promise_lost && !effects.records.is_empty() && !is_alone
}

impl Plan {
    /// `state` is the last entry that the state has applied.
    fn new(
        purpose: Purpose,
        survey: &Survey,
        mut start: LogStart,
        state: SnapshotPoint,
    ) -> Result<Plan, StartError> {
        if start.base.as_ref().is_some_and(|base| base.index == state.index && base.epoch != state.epoch) {
            return Err(StartError::Machine(format!(
                "its entry {} is not the log's: the log and the state come from different clusters",
                state.index
            )));
        }
        let applied = state.index.max(start.base_index());
        let is_covered = purpose == Purpose::Run && survey.behind_loss.is_reached(applied, start.installed);
        if is_covered && state.index > start.base_index() {
            start.base = Some(state);
        }
        let losses_covered = if is_covered { survey.losses } else { 0 };
        let is_complete = purpose == Purpose::Run && losses_covered == survey.losses;
        let committed = if is_complete { survey.committed } else { Index::ZERO };
        Ok(Plan { start, applied, committed, is_damaged: survey.losses > 0, losses_covered })
    }

    fn recovery_kind(
        &self,
        purpose: Purpose,
        bootstrap: Bootstrap,
        source: &Source<'_>,
    ) -> Result<RecoveryKind, StartError> {
        let lived = source.incarnation > Incarnation(0);
        let has_state = self.applied > Index::ZERO;
        Ok(match bootstrap {
            Bootstrap::Refused => return Err(StartError::Refused),
            _ if self.is_damaged => RecoveryKind::Damaged,
            // An incarnation that ended before its first record promised nothing. But it may have installed a
            // snapshot from a peer.
            _ if source.has_more() || (lived && has_state) => RecoveryKind::Resume,
            Bootstrap::Existing if lived => RecoveryKind::Resume,
            Bootstrap::Salvaged if has_state => RecoveryKind::Resume,
            _ if purpose != Purpose::Run && has_state => RecoveryKind::Resume,
            Bootstrap::Existing | Bootstrap::Salvaged => return Err(StartError::Blank),
            _ if has_state => return Err(not_of_one_piece(self.applied, Index::ZERO)),
            Bootstrap::Found => RecoveryKind::First,
            Bootstrap::Join => RecoveryKind::Join,
        })
    }
}

/// Reads the log to its end, and recovers the protocol from the records.
fn replay(
    purpose: Purpose,
    config: &ReplicaConfig,
    plan: &Plan,
    source: &mut Source<'_>,
    now: Time,
) -> Result<(Box<dyn AnyLog>, LogEffects), StartError> {
    let protocol = source.protocol;
    let start = &plan.start;
    while source.losses < plan.losses_covered && source.next_record()?.is_some() {}
    source.load()?;
    let kind = plan.recovery_kind(purpose, config.bootstrap, source)?;
    let applied = plan.applied.max(plan.committed);
    let base = LogBase { applied, snapshot: start.base.clone(), installed: start.installed };
    let mut effects = LogEffects::default();
    let process = {
        let mut sound = source.by_ref().map_while(|record| record);
        let recovery = match kind {
            RecoveryKind::First => Recovery::First,
            RecoveryKind::Join => Recovery::Join,
            RecoveryKind::Resume => Recovery::Resume { records: &mut sound },
            RecoveryKind::Damaged => {
                drop(sound);
                Recovery::Damaged { records: source }
            }
        };
        protocol.recover(log_config(config), recovery, base, now, &mut effects)
    };
    source.by_ref().for_each(drop);
    if let Some(error) = source.error.take() {
        return Err(error);
    }
    // The protocol would drop its log, and expect the state from a peer. If there may be none, the log must
    // stay usable with the original state.
    if let Some(first) = source.first_position.filter(|first| *first > Index(1))
        && (plan.applied, purpose) == (Index::ZERO, Purpose::Run)
        && config.members == [config.id]
    {
        return Err(StartError::Machine(format!(
            "it is empty, but the log begins with entry {first}. If the original state exists, put it in \
             place of the empty one"
        )));
    }
    Ok((process, effects))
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
    let mut runs = Vec::<IntactRun>::new();
    let mut is_after_loss = false;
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
    /// True if no record of a start follows the last loss. `incarnation` may then be too low.
    lacks_start: bool,
    starts: Incarnations,
    /// True if records are lost directly after the frame being read.
    lost: bool,
    losses: usize,
    /// True if no summary has followed the last loss yet.
    lacks_vote: bool,
    /// Vote of the first summary behind a loss, until it is returned.
    vote: Option<AnyRecord>,
    damage: Vec<String>,
    error: Option<StartError>,
}

impl<'d> Source<'d> {
    fn new(protocol: LogProtocol, scanner: Scanner<'d>) -> Self {
        Source {
            protocol,
            index: LogIndex::new(scanner.oldest()),
            scanner,
            frame: None,
            span: None,
            first_position: None,
            incarnation: Incarnation(0),
            lacks_start: false,
            starts: Incarnations::default(),
            lost: false,
            losses: 0,
            lacks_vote: false,
            vote: None,
            damage: Vec::new(),
            error: None,
        }
    }

    fn has_more(&self) -> bool {
        self.frame.is_some() || self.lost
    }

    /// Advances to the next frame with an unread record, or to damage.
    fn load(&mut self) -> Result<(), StartError> {
        while !self.lost
            && self.vote.is_none()
            && self.frame.as_ref().is_none_or(|(_, rest)| rest.remaining() == 0)
        {
            if let Some((frame, _)) = self.frame.take() {
                let span = self.span.take();
                self.note(&frame, span);
            }
            let found = match self.scanner.next_frame()? {
                None => return Ok(()),
                Some(Scanned::Frame(found)) => found,
                Some(Scanned::Mark(mark)) => {
                    self.note_summary(&mark)?;
                    continue;
                }
                Some(Scanned::BadHeader(what)) => {
                    self.damage.push(what);
                    continue;
                }
                Some(Scanned::Lost(Loss { what, frames })) => {
                    (self.lost, self.lacks_vote, self.lacks_start) = (true, true, true);
                    self.losses += 1;
                    self.damage.push(what);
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
                FrameKind::Summary => {
                    self.note_summary(&found.frame)?;
                    self.note(&found, None);
                }
                FrameKind::LogStart => self.note(&found, None),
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

    fn note_summary(&mut self, frame: &Frame) -> Result<(), StartError> {
        let mut body = Reader::new(frame.body.clone());
        let summary = Summary::decode(self.protocol, &mut body).map_err(|why| undecodable(frame, &why))?;
        if std::mem::take(&mut self.lacks_vote) {
            self.vote = Some(summary.vote);
        }
        self.starts.replay_peers(&mut body).map_err(|why| undecodable(frame, &why))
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
        self.lacks_start &= found.frame.kind == FrameKind::Met;
        self.incarnation = self.incarnation.max(self.starts.incarnation());
        Ok(rest)
    }

    fn next_record(&mut self) -> Result<Option<Option<AnyRecord>>, StartError> {
        self.load()?;
        if std::mem::take(&mut self.lost) {
            return Ok(Some(None));
        }
        let record = match (self.vote.take(), &mut self.frame) {
            (Some(vote), _) => vote,
            (None, Some((found, rest))) => {
                self.protocol.decode_record(rest).map_err(|why| undecodable(&found.frame, &why))?
            }
            (None, None) => return Ok(None),
        };
        if let Some((first, last)) = record.span() {
            self.span = Some(self.span.map_or((first, last), |(low, high)| (low.min(first), high.max(last))));
            self.first_position.get_or_insert(first);
            self.index.last_position = last;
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
