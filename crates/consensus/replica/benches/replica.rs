//! Costs of a replica and its protocol alone: three members of Raft in one thread. Messages are passed in
//! memory, and the disk and the state machine discard everything.
//!
//! `cargo bench -p synod-replica --bench replica`. On Linux, times are processor times, so other load on the
//! machine has little effect.

mod cluster;

use bytes::Bytes;
use cluster::Cluster;
use std::convert::Infallible;
use std::time::{Duration, Instant};
use synod_protocols::log::{Index, Ticket};
use synod_replica::*;

/// A state machine that stores nothing.
struct Machine;

impl StateMachine for Machine {
    type Query = ();
    type Answer = ();
    type Response = ();
    type Error = Infallible;
    type View = ();

    fn apply(&mut self, _: Index, _: WallTime, _: Bytes) -> Result<(), Infallible> {
        Ok(())
    }
    fn query(&mut self, (): ()) -> Result<(), Infallible> {
        Ok(())
    }
    fn metadata(&self) -> Result<Option<Stored>, Infallible> {
        Ok(None)
    }
    fn commit(&mut self, _: Stored) -> Result<(), Infallible> {
        Ok(())
    }
    fn persist(&mut self, _: Ticket) -> Result<(), Infallible> {
        Ok(())
    }
    fn view(&mut self) -> Result<(), Infallible> {
        Ok(())
    }
    fn read(&self, (): &(), _: &Bytes, _: usize) -> Result<Part, Infallible> {
        Ok(Part { bytes: Bytes::new(), next: None })
    }
    fn stage(&mut self, _: bool, _: Bytes) -> Result<Result<(), InvalidPart>, Infallible> {
        Ok(Ok(()))
    }
    fn unstage(&mut self) {}
    fn install(&mut self, _: Stored) -> Result<(), Infallible> {
        Ok(())
    }
}

/// A disk that stores nothing.
struct NoDisk;

impl Disk for NoDisk {
    fn segments(&mut self) -> Result<Vec<(SegmentId, u64)>, DiskFault> {
        Ok(Vec::new())
    }
    fn read(&mut self, _: SegmentId, _: u64, _: usize) -> Result<Bytes, DiskFault> {
        Ok(Bytes::new())
    }
    fn create(&mut self, _: SegmentId, _: u64) -> Result<(), DiskFault> {
        Ok(())
    }
    fn write(&mut self, _: SegmentId, _: u64, _: &[u8]) -> Result<(), DiskFault> {
        Ok(())
    }
    fn sync(&mut self, _: SegmentId) -> Result<(), DiskFault> {
        Ok(())
    }
    fn remove(&mut self, _: SegmentId) -> Result<(), DiskFault> {
        Ok(())
    }
}

/// Processor time of this thread on Linux, and elapsed time on other systems.
struct Clock(Option<Duration>, Instant);

impl Clock {
    fn start() -> Clock {
        Clock(Clock::processor(), Instant::now())
    }

    fn processor() -> Option<Duration> {
        let line = std::fs::read_to_string("/proc/thread-self/schedstat").ok()?;
        line.split(' ').next()?.parse().ok().map(Duration::from_nanos)
    }

    fn elapsed(&self) -> Duration {
        self.0.zip(Clock::processor()).map_or_else(|| self.1.elapsed(), |(start, end)| end - start)
    }
}

fn main() {
    for outstanding in [1, 64, 1024] {
        for through in ["leader", "follower"] {
            let raft = LogProtocol::named("raft").expect("it is known");
            let mut cluster = Cluster::new(raft, || (NoDisk, Machine), |_| {});
            let leader = cluster.leader();
            let asked = if through == "leader" { leader } else { (leader + 1) % 3 };
            let puts = 300_000u64;
            let mut done = 0;
            let before = cluster.steps();
            let clock = Clock::start();
            while done < puts {
                cluster.serve(asked, (0..outstanding).map(|_| Bytes::from_static(&[7; 270])));
                done += outstanding;
            }
            let time = clock.elapsed();
            let steps = cluster.steps() - before;
            println!(
                "{outstanding:5} outstanding through the {through:8}: {:6.2} µs a put for the three members, \
                 {:5.2} M steps/s, {:.2} steps a put",
                time.as_secs_f64() * 1e6 / done as f64,
                steps as f64 / time.as_secs_f64() / 1e6,
                steps as f64 / done as f64,
            );
        }
    }
}
