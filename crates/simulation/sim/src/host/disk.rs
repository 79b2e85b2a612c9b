//! A simulated disk with crash behaviour and fault injection.
//!
//! Reads see all writes at once. Until the next sync of a segment, each of its written 512-byte sectors
//! survives a crash independently, as the seed determines. Scripts can inject bit rot, a full disk, failing
//! syncs, and syncs that report success without keeping data.
//!
//! A failed sync leaves its sectors readable, and later syncs skip them until they are written again. Linux
//! does that too (Rebello et al., "Can applications recover from fsync failures?", ATC'20).

use crate::script::DiskAction;
use bytes::Bytes;
use litemap::LiteMap;
use synod_protocols::Rng;
use synod_replica::{Disk, DiskFault, SegmentId};

/// Size of a sector in bytes. A disk writes a sector completely or not at all, unless a script injects a torn
/// write.
pub const SECTOR_BYTES: usize = 512;
/// The error of a sync that a script lets fail.
pub(crate) const SYNC_ERROR: &str = "an error of the device during a sync";

/// Zeros for reads beyond the written part of a segment, which avoids copying. Most of a segment is
/// preallocated and empty, and a starting member reads all of it.
static BLANK: [u8; 128 << 10] = [0; 128 << 10];

/// Disk of one simulated member.
#[derive(Clone, Debug, Default)]
pub struct SimDisk {
    segments: LiteMap<SegmentId, Segment>,
    /// Segments removed since the last sync. A crash may restore them.
    removed: Vec<(SegmentId, Segment)>,
    faults: Faults,
    /// Start of the last write.
    last_write: Option<(SegmentId, usize)>,
    /// Start of the last write that was really synced.
    last_synced: Option<(SegmentId, usize)>,
    /// Boxes for reuse when the next sectors are saved.
    #[expect(clippy::vec_box, reason = "whole boxes move between here and the segments")]
    spare: Vec<Box<[u8; SECTOR_BYTES]>>,
}

/// Active faults of a disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Faults {
    /// There is no space for new segments.
    pub(crate) full: bool,
    /// Measurements show a shortage of space.
    pub(crate) low: bool,
    /// Syncs report success but keep nothing.
    pub(crate) lie: bool,
    pub(crate) fail: bool,
    /// The next crash loses every unsynced write.
    pub(crate) lose_unsynced: bool,
    /// The next crash leaves the disk unchanged.
    pub(crate) keep_unsynced: bool,
    pub(crate) tear: bool,
}

impl Faults {
    /// Returns the probability with which an unsynced write survives the next crash.
    pub(crate) fn kept_percent(&self) -> u64 {
        match (self.keep_unsynced, self.lose_unsynced) {
            (true, _) => 100,
            (false, true) => 0,
            (false, false) => 50,
        }
    }

    /// Sets or clears the faults that an action describes. Returns false if the action changes the files
    /// instead.
    pub(crate) fn set(&mut self, action: DiskAction) -> bool {
        match action {
            // The engine handles stalls.
            DiskAction::Stall(_) => {}
            DiskAction::Clear => *self = Faults::default(),
            DiskAction::Full => self.full = true,
            DiskAction::Low => self.low = true,
            DiskAction::LoseUnsynced => self.lose_unsynced = true,
            DiskAction::KeepUnsynced => self.keep_unsynced = true,
            DiskAction::Tear => self.tear = true,
            DiskAction::Fail => self.fail = true,
            DiskAction::Lie => self.lie = true,
            DiskAction::Rot
            | DiskAction::Wipe
            | DiskAction::Copy
            | DiskAction::Restore
            | DiskAction::Cut
            | DiskAction::Truncate
            | DiskAction::State(_) => {
                return false;
            }
        }
        true
    }
}

#[derive(Clone, Debug)]
struct Segment {
    data: Vec<u8>,
    /// Sectors that are not durable, in ascending order.
    unsynced: Vec<Unsynced>,
    /// True if the segment is certain to exist after a crash.
    exists: bool,
    /// End of the written part, in bytes.
    written: usize,
    /// True if a sync since the last real one kept nothing.
    lied: bool,
}

#[derive(Clone, Debug)]
struct Unsynced {
    sector: usize,
    /// Durable contents.
    old: Box<[u8; SECTOR_BYTES]>,
    /// False if a sync has failed since the last write.
    is_dirty: bool,
}

