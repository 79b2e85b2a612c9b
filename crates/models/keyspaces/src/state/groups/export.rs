//! The *export*: the part of a backup that has the values and the receipts of all groups, at one version.
//!
//! 1. The backup puts a [`Hold`](super::Hold) into the layout. A group that knows it keeps its versions.
//! 2. It reads the clock of each owner, and raises the first group's clock to the highest one.
//! 3. It takes the first group's state. That state's version is the *cut*.
//! 4. It renews the hold. The new layout raises all clocks to the cut.
//! 5. It reads the receipts from the owners at the cut, and the values from their current owners.
//!
//! A commit, its receipt and the mark of its saga have one version, so a backup has all of them or none.
//! No step needs a wall clock or a leader's memory. A hold that lapses makes a backup fail, but never wrong.
//!
//! A *partial* export leaves out some groups, and does not wait for their decisions. It ends with its
//! [`Gaps`].

use super::restore::{GAPS_KEY, export_key};
use super::{Change, GroupId, Layout, Span};
use crate::state::values::Start;
use crate::state::{KeyspaceId, Keyspaces, LIST_BYTES_MAX, Receipt, Version, View, value_key};
use bytes::Bytes;
use std::collections::{BTreeSet, VecDeque};
use std::time::Duration;
use synod_protocols::commit::TxnId;
use synod_protocols::{Wire, wire_format};
use synod_replica::model::ModelError;

/// Time after which a hold ends, unless it is renewed.
pub const HOLD_TIME: Duration = Duration::from_secs(30);

/// Maximum number of stored keys, and of replaced ones, that one part examines.
const PART_KEYS_MAX: usize = 2_048;

/// An export in progress, on any member of the first group.
#[derive(Debug)]
pub struct Export {
    id: u64,
    from: Version,
    /// The highest clock so far, and later the cut.
    at: Version,
    phase: Phase,
    missing: VecDeque<Position>,
    gaps: Gaps,
}

/// The parts that a partial backup lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Gaps {
    /// The groups that it leaves out, with their receipts.
    pub groups: Vec<GroupId>,
    /// Their ranges, which are empty after a restore.
    pub ranges: Vec<Span>,
    /// Their transactions that were in doubt in some other group, which therefore lacks its part of them.
    pub in_doubt: Vec<TxnId>,
}

wire_format!(struct Gaps { groups, ranges, in_doubt });

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Holding,
    ReadingClocks,
    ReadingData,
}

/// The next thing that the host of an [`Export`] must do. It may fail, or happen twice.
#[derive(Debug)]
pub enum ExportStep {
    /// Apply this change in the first group.
    Change(Change),
    /// Call [`Keyspaces::export`] on any member of this group, and then [`Export::on_part`].
    Read(GroupId, ExportRequest),
    /// Take the first group's state for the backup, and pass it to [`Export::cut`].
    Cut,
    /// Apply [`Export::release`]. The export is complete.
    Done,
}

/// A request for a part of an export.
#[derive(Clone, Debug)]
pub struct ExportRequest {
    at: Version,
    position: Position,
    /// The groups whose decisions are not awaited.
    without: Vec<GroupId>,
}

wire_format!(struct ExportRequest { at, position, without });

impl ExportRequest {
    /// True if the member must first apply all that its group has acknowledged. The answer is small then.
    pub fn must_be_fresh(&self) -> bool {
        matches!(self.position, Position::Clock { .. })
    }
}

#[derive(Clone, Debug)]
enum Position {
    Clock { group: GroupId, hold: u64 },
    Receipts { group: GroupId, from: Version, last: Option<Version> },
    Values { space: KeyspaceId, from: String },
    Gaps,
}

wire_format!(enum Position {
    1 => Clock { group, hold },
    2 => Receipts { group, from, last },
    3 => Values { space, from },
    4 => Gaps,
});

/// The response to an [`ExportRequest`]. It has about [`LIST_BYTES_MAX`], or one value.
#[derive(Clone, Debug, Default)]
pub struct ExportPart {
    clock: Version,
    pairs: Vec<(Bytes, Bytes)>,
    next: Option<Position>,
    /// See [`Gaps::in_doubt`].
    in_doubt: Vec<TxnId>,
}

wire_format!(struct ExportPart { clock, pairs, next, in_doubt });

/// Reason why a member cannot read a part of an export.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ExportError {
    /// Try again.
    #[error("it does not know the newest layout, or a range is frozen")]
    Behind,
    /// Try again.
    #[error("a transaction is in doubt there")]
    InDoubt,
    /// The backup has failed.
    #[error("its old versions are gone, because it was cut off from the first group")]
    Lapsed,
}

