//! The leader's measurement of its ranges. It reads them in small steps, so writes keep no counters.

use crate::{BOUNDARY_BYTES_MAX, KeyspaceId, Keyspaces, Layout, Membership, Span};
use std::collections::BTreeMap;
use std::time::Duration;
use synod_protocols::commit::KeyOp;
use synod_protocols::{Time, wire_format};

/// Pause between two steps of a pass.
const STEP_PAUSE: Duration = Duration::from_millis(10);

/// Interval over which operations are counted.
const WINDOW: Duration = Duration::from_secs(2);

/// A range is read again after this many times the duration of its last pass, if it was written.
const REST_FACTOR: u32 = 20;

/// Maximum number of keys among which the middle is chosen. Every second one is dropped there.
const MARKS_MAX: usize = 64;

/// Size and load of a range.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Usage {
    /// The range.
    pub span: Span,
    /// Size of its keys and values.
    pub bytes: u64,
    /// Operations per second.
    pub load: u64,
    /// A key that halves its size, if it can be split.
    pub middle: Option<String>,
}

wire_format!(struct Usage { span, bytes, load, middle });

#[derive(Debug, Default)]
pub(crate) struct Survey {
    meters: BTreeMap<Span, Meter>,
    pass: Option<Pass>,
    /// Number of times that the last unmeasured range got its size. The balancer waits for that.
    pub(crate) completions: u64,
}

#[derive(Debug, Default)]
struct Meter {
    size: Option<(u64, Option<String>)>,
    load: Option<u64>,
    window_start: Time,
    window_operations: u64,
    /// Number of passes that are due. A write is counted before it is applied, so it needs two.
    passes_due: u8,
    paused_until: Time,
}

#[derive(Debug)]
struct Pass {
    span: Span,
    began: Time,
    due: Time,
    next: String,
    bytes: u64,
    /// Keys at least `stride` bytes apart, each with the bytes before it.
    marks: Vec<(u64, String)>,
    stride: u64,
}

impl Survey {
    pub(crate) fn count(&mut self, layout: &Layout, space: KeyspaceId, ops: &[KeyOp]) {
        for (op, range) in
            ops.iter().flat_map(|op| layout.ranges_of(space, op).iter().map(move |it| (op, it)))
        {
            if let Some(meter) = self.meters.get_mut(&range.span).filter(|_| !crate::state::is_placement(op))
            {
                meter.window_operations += 1;
                meter.passes_due = if op.writes() { 2 } else { meter.passes_due };
            }
        }
    }

    /// Follows the layout, and returns the ranges that are measured.
    pub(crate) fn usage(&mut self, now: Time, Membership { own, layout, .. }: &Membership) -> Vec<Usage> {
        let mut old = std::mem::take(&mut self.meters);
        let mut usage = Vec::new();
        for span in layout.ranges.iter().filter(|range| range.group == *own).map(|range| &range.span) {
            let mut meter =
                old.remove(span).unwrap_or(Meter { window_start: now, passes_due: 2, ..Meter::default() });
            let elapsed = now.since(meter.window_start);
            if elapsed >= WINDOW {
                let rate = meter.window_operations * 1_000 / elapsed.as_millis() as u64;
                meter.load = Some(meter.load.map_or(rate, |old| old.midpoint(rate)));
                meter.window_start = now;
                meter.window_operations = 0;
            }
            if let Some((bytes, middle)) = meter.size.clone() {
                usage.push(Usage { span: span.clone(), bytes, load: meter.load.unwrap_or(0), middle });
            }
            self.meters.insert(span.clone(), meter);
        }
        self.pass =
            self.pass.take().filter(|it| self.meters.contains_key(&it.span)).or_else(|| self.begin(now));
        usage
    }

    /// Returns the size of a range at its last measurement.
    pub(crate) fn bytes(&self, span: &Span) -> Option<u64> {
        Some(self.meters.get(span)?.size.as_ref()?.0)
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        self.pass.as_ref().map(|pass| pass.due)
    }

    /// Reads the next part of a range, if that is due.
    pub(crate) fn poll(&mut self, now: Time, state: &Keyspaces) {
        let Some(mut pass) = self.pass.take_if(|pass| pass.due <= now) else { return };
        // The replica reports errors of the map. A later pass tries again.
        let Ok((pairs, next)) = state.stored_in(&pass.span, &pass.next) else { return };
        pairs.into_iter().for_each(|(key, value)| pass.add(key, value.len()));
        if let Some(next) = next {
            self.pass = Some(Pass { next, due: now + STEP_PAUSE, ..pass });
        } else if let Some(meter) = self.meters.get_mut(&pass.span) {
            let middle = pass.marks.into_iter().min_by_key(|(before, _)| before.abs_diff(pass.bytes / 2));
            let is_new = meter.size.replace((pass.bytes, middle.map(|(_, key)| key))).is_none();
            meter.paused_until = now + WINDOW.max(now.since(pass.began) * REST_FACTOR);
            self.completions += u64::from(is_new && self.meters.values().all(|it| it.size.is_some()));
            self.pass = self.begin(now);
        }
    }

    fn begin(&mut self, now: Time) -> Option<Pass> {
        let due = self.meters.iter_mut().filter(|(_, it)| it.passes_due > 0 && it.paused_until <= now);
        let (span, meter) = due.min_by_key(|(_, meter)| meter.paused_until)?;
        meter.passes_due -= 1;
        let span = span.clone();
        let next = String::new();
        let marks = Vec::new();
        Some(Pass { span, began: now, due: now + STEP_PAUSE, next, bytes: 0, marks, stride: 1 })
    }
}

impl Pass {
    fn add(&mut self, key: String, value_bytes: usize) {
        let before = self.bytes;
        self.bytes += (key.len() + value_bytes) as u64;
        if before < self.marks.last().map_or(0, |(last, _)| *last) + self.stride {
            return;
        }
        let fitting =
            key.char_indices().take_while(|(at, letter)| at + letter.len_utf8() <= BOUNDARY_BYTES_MAX);
        let key: String = fitting.map(|(_, letter)| letter).collect();
        self.marks.extend((key > self.span.start).then_some((before, key)));
        if self.marks.len() >= MARKS_MAX {
            self.marks = std::mem::take(&mut self.marks).into_iter().step_by(2).collect();
            self.stride = 2 * before / MARKS_MAX as u64;
        }
    }
}
