//! Disk of a member that counts what is written to it. The log is not kept, because a member that does not
//! restart never reads the last 64 MiB of it.

use bytes::Bytes;
use std::cell::Cell;
use std::rc::Rc;
use synod_replica::{Disk, DiskFault, SegmentId};

/// Counts of all members.
#[derive(Debug, Default)]
pub(crate) struct Counters {
    pub(crate) messages: Cell<u64>,
    pub(crate) message_bytes: Cell<u64>,
    log_syncs: Cell<u64>,
    log_bytes: Cell<u64>,
    pub(crate) state_bytes: Rc<Cell<u64>>,
}

impl Counters {
    /// Returns the counts in the order of the fields.
    pub(crate) fn all(&self) -> [u64; 5] {
        let Counters { messages, message_bytes, log_syncs, log_bytes, state_bytes } = self;
        [messages.get(), message_bytes.get(), log_syncs.get(), log_bytes.get(), state_bytes.get()]
    }
}

fn add(counter: &Cell<u64>, more: usize) {
    counter.set(counter.get() + more as u64);
}

pub(crate) struct CountingDisk(pub(crate) Rc<Counters>);

impl Disk for CountingDisk {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, DiskFault> {
        Ok(Vec::new())
    }

    fn read(&mut self, _: SegmentId, _: u64, _: usize) -> Result<Bytes, DiskFault> {
        Err(DiskFault::Failed("nothing is kept".into()))
    }

    fn create(&mut self, _: SegmentId, _: u64) -> Result<(), DiskFault> {
        Ok(())
    }

    fn write(&mut self, _: SegmentId, _: u64, bytes: &[u8]) -> Result<(), DiskFault> {
        add(&self.0.log_bytes, bytes.len());
        Ok(())
    }

    fn sync(&mut self, _: SegmentId) -> Result<(), DiskFault> {
        add(&self.0.log_syncs, 1);
        Ok(())
    }

    fn remove(&mut self, _: SegmentId) -> Result<(), DiskFault> {
        Ok(())
    }
}
