//! A disk in memory that can lose unsynced data, completely or by sector.

use bytes::Bytes;
use litemap::LiteMap;
use synod_replica::frame::SEGMENT_HEADER_BYTES;
use synod_replica::{Disk, DiskFault, SegmentId};

pub(crate) const SECTOR: usize = 512;

#[derive(Clone, Debug, Default)]
struct File {
    /// True if its creation is durable.
    created: bool,
    bytes: Vec<u8>,
    /// Previous contents of each sector written since the last sync, oldest first.
    older: LiteMap<usize, Vec<Vec<u8>>>,
    /// Sectors that the next sync writes. As on Linux, a failed sync leaves none.
    dirty: Vec<usize>,
}

#[derive(Clone, Debug, Default)]
pub(crate) struct MemoryDisk {
    files: LiteMap<SegmentId, File>,
    /// Files removed since the last sync.
    removed: LiteMap<SegmentId, File>,
    /// Content of a removed segment without its header, which the next segment of its size begins with.
    recycled: Vec<u8>,
    /// True if new segments fail with a full disk.
    pub(crate) full: bool,
    /// Number of further syncs that succeed; `None` if all do.
    pub(crate) good_syncs: Option<u64>,
    pub(crate) syncs: u64,
    pub(crate) bytes_read: usize,
}

impl MemoryDisk {
    /// Returns a disk as a crash can leave it. `choose(n)` returns a number below `n`. It decides whether a
    /// new file exists, whether a removed file is back, and which content each unsynced sector has.
    pub(crate) fn crash(&self, mut choose: impl FnMut(usize) -> usize) -> MemoryDisk {
        let mut disk = MemoryDisk::default();
        for (segment, file) in &self.removed {
            if choose(2) == 1 {
                disk.files.insert(*segment, file.clone());
            }
        }
        for (segment, file) in &self.files {
            if !file.created && choose(2) == 0 {
                continue;
            }
            let mut bytes = file.bytes.clone();
            for (sector, older) in &file.older {
                if let Some(old) = older.get(choose(older.len() + 1)) {
                    bytes[sector * SECTOR..][..old.len()].copy_from_slice(old);
                }
            }
            disk.files.insert(*segment, File { created: true, bytes, ..File::default() });
        }
        disk
    }

    /// Returns the disks after every possible crash.
    pub(crate) fn crashes(&self) -> Vec<MemoryDisk> {
        let mut images = Vec::new();
        let mut choices: Vec<(usize, usize)> = Vec::new();
        loop {
            let mut at = 0;
            images.push(self.crash(|n| {
                if at == choices.len() {
                    choices.push((0, n));
                }
                at += 1;
                choices[at - 1].0
            }));
            choices.truncate(at);
            while choices.last().is_some_and(|(choice, n)| choice + 1 == *n) {
                choices.pop();
            }
            match choices.last_mut() {
                Some((choice, _)) => *choice += 1,
                None => return images,
            }
        }
    }

    /// Drops the sector at `offset` from the page cache, unless it is dirty. Reads then go to the disk.
    pub(crate) fn evict(&mut self, segment: SegmentId, offset: usize) {
        let file = self.files.get_mut(&segment).expect("the segment exists");
        let sector = offset / SECTOR;
        if !file.dirty.contains(&sector)
            && let Some(older) = file.older.remove(&sector)
        {
            file.bytes[sector * SECTOR..][..older[0].len()].copy_from_slice(&older[0]);
        }
    }

    pub(crate) fn flip(&mut self, segment: SegmentId, bit: usize) {
        let file = self.files.get_mut(&segment).expect("the segment exists");
        file.bytes[bit / 8] ^= 1 << (bit % 8);
    }

    pub(crate) fn bytes(&self, segment: SegmentId) -> &[u8] {
        &self.files[&segment].bytes
    }

    pub(crate) fn ids(&self) -> Vec<u64> {
        self.files.keys().map(|segment| segment.0).collect()
    }

