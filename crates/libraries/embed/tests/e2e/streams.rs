//! Snapshots that are much larger than the memory of their replicas.

use crate::common::{Cluster, execute, until};
use serde::de::{SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};
use std::fmt;
use synod_embed::{Digest, EncodingError, Index, StateMachine};

const BLOCK_BYTES: u64 = 64 << 10;

/// A state machine whose snapshot is a generated stream. It verifies every byte that it restores.
#[derive(Clone, Default)]
struct Generated {
    blocks: u64,
}

fn block(number: u64) -> String {
    format!("{number:08}").repeat(BLOCK_BYTES as usize / 8)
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

    fn digest(&self) -> Result<Digest, EncodingError> {
        Digest::of(&self.blocks)
    }
}

impl Serialize for Generated {
    fn serialize<S: Serializer>(&self, out: S) -> Result<S::Ok, S::Error> {
        out.collect_seq((0..self.blocks).map(block))
    }
}

impl<'de> Deserialize<'de> for Generated {
    fn deserialize<D: Deserializer<'de>>(input: D) -> Result<Generated, D::Error> {
        input.deserialize_seq(Generated::default())
    }
}

impl<'de> Visitor<'de> for Generated {
    type Value = Generated;

    fn expecting(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("blocks")
    }

    fn visit_seq<A: SeqAccess<'de>>(mut self, mut input: A) -> Result<Generated, A::Error> {
        while let Some(found) = input.next_element::<String>()? {
            assert!(found == block(self.blocks), "block {} differs", self.blocks);
            self.blocks += 1;
        }
        Ok(self)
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
