//! The simulation of the service: members in one or several groups, under the faults of a script.
//!
//! Each [`Node`] runs the server's replica and its [`Member`](synod_service::member::Member). This module is
//! their host: it has the network, the disks and the clocks, and checks each log after every step. Any number
//! of [`Workload`]s add clients and checks. The script alone determines the result.

mod batches;
pub(crate) mod clients;
pub(crate) mod clocks;
mod connections;
mod disaster;
mod faults;
mod forwarding;
mod health;
mod identity;
mod io;
mod judging;
mod links;
mod logs;
mod member;
pub(crate) mod node;
mod operator;
pub(crate) mod releases;
mod repairs;
mod requests;
pub(crate) mod settings;
mod show;
pub(crate) mod situations;
mod space;
#[cfg(test)]
mod tests;
mod weak;
mod work;
mod workload;

use crate::engine::queue::Due;
use crate::engine::{Flight, Machines, Run, member};
use crate::invariants::log::VIOLATIONS_MAX;
use crate::report::event::{Event, Sink};
use crate::report::outcome::Violation;
use crate::script::Script;
use clients::Clients;
pub(crate) use connections::MEMORY_BYTES;
use links::Packet;
use logs::Logs;
use member::Calls;
pub(crate) use member::{Output, caller, root};
use node::Node;
use operator::Operator;
use requests::Progress;
pub(crate) use requests::{etcd_call, etcd_command, etcd_result};
use synod_check::history::History;
use synod_keyspaces::weak::host::WeakInput;
use synod_protocols::LinkSession;
use synod_protocols::log::{LogStatus, Role};
use synod_replica::{DataLoss, Input, LogProtocol, Notice, Outbox, StartError};
use synod_service::Machine;
use synod_service::member::TaskId;
use workload::Workloads;
pub(crate) use workload::{Alarms, Logged, Workload};

/// The complete state of a simulated cluster.
pub(crate) struct Cluster<'a> {
    pub(crate) run: Run<'a>,
    pub(crate) protocol: LogProtocol,
    flight: Flight<Packet>,
    pub(crate) nodes: Vec<Node>,
    operator: Operator,
    /// The second of two processes with the same identity, while it has no connections.
    twin: Option<(u8, Node)>,
    /// Members that a peer has proved to have lost data, with the proof.
    distrusted: Vec<(u8, DataLoss)>,
    /// True after a fault has made a state diverge.
    has_divergence: bool,
    pub(crate) clients: Clients,
    calls: Calls,
    workloads: Workloads,
    /// History of the clients with leases, and of those that watch. Their workload provides it at the end.
    pub(crate) coordination: Option<History>,
    pub(crate) logs: Logs,
    violations: Vec<Violation>,
    /// Virtual time of the first group's last election.
    pub(crate) elected_at: u64,
    /// Virtual time at which the script ends its faults.
    pub(crate) faults_end: u64,
    /// True after the end of the load. Workloads then only finish what they have begun.
    pub(crate) is_settling: bool,
    /// Number of envelopes that groups have sent to each other.
    pub(crate) envelopes: u64,
    outbox: Outbox<Machine>,
    progress: Progress,
}

impl<'a> Cluster<'a> {
    /// Starts all machines and workloads.
    pub(crate) fn new(
        protocol: LogProtocol,
        script: &'a Script,
        workloads: Vec<Box<dyn Workload>>,
        sink: &'a mut dyn Sink,
    ) -> Self {
        let mut cluster = Cluster {
            run: Run::new(script, script.size(), sink),
            protocol,
            flight: Flight::new(Packet::encode),
            nodes: (0..script.size()).map(|index| Node::new(protocol, script, index)).collect(),
            operator: Operator::default(),
            twin: None,
            distrusted: Vec::new(),
            has_divergence: false,
            clients: Clients::new(script),
            calls: Calls::default(),
            workloads: Workloads::new(script, workloads),
            coordination: None,
            logs: Logs::new(protocol, script),
            violations: Vec::new(),
            elected_at: 0,
            faults_end: script.faults_end().0,
            is_settling: false,
            envelopes: 0,
            outbox: Outbox::default(),
            progress: Progress::default(),
        };
        cluster.begin();
        cluster
    }