/// Effects of a crash on the disk, in sectors.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct CrashReport {
    /// Unsynced sectors that survived.
    pub(crate) kept: u32,
    /// Unsynced sectors that were lost.
    pub(crate) lost: u32,
    /// Unsynced sectors that were written only in part.
    pub(crate) torn: u32,
}

impl SimDisk {
    /// Creates an empty disk.
    pub fn new() -> SimDisk {
        SimDisk::default()
    }

    pub(crate) fn faults_mut(&mut self) -> &mut Faults {
        &mut self.faults
    }

    /// True if syncs currently keep nothing.
    pub(crate) fn lies(&self) -> bool {
        self.faults.lie
    }

    /// Simulates a power loss: a random part of the unsynced data survives.
    pub(crate) fn crash(&mut self, rng: &mut Rng) -> CrashReport {
        let mut report = CrashReport::default();
        if std::mem::take(&mut self.faults.keep_unsynced) {
            return report;
        }
        for (id, segment) in self.removed.drain(..) {
            if rng.chance(1, 2) {
                self.segments.entry(id).or_insert(segment);
            }
        }
        let Faults { lose_unsynced, mut tear, .. } = self.faults;
        for (_, segment) in &mut self.segments {
            let all = lose_unsynced || segment.lied;
            segment.exists = segment.exists || (!all && rng.chance(1, 2));
            for Unsynced { sector, old, .. } in std::mem::take(&mut segment.unsynced) {
                let start = sector * SECTOR_BYTES;
                let end = (start + SECTOR_BYTES).min(segment.data.len());
                let keep = if tear {
                    report.torn += 1;
                    rng.below((end - start) as u64) as usize
                } else if !all && rng.chance(1, 2) {
                    report.kept += 1;
                    end - start
                } else {
                    report.lost += 1;
                    0
                };
                tear = false;
                segment.data[start + keep..end].copy_from_slice(&old[keep..end - start]);
            }
            segment.lied = false;
        }
        self.segments.retain(|_, segment| segment.exists);
        self.faults.lose_unsynced = false;
        self.faults.tear = false;
        report
    }

    /// Flips one bit in data older than the last synced write. Returns its segment and offset, or `None` if
    /// there is no such data.
    pub(crate) fn rot(&mut self, rng: &mut Rng) -> Option<(SegmentId, u64)> {
        let (last, offset) = self.last_synced?;
        let old = |(id, segment): (&SegmentId, &Segment)| match id.cmp(&last) {
            std::cmp::Ordering::Less => segment.written,
            std::cmp::Ordering::Equal => segment.written.min(offset),
            std::cmp::Ordering::Greater => 0,
        };
        let total: u64 = self.segments.iter().map(|pair| old(pair) as u64).sum();
        if total == 0 {
            return None;
        }
        let mut at = rng.below(total) as usize;
        for (id, segment) in &mut self.segments {
            if at < segment.written {
                segment.data[at] ^= 1 << rng.below(8);
                return Some((*id, at as u64));
            }
            at -= segment.written;
        }
        None
    }

    /// Copies the files as a program would read them, including unsynced writes.
    pub(crate) fn copy(&self) -> SimDisk {
        let mut copy =
            SimDisk { last_write: self.last_write, last_synced: self.last_write, ..SimDisk::default() };
        for (id, segment) in &self.segments {
            let data = segment.data.clone();
            let unsynced = Vec::new();
            let written = segment.written;
            copy.segments.insert(*id, Segment { data, unsynced, exists: true, written, lied: false });
        }
        copy
    }

    /// Replaces the files by a copy.
    pub(crate) fn restore(&mut self, copy: &SimDisk) {
        *self = SimDisk { faults: self.faults, ..copy.clone() };
    }

    /// Overwrites the end of the last written segment with zeros: up to a quarter of it, and mostly much
    /// less.
    pub(crate) fn cut(&mut self, rng: &mut Rng) {
        let Some((_, segment)) = self.segments.iter_mut().rfind(|(_, segment)| segment.written > 0) else {
            return;
        };
        let most = (segment.written as u64 / 4) >> rng.below(8);
        let from = segment.written - rng.between(1, most.max(1)) as usize;
        segment.data[from..segment.written].fill(0);
        segment.written = from;
    }

