//! Snapshots that are much larger than the memory of their replicas.

use crate::common::{Cluster, execute, until};
use std::io::{self, Read, Write};
use synod_embed::{Index, StateMachine};

const BLOCK_BYTES: u64 = 64 << 10;

/// A state machine whose snapshot is a generated stream. It verifies every byte that it restores.
#[derive(Default)]
struct Generated {
    blocks: u64,
}

fn block(number: u64) -> Vec<u8> {
    number.to_le_bytes().repeat(BLOCK_BYTES as usize / 8)
}

impl StateMachine for Generated {
    /// The number of blocks, and padding that fills the log.
    type Command = (u64, String);
    type Response = ();
    type Query = ();
    type Answer = u64;

    fn apply(&mut self, _index: Index, (blocks, _): (u64, String)) {
        self.blocks = blocks;
    }

    fn query(&self, (): &()) -> u64 {
        self.blocks
    }

    fn snapshot(&self, out: &mut dyn Write) -> io::Result<()> {
        out.write_all(&self.blocks.to_le_bytes())?;
        (0..self.blocks).try_for_each(|number| out.write_all(&block(number)))
    }

    fn restore(&mut self, input: &mut dyn Read) -> io::Result<()> {
        let mut blocks = [0; 8];
        let mut found = block(0);
        input.read_exact(&mut blocks)?;
        self.blocks = u64::from_le_bytes(blocks);
        for number in 0..self.blocks {
            input.read_exact(&mut found)?;
            assert!(found == block(number), "block {number} differs");
        }
        assert_eq!(input.read(&mut found)?, 0, "the input ends with the state");
        Ok(())
    }
}

/// Writes a snapshot of this size, sends it to a replica that was down, and restores it after a restart.
fn replicate(bytes: u64) {
    let mut cluster = Cluster::<Generated>::with(3, |_| {});
    let blocks = bytes / BLOCK_BYTES;
    cluster.leader();
    cluster.down(2);
    until("the logs are truncated", || {
        execute(&cluster.handle(0), &(blocks, "x".repeat(100_000)));
        cluster.has_truncated_logs().then_some(())
    });
    for _ in 0..2 {
        cluster.up(2);
        assert_eq!(until("it has the state", || cluster.handle(2).read(()).wait().ok()), blocks);
        assert!(cluster.handle(2).metrics().wait().expect("it runs").snapshot_bytes > bytes);
        cluster.down(2);
    }
    assert_eq!(cluster.log().matches("fetched the state from").count(), 1, "{}", cluster.log());
}

#[test]
fn a_snapshot_of_many_parts_is_stored_sent_and_restored() {
    replicate(32 << 20);
}

#[cfg(target_os = "linux")]
#[test]
#[ignore = "needs 5 GB of disk space, and its own process for measuring memory"]
fn a_snapshot_above_one_gibibyte_is_never_in_memory() {
    replicate(1100 << 20);
    let status = std::fs::read_to_string("/proc/self/status").expect("readable");
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")?.strip_suffix("kB"));
    let peak_mebibytes = peak.expect("a peak").trim().parse::<u64>().expect("a number") >> 10;
    println!("three replicas used at most {peak_mebibytes} MiB of memory");
    assert!(peak_mebibytes < 200);
}