    /// Processes all events up to a virtual time.
    pub(crate) fn advance(&mut self, until: u64) {
        self.follow_clocks();
        self.flush_members();
        while !self.run.is_over()
            && let Some((at, due)) = self.run.queue.pop(until)
        {
            self.run.now = at;
            self.run.counts.events += 1;
            self.on_due(due);
            self.follow_clocks();
            self.flush_members();
            self.check_in_flight();
        }
        self.run.now = until;
    }

    fn begin(&mut self) {
        for (line, timed) in self.run.script.actions.iter().enumerate() {
            self.run.queue.push(timed.at.0, Due::Script { line: line as u32 });
        }
        self.each_workload(|workload, cluster| workload.begin(cluster));
        if self.run.script.checks_wall_clocks() {
            self.run.queue.push(0, Due::Clocks);
        }
        // Marks all machines as running before the first one asks the others for its identity.
        (0..self.run.script.initial_size()).for_each(|index| self.nodes[usize::from(index)].seek_at = 0);
        (0..self.run.script.initial_size()).for_each(|index| self.seek(index));
        if let Some(workload) = self.run.script.clients {
            for client in 0..workload.clients {
                let at = self.clients.next_at(client, 0, 0);
                self.run.queue.push(at, Due::Client { client });
            }
        }

        if let Some((from, due)) = self.run.script.progress_window() {
            self.progress = Progress::new(from.0, due.0);
            self.run.queue.push(from.0, Due::Probe);
        }
    }

    fn on_due(&mut self, due: Due) {
        match due {
            Due::Arrival { slot } => self.on_arrival(slot),
            Due::Timer { member } => self.on_timer(member),
            Due::Disk { member, incarnation, slot } => self.on_disk(member, incarnation, slot),
            Due::WeakDisk { member, incarnation } => self.on_weak_disk(member, incarnation),
            Due::Work { member } => self.on_work_timer(member),
            Due::LinkUp { from, to, generation } => {
                if let Some(session) = self.run.network.on_link_up(from, to, generation)
                    && self.are_peers(from, to)
                {
                    self.run.note_digest(1, from.into(), to.into());
                    self.run.show(&Event::Link { n: member(from), to: member(to), up: true });
                    let sender = self.node(from).id;
                    let peer = self.node(to).id;
                    if let Some(introduction) = self.introduction(from) {
                        self.feed(to, Input::Introduced { peer: sender, introduction });
                    }
                    self.tell_weak(from, WeakInput::LinkUp(peer, LinkSession(session)));
                    self.feed(from, Input::LinkUp { peer, session: LinkSession(session) });
                }
            }
            Due::LinkDown { from, to, generation } => {
                if self.run.network.on_link_down(from, to, generation) {
                    self.run.note_digest(2, from.into(), to.into());
                    self.run.show(&Event::Link { n: member(from), to: member(to), up: false });
                    if self.are_peers(from, to) {
                        self.tell_weak(from, WeakInput::LinkDown(self.node(to).id));
                        self.feed(from, Input::LinkDown { peer: self.node(to).id });
                    }
                    self.connect(from, to);
                }
            }
            Due::Client { .. } if self.is_settling => {}
            Due::Client { client } => self.on_client(client),
            Due::Member { member } => self.on_member_timer(member),
            Due::Input { number } => self.on_delayed_input(number),
            Due::Batches { member } => self.send_batches(member),
            Due::Credit { call } => self.on_credit(TaskId(call)),
            Due::Transfers { member } => self.on_transfers(member),
            Due::Power { member, is_on: true } => _ = self.as_machines().restart(member),
            Due::Power { member, is_on: false } => _ = self.as_machines().crash_if_up(member),
            Due::Clocks => self.compare_clocks(),
            Due::Wake { workload, token } => {
                self.with_workload(workload, |workload, cluster| workload.on_alarm(cluster, token))
            }
            Due::ClientTimeout { client, operation } => self.on_client_timeout(client, operation),
            Due::Script { line } => {
                let script = self.run.script;
                self.run.note_digest(3, line.into(), 0);
                self.as_machines().act(&script.actions[line as usize].action);
            }
            Due::Operator { attempt } => self.on_operator(attempt),
            Due::Seek { member } => {
                if self.nodes[usize::from(member)].seek_at == self.run.now {
                    self.seek(member);
                }
            }

            Due::Probe => self.on_probe(),
            Due::Alarm { .. } => unreachable!("only the small worlds have such alarms"),
        }
    }

