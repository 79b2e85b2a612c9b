//! Costs of consensus alone: three members in the memory of one thread, without disk, sockets and encoding.
//!
//! ```text
//! cd benches/core && cargo run --release
//! ```
//!
//! Two optional arguments choose a part of the candidates' names and a batch size, such as `Raft 16`.
//!
//! A *round* gives the leader a batch of 64-byte commands, and runs until the leader has delivered all of
//! them as committed. That takes one round trip to a majority. The measured cost is that of all three
//! members. A log entry is durable as soon as it is handed out. Each member keeps its whole log in memory,
//! once: the peers in the storage that they are given, Synod in its process. Messages are moved, not copied.
//! So members may share memory: all candidates the bytes of commands, and Synod also its lists of entries.
//! At the end of a run, every member must have delivered every command, and that time counts too.
//!
//! The clock is the processor time of the single thread, so other load on the machine does not count. The
//! tasks of `openraft` run on this thread too. The runs of the candidates are interleaved. The output is the
//! median of [`RUNS`], and the number of memory allocations per command, which depends on neither the machine
//! nor its load.

mod candidates;

use candidates::{omni, openraft, synod, tikv};
use rustix::time::{ClockId, clock_gettime};
use std::alloc::{GlobalAlloc, Layout, System};
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

/// Runs of each candidate with each batch size.
const RUNS: usize = 5;
/// Commands in one round.
const BATCHES: [usize; 4] = [1, 16, 128, 1024];
/// Bytes of one command.
const COMMAND_BYTES: usize = 64;
/// Number of commands in a run: for batches of one command, and for larger ones.
const COMMANDS: [usize; 2] = [20_000, 200_000];

/// The system's allocator with a counter of allocations.
struct Counting;

static ALLOCATIONS: AtomicU64 = AtomicU64::new(0);

/// There is only one thread. An atomic addition would slow down the candidates that allocate often.
fn count_allocation() {
    ALLOCATIONS.store(ALLOCATIONS.load(Ordering::Relaxed) + 1, Ordering::Relaxed);
}

// SAFETY: all calls are passed on to the system's allocator.
unsafe impl GlobalAlloc for Counting {
    unsafe fn alloc(&self, layout: Layout) -> *mut u8 {
        count_allocation();
        unsafe { System.alloc(layout) }
    }

    unsafe fn dealloc(&self, pointer: *mut u8, layout: Layout) {
        unsafe { System.dealloc(pointer, layout) }
    }

    unsafe fn realloc(&self, pointer: *mut u8, layout: Layout, size: usize) -> *mut u8 {
        count_allocation();
        unsafe { System.realloc(pointer, layout, size) }
    }
}

#[global_allocator]
static ALLOCATOR: Counting = Counting;

/// Three members with an established leader.
trait Cluster {
    /// Gives the leader a batch of commands, and runs until it has delivered them.
    fn round(&mut self, batch: usize);

    /// Runs until every member has delivered this number of commands.
    fn settle(&mut self, commands: usize);
}

/// Result of one run.
#[derive(Clone, Copy)]
struct Figures {
    time: Duration,
    allocations: u64,
    commands: usize,
}

impl Figures {
    fn commands_per_second(&self) -> f64 {
        self.commands as f64 / self.time.as_secs_f64()
    }

    fn allocations_per_command(&self) -> f64 {
        self.allocations as f64 / self.commands as f64
    }
}

fn run(mut cluster: Box<dyn Cluster>, batch: usize) -> Figures {
    // Run some rounds first, so that buffers have their final size when the measurement starts.
    const WARMING: usize = 50;
    (0..WARMING).for_each(|_| cluster.round(batch));
    let rounds = COMMANDS[usize::from(batch > 1)] / batch;
    let (begun, before) = (processor_time(), ALLOCATIONS.load(Ordering::Relaxed));
    (0..rounds).for_each(|_| cluster.round(batch));
    cluster.settle((WARMING + rounds) * batch);
    let (time, allocations) = (processor_time() - begun, ALLOCATIONS.load(Ordering::Relaxed) - before);
    Figures { time, allocations, commands: rounds * batch }
}

/// Returns the processor time that this thread has used.
fn processor_time() -> Duration {
    let time = clock_gettime(ClockId::ThreadCPUTime);
    Duration::new(time.tv_sec.unsigned_abs(), time.tv_nsec as u32)
}

type Make = fn(usize) -> Box<dyn Cluster>;

fn main() {
    let candidates: [(&str, Make); 7] = [
        ("Synod, Raft", synod::raft),
        ("Synod, Multi-Paxos", synod::multi_paxos),
        ("Synod, Zab", synod::zab),
        ("Synod, Viewstamped Replication", synod::viewstamped),
        ("raft 0.7 (TiKV)", tikv::cluster),
        ("openraft 0.9", openraft::cluster),
        ("omnipaxos 0.2", omni::cluster),
    ];
    let chosen = std::env::args().nth(1);
    let chosen_batch = std::env::args().nth(2);
    println!("| candidate | batch | commands/s | allocations/command |\n|---|---:|---:|---:|");
    for batch in BATCHES {
        if chosen_batch.as_ref().is_some_and(|chosen| *chosen != batch.to_string()) {
            continue;
        }
        let mut figures = vec![Vec::new(); candidates.len()];
        for _ in 0..RUNS {
            for ((name, make), figures) in candidates.iter().zip(&mut figures) {
                if chosen.as_ref().is_none_or(|chosen| name.contains(chosen.as_str())) {
                    figures.push(run(make(batch), batch));
                }
            }
        }
        for ((name, _), mut figures) in candidates.iter().zip(figures) {
            if figures.is_empty() {
                continue;
            }
            figures.sort_by_key(|figures| figures.time);
            let median = figures[figures.len() / 2];
            println!(
                "| {name} | {batch} | {:.0} | {:.2} |",
                median.commands_per_second(),
                median.allocations_per_command()
            );
        }
    }
}
