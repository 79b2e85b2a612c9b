//! The time that members spend on their work, and the background jobs of their state engines.
//!
//! Work is counted where it occurs, and charged at the rates of a small server. A member with a backlog of
//! work is *busy*: its inputs wait, and so do the outputs of the step that has made it busy. Like the server,
//! it tells its peers if it is busy with a committed entry.

use super::node::Node;
use super::{Cluster, situations};
use crate::engine::NEVER;
use crate::engine::queue::Due;
use crate::host::map::SimMap;
use crate::report::event::Event;
use crate::script::dice::{Purpose, dice, draw, pick};
use crate::script::{Api, Script};
use std::time::Duration;
use synod_engine::simulated::SimFaults;
use synod_engine::{Scale, Scheduler, StateOptions, WorkDone};
use synod_protocols::Time;
use synod_replica::long_steps::LongSteps;
use synod_replica::{Input, Notice, PeerSend};
use synod_service::member;

/// Time to visit a pair, in nanoseconds.
const PAIR_NANOS: u64 = 300;
/// Time to read, store or encode a byte, in nanoseconds.
const BYTE_NANOS: u64 = 1;
/// Backlog from which a member is busy, in nanoseconds. Less is within the noise of its network.
const BUSY_NANOS_MIN: u64 = 250_000;
/// The engine's clock runs this many times as fast as virtual time, because scripts have short timeouts.
const ENGINE_SPEED: u32 = 10;

/// The event loop of a running member.
pub(super) struct Processor {
    /// Virtual time at which its work so far ends.
    works_until: u64,
    /// The same, including waits for the disk.
    busy_until: u64,
    /// Set while it is busy.
    pub(super) held: Option<Held>,
    long_steps: LongSteps,
    /// Virtual time of the next [`Due::Work`].
    pub(super) due_at: u64,
}

/// The outputs of the step that keeps a member busy.
#[derive(Default)]
pub(super) struct Held {
    pub(super) sends: Vec<PeerSend>,
    pub(super) outbox: Option<member::Outbox>,
    is_applying: bool,
    /// Virtual time of the watchdog's next check.
    check_at: u64,
}

impl Processor {
    pub(super) fn new(script: &Script) -> Processor {
        let long_steps = LongSteps::new(Duration::from_nanos(script.election.0));
        Processor { works_until: 0, busy_until: 0, held: None, long_steps, due_at: NEVER }
    }

    /// Charges for encoding some bytes.
    pub(super) fn encode(&mut self, now: u64, bytes: u64) {
        self.charge(now, bytes * BYTE_NANOS);
    }

    /// Returns the time for which its current step will still wait for the disk, in nanoseconds.
    pub(super) fn remaining_wait(&self, now: u64) -> u64 {
        self.busy_until.saturating_sub(self.works_until.max(now))
    }

    fn charge(&mut self, now: u64, nanos: u64) {
        self.works_until = self.works_until.max(now) + nanos;
        self.busy_until = self.busy_until.max(now) + nanos;
    }
}

/// Returns the time for the work of a map, in nanoseconds.
pub(super) fn nanos(WorkDone { pairs, read_bytes, committed_bytes }: WorkDone) -> u64 {
    pairs * PAIR_NANOS + (read_bytes + committed_bytes) * BYTE_NANOS
}

/// Returns the time on the clock of an engine.
pub(super) fn engine_time(now: u64) -> Duration {
    Duration::from_nanos(now) * ENGINE_SPEED
}

fn virtual_time(engine_time: Duration) -> u64 {
    u64::try_from(engine_time.as_nanos().div_ceil(ENGINE_SPEED.into())).unwrap_or(NEVER)
}

/// Creates the state of a machine. Its sizes are so small that short runs flush and merge.
pub(super) fn new_map(script: &Script, index: u8) -> SimMap {
    let rng = &mut dice(script.seed, Purpose::Engine, index.into(), 0, 0);
    let defaults = StateOptions::default();
    let options = StateOptions {
        cache_bytes: pick(rng, &[2 << 10, 32 << 10, 256 << 10]),
        buffer_bytes: script.limits.buffer_bytes.into(),
        scrub_interval: script.verify.map_or(defaults.scrub_interval, |interval| engine_time(interval.0)),
        scale: Scale { halvings: pick(rng, &[11, 12, 13, 14]) },
        ..defaults
    };
    if script.apis.contains(&Api::DeletedKeys) || script.is_for_adversary() {
        return SimMap::with_options(defaults, rng.clone());
    }

    let map = SimMap::with_options(options, rng.clone());
    if is_aged(script) {
        map.age(rng.below(500), rng).expect("the disk has no fault yet");
    }
    map
}

/// True if the members start from states with many deleted keys and old versions.
pub(super) fn is_aged(script: &Script) -> bool {
    let has_workload = script.mvcc > 0 || !script.apis.is_empty();
    has_workload && dice(script.seed, Purpose::Engine, 0, 1, 0).chance(1, 4)
}

impl Node {
    pub(super) fn is_busy(&self) -> bool {
        self.processor.held.is_some()
    }

    /// Passes the faults of the disk on to the files of the state.
    pub(super) fn share_disk_faults(&mut self) {
        let faults = self.host.disk.faults_mut();
        let files = self.map.files();
        files.set_faults(SimFaults { is_full: faults.full, lies: faults.lie, ..files.faults() });
    }
}