wire_format!(enum ExportError { 1 => Behind, 2 => InDoubt, 3 => Lapsed });

impl Export {
    /// Begins an export, if there are several groups. `id` is random.
    pub fn new(id: u64, first: &Keyspaces) -> Option<Export> {
        let from = first.division().map(|_| first.version())?;
        Some(Export {
            id,
            from,
            at: from,
            phase: Phase::Holding,
            missing: VecDeque::new(),
            gaps: Gaps::default(),
        })
    }

    /// Makes the export partial, unless `groups` is empty. The first group is never left out.
    #[must_use]
    pub fn without(mut self, groups: &[GroupId]) -> Export {
        let others: BTreeSet<GroupId> = groups.iter().copied().filter(|id| *id != GroupId::FIRST).collect();
        self.gaps.groups = others.into_iter().collect();
        self
    }

    /// Returns the change that renews the hold. Apply it several times within [`HOLD_TIME`].
    pub fn renewal(&self) -> Change {
        Change::Hold { id: self.id, from: self.from, floor: self.at }
    }

    /// Returns the change that ends the hold, also after a failure.
    pub fn release(&self) -> Change {
        Change::Release { id: self.id }
    }

    /// Returns the next step. `first` is the current state of the member.
    pub fn poll(&mut self, first: &Keyspaces) -> ExportStep {
        let layout = first.membership().map(|it| &it.layout);
        let Some(layout) = layout.filter(|it| it.hold(self.id).is_some()) else {
            return ExportStep::Change(self.renewal());
        };
        if self.phase == Phase::Holding {
            self.missing = other_owners(first, &self.gaps)
                .map(|group| Position::Clock { group, hold: self.id })
                .collect();
            self.phase = Phase::ReadingClocks;
        }
        self.skip_gaps(layout);
        let group = match self.missing.front() {
            Some(Position::Clock { group, .. }) => *group,
            _ if layout.version < self.at => return ExportStep::Change(self.renewal()),
            Some(Position::Receipts { group, .. }) => *group,
            Some(Position::Values { space, from }) => layout.owner(*space, from.as_bytes()),
            Some(Position::Gaps) => GroupId::FIRST,
            None if self.phase == Phase::ReadingClocks => return ExportStep::Cut,
            None => return ExportStep::Done,
        };
        let without = self.gaps.groups.clone();
        ExportStep::Read(group, ExportRequest { at: self.at, position: self.missing[0].clone(), without })
    }

    /// Handles the response to the last step. Returns pairs that a restore must add to the first group's map.
    /// Their keys ascend from part to part.
    pub fn on_part(&mut self, part: ExportPart) -> Vec<(Bytes, Bytes)> {
        let ExportPart { clock, mut pairs, next, in_doubt } = part;
        self.gaps.in_doubt.extend(in_doubt);
        self.gaps.in_doubt.sort_unstable();
        self.gaps.in_doubt.dedup();
        match self.missing.pop_front() {
            Some(Position::Clock { .. }) => self.at = self.at.max(clock),
            Some(Position::Gaps) => pairs.push((export_key(GAPS_KEY), self.gaps.to_bytes())),
            _ => {}
        }
        next.into_iter().for_each(|next| self.missing.push_front(next));
        pairs
    }

    /// Sets the state that the backup contains. False if that is older than the last one that was polled, or
    /// [lacks a decision](Keyspaces::has_undecided_fenced).
    #[must_use]
    pub fn cut(&mut self, first: &Keyspaces) -> bool {
        if self.phase != Phase::ReadingClocks || first.version() < self.at || first.has_undecided_fenced() {
            return false;
        }
        let receipts = other_owners(first, &self.gaps).map(|group| Position::Receipts {
            group,
            from: Version(0),
            last: None,
        });
        let spans = first.division().into_iter().flat_map(|it| &it.layout.ranges).map(|range| &range.span);
        let values = spans
            .filter(|span| span.start.is_empty())
            .map(|span| Position::Values { space: span.space, from: String::new() });
        (self.at, self.phase) = (first.version(), Phase::ReadingData);
        self.missing = receipts.chain(values).collect();
        self.missing.extend((!self.gaps.groups.is_empty()).then_some(Position::Gaps));
        true
    }