    /// Shortens the file of the last written segment, mostly by little of what was written. Or empties the
    /// file, or deletes it.
    pub(crate) fn truncate(&mut self, rng: &mut Rng) {
        let Some((&id, segment)) = self.segments.iter_mut().rfind(|(_, segment)| segment.written > 0) else {
            return;
        };
        let most = segment.written as u64 >> rng.below(8);
        let len = match rng.below(4) {
            0 => return drop(self.segments.remove(&id)),
            1 => 0,
            _ => segment.written - rng.between(1, most.max(1)) as usize,
        };
        segment.data.truncate(len);
        segment.unsynced.retain(|saved| saved.sector * SECTOR_BYTES < len);
        segment.written = len;
    }

    /// Deletes all files.
    pub(crate) fn wipe(&mut self) {
        self.segments.clear();
        self.removed.clear();
        (self.last_write, self.last_synced) = (None, None);
    }

    fn segment(&mut self, id: SegmentId) -> Result<&mut Segment, DiskFault> {
        self.segments.get_mut(&id).ok_or_else(|| DiskFault::Failed(format!("there is no segment {}", id.0)))
    }
}

impl Disk for SimDisk {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, DiskFault> {
        Ok(self.segments.iter().map(|(id, segment)| (*id, segment.data.len() as u64)).collect())
    }

    fn read(&mut self, segment: SegmentId, offset: u64, len: usize) -> Result<Bytes, DiskFault> {
        let Segment { data, written, .. } = self.segment(segment)?;
        let start = usize::try_from(offset).unwrap_or(usize::MAX).min(data.len());
        let end = start.saturating_add(len).min(data.len());
        match BLANK.get(..end - start) {
            Some(blank) if start >= *written => Ok(Bytes::from_static(blank)),
            _ => Ok(Bytes::copy_from_slice(&data[start..end])),
        }
    }

    fn create(&mut self, segment: SegmentId, bytes: u64) -> Result<(), DiskFault> {
        if self.faults.full {
            return Err(DiskFault::Full);
        }
        let new = Segment {
            data: vec![0; usize::try_from(bytes).map_err(|_| DiskFault::Full)?],
            unsynced: Vec::new(),
            exists: false,
            written: 0,
            lied: false,
        };
        self.removed.retain(|(id, _)| *id != segment);
        self.segments.insert(segment, new);
        Ok(())
    }