    pub(crate) fn truncate(&mut self, segment: SegmentId, len: usize) {
        let file = self.files.get_mut(&segment).expect("the segment exists");
        *file = File { created: true, bytes: file.bytes[..len].to_vec(), ..File::default() };
    }

    pub(crate) fn swap(&mut self, one: SegmentId, other: SegmentId) {
        let replaced = self.files.insert(other, self.files[&one].clone());
        self.files.insert(one, replaced.expect("the segment exists"));
    }

    pub(crate) fn lose(&mut self, segment: SegmentId) {
        self.files.remove(&segment);
    }
}

impl Disk for MemoryDisk {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, DiskFault> {
        Ok(self.files.iter().map(|(segment, file)| (*segment, file.bytes.len() as u64)).collect())
    }

    fn read(&mut self, segment: SegmentId, offset: u64, len: usize) -> Result<Bytes, DiskFault> {
        let file = self.files.get(&segment).ok_or_else(|| DiskFault::Failed("no such segment".into()))?;
        let start = file.bytes.len().min(offset as usize);
        let end = file.bytes.len().min(start + len);
        self.bytes_read += end - start;
        Ok(Bytes::copy_from_slice(&file.bytes[start..end]))
    }

    fn create(&mut self, segment: SegmentId, bytes: u64) -> Result<(), DiskFault> {
        if self.full {
            return Err(DiskFault::Full);
        }
        let recycled = std::mem::take(&mut self.recycled);
        let bytes = if recycled.len() as u64 == bytes { recycled } else { vec![0; bytes as usize] };
        let file = File { bytes, ..File::default() };
        self.files.insert(segment, file);
        Ok(())
    }

    fn write(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> Result<(), DiskFault> {
        let file = self.files.get_mut(&segment).ok_or_else(|| DiskFault::Failed("no such segment".into()))?;
        let offset = offset as usize;
        assert!(offset + bytes.len() <= file.bytes.len(), "a write goes beyond its segment");
        for sector in offset / SECTOR..(offset + bytes.len()).div_ceil(SECTOR) {
            let end = file.bytes.len().min((sector + 1) * SECTOR);
            file.older.entry(sector).or_default().push(file.bytes[sector * SECTOR..end].to_vec());
            file.dirty.push(sector);
        }
        file.bytes[offset..offset + bytes.len()].copy_from_slice(bytes);
        Ok(())
    }

    /// Fills the last sector with zeros, as the server fills a block.
    fn append(&mut self, segment: SegmentId, offset: u64, bytes: &[u8]) -> Result<(), DiskFault> {
        self.write(segment, offset, bytes)?;
        let end = offset as usize + bytes.len();
        let file = self.files.get_mut(&segment).expect("it was written");
        file.bytes.iter_mut().take(end.next_multiple_of(SECTOR)).skip(end).for_each(|byte| *byte = 0);
        Ok(())
    }

    fn sync(&mut self, segment: SegmentId) -> Result<(), DiskFault> {
        let file = self.files.get_mut(&segment).ok_or_else(|| DiskFault::Failed("no such segment".into()))?;
        let dirty = std::mem::take(&mut file.dirty);
        if let Some(left) = &mut self.good_syncs {
            *left = left.checked_sub(1).ok_or_else(|| DiskFault::Failed("input/output error".into()))?;
        }
        self.syncs += 1;
        self.removed.clear();
        file.created = true;
        for sector in &dirty {
            file.older.remove(sector);
        }
        Ok(())
    }

    fn remove(&mut self, segment: SegmentId) -> Result<(), DiskFault> {
        if let Some(file) = self.files.remove(&segment) {
            self.recycled = file.bytes.clone();
            self.recycled[..SEGMENT_HEADER_BYTES.min(file.bytes.len())].fill(0);
            self.removed.insert(segment, file);
        }
        Ok(())
    }
}