impl Cluster<'_> {
    /// Lets a member use its engine. Returns the argument for [`Cluster::end_work`].
    pub(super) fn begin_work(&mut self, index: u8) -> u64 {
        let node = self.node(index);
        node.map.set_observed(false);
        node.map.scheduler().expect("it runs").skip_to(engine_time(self.run.now));
        nanos(node.map.work_done())
    }

    /// Charges a member for its work since [`Cluster::begin_work`], which may make it busy.
    pub(super) fn end_work(&mut self, index: u8, before: u64) {
        let now = self.run.now;
        let node = &mut self.nodes[usize::from(index)];
        node.map.set_observed(true);
        let processor = &mut node.processor;
        // The engine's clock is ahead if the member has waited for a job.
        processor.busy_until =
            processor.busy_until.max(virtual_time(node.map.scheduler().expect("it runs").now()));
        processor.charge(now, nanos(node.map.work_done()) - before);

        if processor.busy_until >= now + BUSY_NANOS_MIN && processor.held.is_none() {
            let leader = node.host.replica.as_ref().and_then(|replica| replica.log_status().leader);
            processor.long_steps.begin_turn(Time(now), leader);
            let is_applying = self.outbox.notices.iter().any(|notice| matches!(notice, Notice::Committed(_)));
            let check_at = now + processor.long_steps.interval().as_nanos() as u64;
            processor.held = Some(Held { is_applying, check_at, ..Held::default() });
            self.run.reach(situations::MEMBER_BUSY);
        }
        self.check_engine(index);
        self.set_work_timer(index);
    }

    /// Tells an engine how long its steps take, after a start or a fault of the disk.
    pub(super) fn set_engine_speed(&mut self, index: u8) {
        let node = self.node(index);
        let sync =
            draw(self.run.script.disk, &mut dice(self.run.script.seed, Purpose::Engine, index.into(), 2, 0));
        if let Some(scheduler) = node.map.scheduler() {
            scheduler
                .set_speed(engine_time(2 * (sync + node.sync_delay)), engine_time(node.state.stalled_until));
        }
    }

    pub(super) fn set_work_timer(&mut self, index: u8) {
        let node = &mut self.nodes[usize::from(index)];
        let job = node.map.scheduler().and_then(|scheduler| scheduler.deadline()).map_or(NEVER, virtual_time);
        let processor = &mut node.processor;
        let check = processor.held.as_ref().map_or(NEVER, |held| held.check_at.min(processor.busy_until));
        let at = job.min(check).max(self.run.now);
        if at < processor.due_at {
            processor.due_at = at;
            self.run.queue.push(at, Due::Work { member: index });
        }
    }

    pub(super) fn on_work_timer(&mut self, index: u8) {
        let now = self.run.now;
        let node = &mut self.nodes[usize::from(index)];
        if node.processor.due_at != now {
            return;
        }
        node.processor.due_at = NEVER;
        if !node.is_awake() {
            return;
        }

        self.run_jobs(index);
        let node = self.node(index);
        if node.is_busy() && node.processor.busy_until > now {
            self.watch_long_step(index);
        } else if node.is_busy() {
            self.end_long_step(index);
        }
        if self.node(index).is_up() {
            self.set_work_timer(index);
        }
    }

    fn run_jobs(&mut self, index: u8) {
        self.set_engine_speed(index);
        let map = self.node(index).map.clone();
        let merges = map.engine().merges().completed;
        let was_damaged = map.engine().is_damaged();
        map.scheduler().expect("it runs").run_until(engine_time(self.run.now));
        if map.engine().merges().completed > merges {
            self.run.reach(situations::TABLES_MERGED);
        }
        // The server's event loop has a turn often enough to notice this by itself.
        if map.engine().is_damaged() && !was_damaged {
            self.run.reach(situations::DAMAGE_FOUND_BY_JOB);
            self.enqueue(index, Input::Timeout);
        }
        self.check_engine(index);
    }

    /// Collects the results of a member's engine.
    fn check_engine(&mut self, index: u8) {
        for ticket in self.node(index).map.take_persisted() {
            self.run.note_digest(13, index.into(), ticket.0);
            self.enqueue(index, Input::Persisted { ticket, result: Ok(()) });
        }
        if self.node(index).map.take_has_waited() {
            self.run.reach(situations::MEMTABLES_FULL);
        }
        if let Some(why) = self.node(index).map.take_mismatch() {
            self.violation("storage", format!("n{}: {why}", index + 1));
        }
    }

    /// Does the work of the server's watchdog.
    fn watch_long_step(&mut self, index: u8) {
        let now = self.run.now;
        let Node { processor, host, id, .. } = &mut self.nodes[usize::from(index)];
        let Some(held) = processor.held.as_mut().filter(|held| held.check_at <= now) else { return };
        held.check_at = now + processor.long_steps.interval().as_nanos() as u64;
        let used = Duration::from_nanos(now.min(processor.works_until));
        let Some(message) = processor.long_steps.check(Time(now), used, held.is_applying) else { return };

        let members = host.replica.as_ref().expect("it runs").process().members();
        for to in Vec::from_iter(members.iter().map(|member| member.id).filter(|peer| peer != id)) {
            self.send(index, PeerSend { to, message: message.clone(), early: false });
        }
    }

    fn end_long_step(&mut self, index: u8) {
        let now = self.run.now;
        let node = &mut self.nodes[usize::from(index)];
        let Held { sends, outbox, .. } = node.processor.held.take().expect("it is busy");
        if let Some(after) = node.processor.long_steps.begin_turn(Time(now), None) {
            node.resumed_at = now;
            node.inbox.push_front(Input::Resumed { after });
            self.run
                .show(&Event::Note { text: format!("n{} was busy for more than {after:.0?}", index + 1) });
        }
        sends.into_iter().for_each(|sent| self.send(index, sent));
        if let Some(outbox) = outbox {
            self.execute_outbox(index, outbox);
        }
        // Like the server, it lets the replica and the member take turns.
        self.feed_inbox(index);
    }
}