    fn write(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> Result<(), DiskFault> {
        let mut spare = std::mem::take(&mut self.spare);
        let found = self.segment(segment)?;
        let start = usize::try_from(offset).unwrap_or(usize::MAX);
        let end = start.saturating_add(bytes.len());
        if end > found.data.len() {
            return Err(DiskFault::Failed(format!(
                "a write of {} bytes at {offset} goes beyond the {} bytes of segment {}",
                bytes.len(),
                found.data.len(),
                segment.0
            )));
        }
        if !bytes.is_empty() {
            for sector in start / SECTOR_BYTES..=(end - 1) / SECTOR_BYTES {
                let at = sector * SECTOR_BYTES;
                let data = &found.data[at..(at + SECTOR_BYTES).min(found.data.len())];
                match found.unsynced.binary_search_by_key(&sector, |saved| saved.sector) {
                    Ok(place) => found.unsynced[place].is_dirty = true,
                    Err(place) => {
                        let mut old = spare.pop().unwrap_or_else(|| Box::new([0; SECTOR_BYTES]));
                        old[..data.len()].copy_from_slice(data);
                        found.unsynced.insert(place, Unsynced { sector, old, is_dirty: true });
                    }
                }
            }
            found.data[start..end].copy_from_slice(bytes);
            found.written = found.written.max(end);
            self.last_write = Some((segment, start));
        }
        self.spare = spare;
        Ok(())
    }

    fn sync(&mut self, segment: SegmentId) -> Result<(), DiskFault> {
        let Faults { lie, fail, .. } = self.faults;
        if fail {
            self.faults.fail = false;
            self.segment(segment)?.unsynced.iter_mut().for_each(|saved| saved.is_dirty = false);
            return Err(DiskFault::Failed(SYNC_ERROR.into()));
        }
        let mut spare = std::mem::take(&mut self.spare);
        let found = self.segment(segment)?;
        if lie {
            found.lied = true;
        } else {
            found.exists = true;
            found.lied = false;
            spare.extend(found.unsynced.extract_if(.., |saved| saved.is_dirty).map(|saved| saved.old));
            self.removed.clear();
            self.last_synced = self.last_write;
        }
        self.spare = spare;
        Ok(())
    }

    fn remove(&mut self, segment: SegmentId) -> Result<(), DiskFault> {
        if let Some(found) = self.segments.remove(&segment)
            && found.exists
        {
            self.removed.push((segment, found));
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const ONE: SegmentId = SegmentId(1);

    fn disk() -> SimDisk {
        let mut disk = SimDisk::new();
        disk.create(ONE, 8 * SECTOR_BYTES as u64).expect("room");
        disk.sync(ONE).expect("a sync");
        disk
    }

    fn content(disk: &mut SimDisk) -> Bytes {
        disk.read(ONE, 0, usize::MAX).expect("a segment")
    }

    #[test]
    fn synced_data_survives_every_crash() {
        for seed in 0..100 {
            let mut disk = disk();
            disk.write(ONE, 100, b"synced").expect("a write");
            disk.sync(ONE).expect("a sync");
            disk.write(ONE, 600, b"not synced").expect("a write");
            disk.crash(&mut Rng::new(seed));
            assert_eq!(&content(&mut disk)[100..106], b"synced");
        }
    }

    #[test]
    fn unsynced_sectors_survive_one_by_one_and_whole() {
        let mut seen = [0; 4];
        for seed in 0..200 {
            let mut disk = disk();
            disk.write(ONE, 0, &[7; 2 * SECTOR_BYTES]).expect("a write");
            disk.crash(&mut Rng::new(seed));
            let found = content(&mut disk);
            let survived = |sector: usize| {
                let sector = &found[sector * SECTOR_BYTES..][..SECTOR_BYTES];
                assert!(sector.iter().all(|b| *b == sector[0]), "a sector is torn");
                usize::from(sector[0] == 7)
            };
            seen[survived(0) * 2 + survived(1)] += 1;
        }
        assert!(seen.iter().all(|count| *count > 20), "{seen:?}");
    }

    #[test]
    fn a_torn_sector_is_new_and_then_old() {
        let torn = (0..50).any(|seed| {
            let mut disk = disk();
            disk.write(ONE, 0, &[7; SECTOR_BYTES]).expect("a write");
            disk.faults_mut().tear = true;
            assert_eq!(disk.crash(&mut Rng::new(seed)).torn, 1);
            let found = content(&mut disk);
            let new = found.iter().take_while(|b| **b == 7).count();
            assert!(found[new..].iter().all(|b| *b == 0));
            (1..SECTOR_BYTES).contains(&new)
        });
        assert!(torn);
    }

    #[test]
    fn a_lying_disk_loses_what_it_said_to_have_synced() {
        let mut disk = disk();
        disk.faults_mut().lie = true;
        disk.write(ONE, 0, b"lost").expect("a write");
        assert_eq!(disk.sync(ONE), Ok(()));
        disk.crash(&mut Rng::new(1));
        assert_eq!(&content(&mut disk)[..4], [0; 4]);
    }

    #[test]
    fn a_new_segment_may_be_missing_after_a_crash_and_an_old_one_may_be_back() {
        let mut missing = 0;
        let mut back = 0;
        for seed in 0..100 {
            let mut disk = disk();
            disk.create(SegmentId(2), 4096).expect("room");
            disk.remove(ONE).expect("a removal");
            disk.crash(&mut Rng::new(seed));
            let found = disk.segments().expect("a list");
            missing += i32::from(!found.iter().any(|(id, _)| *id == SegmentId(2)));
            back += i32::from(found.iter().any(|(id, _)| *id == ONE));
        }
        assert!((20..80).contains(&missing) && (20..80).contains(&back), "{missing} {back}");
    }

    #[test]
    fn a_full_disk_has_no_room_for_segments_but_for_what_is_inside_of_them() {
        let mut disk = disk();
        disk.faults_mut().full = true;
        assert_eq!(disk.create(SegmentId(2), 4096), Err(DiskFault::Full));
        assert_eq!(disk.write(ONE, 0, b"x"), Ok(()));
    }

    #[test]
    fn rot_flips_one_bit_of_what_was_written_a_while_ago() {
        let mut disk = disk();
        assert_eq!(disk.rot(&mut Rng::new(1)), None);
        for offset in [0, 100, 200] {
            disk.write(ONE, offset, &[0; 100]).expect("a write");
            if offset < 200 {
                disk.sync(ONE).expect("a sync");
            }
        }
        assert!((0..100).all(|seed| disk.clone().rot(&mut Rng::new(seed)).is_some_and(|(_, at)| at < 100)));
        disk.rot(&mut Rng::new(1));
        let flipped: u32 = content(&mut disk).iter().map(|byte| byte.count_ones()).sum();
        assert_eq!(flipped, 1);
    }
}