    // Members.

    /// Starts a member that is down. It stays down if recovery from its disk fails.
    fn start_member(&mut self, index: u8) {
        let at = usize::from(index);
        if self.nodes[at].identity.is_none() {
            return self.seek(index);
        }
        let mut outbox = std::mem::take(&mut self.outbox);
        let started = self.nodes[at].start(self.run.script, index, self.run.now, &mut outbox);
        self.outbox = outbox;
        self.run.note_digest(4, index.into(), started.is_ok().into());
        self.check_damage(index, &started);
        match started {
            Ok(digest) => {
                self.set_engine_speed(index);
                let member = &mut self.nodes[at];
                let node = member.host.replica.as_mut().expect("it was started");
                let status = node.status();
                // A protocol may have stored its commit index and deliver committed entries during recovery.
                let delivered = self.outbox.notices.iter().find_map(|notice| match notice {
                    Notice::Committed(committed) => Some(committed.first.previous()),
                    _ => None,
                });
                let applied = delivered.unwrap_or(status.applied);
                node.flush(member.state.clock.at(self.run.now), &mut self.outbox);
                self.end_work(index, 0);
                let node = self.nodes[at].replica().expect("it was started");
                if status.damaged {
                    // The member knows that it has lost records. It must not act as if they had never
                    // existed.
                    self.logs[index].on_wipe(index);
                }
                self.run.counts.damaged += u64::from(node.log_scrub().is_repairing);
                self.logs[index].on_start(self.run.now, index, node.process(), &status.log, applied);
                if node.is_state_trusted() {
                    self.logs[index].on_state(self.run.now, index, applied.0, digest);
                }
                self.after(index);
            }
            Err(error) => self.refuse(index, &error.to_string()),
        }
    }

    /// Checks that a start finds damage only after a fault that explains it. A crash alone never does.
    fn check_damage(&mut self, index: u8, started: &Result<u64, StartError>) {
        let member = &self.nodes[usize::from(index)];
        let damage = match started {
            Ok(_) if member.replica().is_some_and(|replica| replica.log_scrub().is_repairing) => {
                self.run.reach(situations::DAMAGED_LOG_OPENED);
                "its log is damaged".to_owned()
            }
            Ok(_) | Err(StartError::Disk(_) | StartError::Refused) => return,
            Err(StartError::Damaged { what }) => {
                self.run.reach(situations::LOST_END_DETECTED);
                what.clone()
            }
            Err(error) => error.to_string(),
        };
        if !member.has_lost_data && !member.has_state_fault {
            let why = format!("n{} has lost data without a fault of its disk: {damage}", index + 1);
            self.violation("durability", why);
        }
    }

    fn crash_member(&mut self, index: u8) {
        self.run.counts.crashes += 1;
        self.crash_weak_files(index);
        let (report, state) = self.nodes[usize::from(index)].crash(self.run.script, index);
        if state.has_lost_unsynced {
            self.run.reach(situations::STATE_WRITE_LOST);
        }
        self.run.note_digest(5, u64::from(report.kept) << 32 | u64::from(report.lost), report.torn.into());
        self.disconnect(index);
        let sector = crate::host::disk::SECTOR_BYTES as u64;
        if report.lost > 0 {
            self.run.reach(situations::UNSYNCED_WRITE_LOST);
            self.run.show(&Event::Disk {
                n: member(index),
                op: "lost",
                bytes: u64::from(report.lost) * sector,
            });
        }
        if report.torn > 0 {
            self.run.reach(situations::WRITE_TORN);
            self.run.show(&Event::Disk {
                n: member(index),
                op: "torn",
                bytes: u64::from(report.torn) * sector,
            });
        }
        self.show_state(index);
    }

