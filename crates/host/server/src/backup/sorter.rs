//! External sort: sorts more pairs than fit into memory, with a temporary file.

use super::scratch::{ScratchFile, Section};
use bytes::BufMut;
use std::cmp::Reverse;
use std::collections::BinaryHeap;
use std::fs::File;
use std::io::{self, Read, Write};
use std::mem;

/// Size of the pairs that are sorted in memory, in bytes.
const RUN_BYTES: usize = 32 << 20;
/// Memory for a pair in addition to its key and value, in bytes.
const PAIR_BYTES: usize = 64;

type Pair = (Vec<u8>, Vec<u8>);

/// Collects pairs in any order, and returns them in the order of their keys.
pub(super) struct Sorter {
    /// Sorted runs, one after the other.
    file: ScratchFile,
    /// End of each run in the file, in bytes.
    ends: Vec<u64>,
    /// Pairs of the next run.
    pairs: Vec<Pair>,
    /// Memory for these pairs, in bytes.
    bytes: usize,
    run_bytes: usize,
}

impl Sorter {
    /// Begins with an empty file.
    pub(super) fn new(file: File) -> Sorter {
        let file = ScratchFile::new(file);
        Sorter { file, ends: Vec::new(), pairs: Vec::new(), bytes: 0, run_bytes: RUN_BYTES }
    }

    pub(super) fn push(&mut self, key: Vec<u8>, value: Vec<u8>) -> io::Result<()> {
        self.bytes += PAIR_BYTES + key.len() + value.len();
        self.pairs.push((key, value));
        if self.bytes >= self.run_bytes { self.finish_run() } else { Ok(()) }
    }

    fn finish_run(&mut self) -> io::Result<()> {
        self.pairs.sort_unstable();
        self.bytes = 0;
        let mut end = self.ends.last().copied().unwrap_or(0);
        for (key, value) in mem::take(&mut self.pairs) {
            let mut lengths = Vec::with_capacity(8);
            for part in [&key, &value] {
                lengths.put_u32_le(u32::try_from(part.len()).map_err(io::Error::other)?);
            }
            for part in [&lengths, &key, &value] {
                self.file.write_all(part)?;
                end += part.len() as u64;
            }
        }
        self.file.flush()?;
        self.ends.push(end);
        Ok(())
    }

    /// Returns the pairs in order.
    pub(super) fn merge(&mut self) -> io::Result<Merge<'_>> {
        self.finish_run()?;
        let mut merge = Merge { runs: Vec::new(), heads: BinaryHeap::new() };
        let mut at = 0;
        for (run, end) in self.ends.iter().copied().enumerate() {
            merge.runs.push(self.file.section(at..end));
            merge.advance(run)?;
            at = end;
        }
        Ok(merge)
    }
}

/// The pairs of a [`Sorter`], in order.
pub(super) struct Merge<'a> {
    runs: Vec<Section<'a>>,
    /// The next pair of each run that has not ended, with the index of the run.
    heads: BinaryHeap<Reverse<(Pair, usize)>>,
}

impl Merge<'_> {
    pub(super) fn next_pair(&mut self) -> io::Result<Option<Pair>> {
        let Some(Reverse((pair, run))) = self.heads.pop() else { return Ok(None) };
        self.advance(run)?;
        Ok(Some(pair))
    }

    /// Reads the next pair of a run.
    fn advance(&mut self, run: usize) -> io::Result<()> {
        let input = &mut self.runs[run];
        if input.has_ended() {
            return Ok(());
        }
        let mut lengths = [[0; 4]; 2];
        for length in &mut lengths {
            input.read_exact(length)?;
        }
        let [mut key, mut value] = lengths.map(|length| vec![0_u8; u32::from_le_bytes(length) as usize]);
        input.read_exact(&mut key)?;
        input.read_exact(&mut value)?;
        self.heads.push(Reverse(((key, value), run)));
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pairs_of_many_runs_are_in_order() {
        for count in [0, 1, 5_000_u32] {
            let mut sorter = Sorter::new(tempfile::tempfile().expect("a file"));
            sorter.run_bytes = 10_000;
            let pair = |i: u32| (i.to_be_bytes().to_vec(), vec![i as u8; i as usize % 40]);
            for i in 0..count {
                // Coprime to the count, so that each number appears once.
                let (key, value) = pair(i * 1_237 % count);
                sorter.push(key, value).expect("written");
            }
            assert_eq!(sorter.ends.len() > 20, count == 5_000);
            let mut merge = sorter.merge().expect("merged");
            for i in 0..count {
                assert_eq!(merge.next_pair().expect("readable"), Some(pair(i)));
            }
            assert_eq!(merge.next_pair().expect("readable"), None);
        }
    }
}