    fn skip_gaps(&mut self, layout: &Layout) {
        while let Some(Position::Values { space, from }) = self.missing.front_mut()
            && let Some(range) = layout.range(*space, from).filter(|it| self.gaps.groups.contains(&it.group))
        {
            self.gaps.ranges.push(Span { start: from.clone(), ..range.span.clone() });
            match &range.span.end {
                Some(end) => from.clone_from(end),
                None => _ = self.missing.pop_front(),
            }
        }
    }
}

fn other_owners(first: &Keyspaces, gaps: &Gaps) -> impl Iterator<Item = GroupId> {
    let owners = first.membership().into_iter().flat_map(|it| it.layout.owners());
    owners.filter(|id| *id != GroupId::FIRST && !gaps.groups.contains(id))
}

impl Keyspaces {
    /// Reads a part of an export.
    ///
    /// # Errors
    /// Errors of the map.
    pub fn export(&self, request: &ExportRequest) -> Result<Result<ExportPart, ExportError>, ModelError> {
        let at = request.at;
        let clock = self.version();
        let Some(it) = self.membership() else { return Ok(Err(ExportError::Behind)) };
        Ok(match request.position {
            Position::Clock { group, hold } if group == it.own && it.layout.hold(hold).is_some() => {
                Ok(ExportPart { clock, ..ExportPart::default() })
            }
            Position::Gaps => Ok(ExportPart::default()),
            _ if clock < at => Err(ExportError::Behind),
            // The transactions of other clusters do not count, because a restore aborts them.
            _ if self.awaited_groups(at).iter().any(|id| !request.without.contains(id)) => {
                Err(ExportError::InDoubt)
            }
            Position::Receipts { group, from, last } if group == it.own => {
                Ok(self.export_receipts(group, (from, last.unwrap_or(clock)), at)?)
            }
            Position::Values { space, ref from } => {
                let omitted = request.without.iter().filter_map(|id| it.layout.group(*id));
                let in_doubt =
                    omitted.flat_map(|group| self.prepared.awaiting(group.coordinator, at)).collect();
                self.export_values(&it.layout, (space, from), at)?.map(|part| ExportPart { in_doubt, ..part })
            }
            _ => Err(ExportError::Behind),
        })
    }

    fn export_receipts(
        &self,
        group: GroupId,
        (from, last): (Version, Version),
        at: Version,
    ) -> Result<ExportPart, ModelError> {
        // No forwarded write can reach a restored cluster.
        let (receipts, next) = self.receipts_in(|key| key.expires.is_none(), from..=last)?;
        let mut pairs = Vec::new();
        let prefix = from.key(&[&b"i"[..], &group.0.to_be_bytes()].concat());
        for (number, kept) in (0_u64..).zip(receipts) {
            if matches!(&kept.1, Receipt::Transaction { outcome } if outcome.version <= at) {
                pairs.push((export_key(&[&prefix[..], &number.to_be_bytes()].concat()), kept.to_bytes()));
            }
        }
        let next = next.map(|from| Position::Receipts { group, from, last: Some(last) });
        Ok(ExportPart { clock: self.version(), pairs, next, in_doubt: Vec::new() })
    }

    fn export_values(
        &self,
        layout: &Layout,
        (space, from): (KeyspaceId, &str),
        at: Version,
    ) -> Result<Result<ExportPart, ExportError>, ModelError> {
        let span = match layout.range(space, from) {
            _ if !self.serves(space, from) => return Ok(Err(ExportError::Behind)),
            Some(range) if range.since <= at && self.has_version(at) => &range.span,
            _ => return Ok(Err(ExportError::Lapsed)),
        };
        let start = Start { space, prefix: b"", after: from.as_bytes(), last: None };
        let mut part = self.part_in(View::At(at), start, PART_KEYS_MAX)?;
        part.values.insert(from.to_owned().into(), self.value_in(View::At(at), space, from.as_bytes())?);
        let mut next = part.last.into_iter().chain(span.end.clone().map(Bytes::from)).min();
        let mut pairs = Vec::new();
        let mut bytes = 0;
        for (key, value) in part.values {
            let Some(value) = value.filter(|_| next.as_ref().is_none_or(|next| key < *next)) else {
                continue;
            };
            let value = value.to_bytes();
            bytes += key.len() + value.len();
            match bytes <= LIST_BYTES_MAX || pairs.is_empty() {
                true => pairs.push((export_key(&value_key(space, &key)), value)),
                false => next = Some(key),
            }
        }
        let next = next.map(|key| Position::Values { space, from: String::from_utf8_lossy(&key).into() });
        Ok(Ok(ExportPart { clock: self.version(), pairs, next, in_doubt: Vec::new() }))
    }
}