    /// Closes all connections of a member.
    fn disconnect(&mut self, index: u8) {
        self.run.network.on_crash(self.run.now, index, &mut self.run.queue);
        self.lose_calls(index);
    }

    /// Passes an input to a member, or queues it while the member is paused or busy.
    #[inline]
    fn feed(&mut self, index: u8, input: Input<Machine>) {
        let member = &mut self.nodes[usize::from(index)];
        if member.state.paused || member.is_busy() {
            member.inbox.push_back(input);
            return;
        }
        if !member.is_up() {
            return;
        }
        let work = self.begin_work(index);
        let member = &mut self.nodes[usize::from(index)];
        member.host.turn(member.state.clock.at(self.run.now), [input], &mut self.outbox);
        self.end_work(index, work);
        self.after(index);
    }

    /// Resumes a paused member, and passes it all queued inputs as one batch.
    fn resume_member(&mut self, index: u8) {
        let member = &mut self.nodes[usize::from(index)];
        (member.state.paused, member.resumed_at) = (false, self.run.now);
        // Clients come first, because a member that has not heard the news yet is the harder case.
        let mut queued = std::mem::take(&mut member.inbox);
        self.run_member(index);
        self.nodes[usize::from(index)].inbox.append(&mut queued);
        self.feed_inbox(index);
        self.set_work_timer(index);
    }

    fn feed_inbox(&mut self, index: u8) {
        if !self.node(index).is_up() || self.node(index).is_busy() {
            return;
        }
        let work = self.begin_work(index);
        let member = &mut self.nodes[usize::from(index)];
        member.host.turn(member.state.clock.at(self.run.now), member.inbox.drain(..), &mut self.outbox);
        self.end_work(index, work);
        self.after(index);
    }

    /// Applies the effects of a member's step, runs the checks, and sets the member's timer.
    fn after(&mut self, index: u8) {
        let at = usize::from(index);
        // This runs after every step, and most steps leave most of the outbox empty.
        if !self.outbox.disk.is_empty() {
            let mut disk = std::mem::take(&mut self.outbox.disk);
            disk.drain(..).for_each(|command| self.issue(index, command));
            self.outbox.disk = disk;
        }
        // The engine reports their completion.
        self.outbox.persists.clear();
        if let Some(held) = &mut self.nodes[at].processor.held {
            held.sends.append(&mut self.outbox.sends);
        }
        if !self.outbox.sends.is_empty() {
            let mut sends = std::mem::take(&mut self.outbox.sends);
            sends.drain(..).for_each(|sent| self.send(index, sent));
            self.outbox.sends = sends;
        }
        let node = self.nodes[at].replica().expect("it has just made a step");
        let status = node.log_status();
        let applied = node.applied();
        // A member may become leader in the step in which a snapshot replaces its log.
        for notice in &self.outbox.notices {
            if let Notice::Installed { point, .. } = notice {
                self.logs[index].on_log_replaced(index, point.index.0);
            }
        }
        self.logs[index].observe(self.run.now, index, node.process(), &status);
        let mut fatal = None;
        if !self.outbox.notices.is_empty() {
            let mut notices = std::mem::take(&mut self.outbox.notices);
            fatal = self.heed(index, &mut notices, &status);
            self.outbox.notices = notices;
        }
        if self.nodes[at].trusted().is_some() {
            self.logs[index].on_state(self.run.now, index, applied.0, self.nodes[at].map.digest());
        }
        self.each_workload(|workload, cluster| workload.on_applied(cluster, index));
        if !self.outbox.replies.is_empty() {
            let mut replies = std::mem::take(&mut self.outbox.replies);
            replies.drain(..).for_each(|reply| self.on_reply(index, reply));
            self.outbox.replies = replies;
        }
        self.run_member(index);
        self.look_for_leader(index, status.role, status.epoch.0);
        self.report_log_violations(index);
        if let Some(why) = fatal {
            let text = format!("n{} stops: {why}", index + 1);
            if why.contains(synod_replica::versions::NOT_UNDERSTOOD) {
                self.violation("upgrades", text.clone());
            }
            if self.nodes[at].map.has_failed() {
                self.run.reach(situations::STATE_FAILED);
            }
            self.run.mark("crash", || format!("n{} stops", index + 1));
            self.run.show(&Event::Note { text });
            self.crash(index);
            return;
        }
        while let Some((peer, why)) = self.distrusted.pop() {
            self.expel(peer, &why.to_string());
        }
        if !self.nodes[at].takes_part && !self.introduce(index) {
            return;
        }
        self.set_timer(index);
        if self.run.shows {
            self.show_state(index);
        }
    }

    /// Processes a member's notices. Returns the reason if the member must stop.
    fn heed(&mut self, index: u8, notices: &mut Vec<Notice>, status: &LogStatus) -> Option<String> {
        // Membership changes come first, because they determine the quorum that the commit checks use.
        for notice in &*notices {
            if let Notice::Members(members) = notice {
                self.logs[index].on_members(index, members);
            }
        }
        let mut fatal = None;
        for notice in notices.drain(..) {
            match notice {
                Notice::Committed(committed) => {
                    self.logs[index].on_committed(self.run.now, index, &committed, status);
                    if self.node(index).group == 0 {
                        self.follow_log(&committed);
                    }
                    self.run.counts.applied += committed.entries.len() as u64;
                    let from = committed.first.0;
                    let to = committed.last().0;
                    self.run.note_digest(6, index.into(), to);
                    self.run.show(&Event::Commit { n: member(index), from, to });
                }
                Notice::Integrity(event) => self.on_integrity(index, &event),
                Notice::Fatal(why) => fatal = Some(why),
                Notice::DiskFull => {
                    self.run.reach(situations::DISK_FULL);
                    self.run.show(&Event::Disk { n: member(index), op: "full", bytes: 0 });
                }
                Notice::Installed { point, .. } => {
                    self.run.reach(situations::SNAPSHOT_INSTALLED);
                    self.nodes[usize::from(index)].installed_at = Some(self.run.now);
                    self.logs[index].on_installed(index, point.index.0);
                    self.run.mark("snapshot", || format!("n{} has got a snapshot", index + 1));
                }
                Notice::Damaged(what) | Notice::LogDamaged(what) => {
                    self.run.mark("fault", || format!("n{} finds damage", index + 1));
                    self.run.show(&Event::Note { text: format!("n{}: {what}", index + 1) });
                }
                Notice::Distrusted { peer, why } => {
                    self.distrusted.push((self.logs[index].machine_of(peer), why))
                }
                Notice::SnapshotRefused { from, why } => {
                    self.run.show(&Event::Note {
                        text: format!("n{} refuses a snapshot of {from}: {why}", index + 1),
                    });
                }
                Notice::Role { .. } | Notice::DiskCleared | Notice::LogRepaired | Notice::Members(_) => {}
            }
        }
        fatal
    }

    fn look_for_leader(&mut self, index: u8, role: Role, epoch: u64) {
        let elections = self.logs.elections();
        if elections > self.run.counts.elections {
            self.run.counts.elections = elections;
            if self.node(index).group == 0 {
                self.elected_at = self.run.now;
                if self.logs[index].elections > 1
                    && (0..self.size()).any(|at| !self.clients.open_at(at).is_empty())
                {
                    self.run.reach(situations::LEADER_CHANGED_IN_REQUEST);
                }
            }
            assert_eq!(role, Role::Leader);
            self.run.mark("leader", || {
                format!("n{} leads {}", index + 1, show::epoch_words(self.protocol.name(), epoch))
            });
        }
    }

    #[inline]
    fn report_log_violations(&mut self, index: u8) {
        for Violation { promise, detail, .. } in std::mem::take(&mut self.logs[index].violations) {
            self.violation(promise, detail);
        }
    }

    /// Reports a violated guarantee.
    pub(crate) fn violation(&mut self, promise: &'static str, detail: String) {
        if self.violations.len() < VIOLATIONS_MAX {
            self.run.mark("violation", || format!("{promise} is violated"));
            self.run.show(&Event::Violation { promise, detail: &detail });
            self.violations.push(Violation { t: self.run.now, promise, detail });
        }
    }
}
