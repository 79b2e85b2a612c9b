//! The cluster world: members with a replicated log and a store, their clients, and the checks after every
//! step.
//!
//! The main loop takes the next event from the queue, passes it to a member or client, applies the effects,
//! and checks all safety properties. The script alone determines the result.

pub(crate) mod apis;
mod asking;
mod clients;
mod coordination;
pub(crate) mod disk;
mod drills;
mod faults;
mod identity;
mod io;
mod judging;
mod leases;
pub(crate) mod machine;
pub(crate) mod member;
mod mvcc;
mod operator;
mod repairs;
mod services;
pub(crate) mod show;
pub(crate) mod situations;
#[cfg(test)]
mod tests;

use crate::engine::queue::Due;
use crate::engine::{Flight, Machines, Run, member};
use crate::invariants::log::Checkers;
use crate::report::event::{Event, Sink};
use crate::report::outcome::Outcome;
use crate::script::Script;
use apis::ApiHost;
use asking::Progress;
use clients::{Clients, Ending, Machine, Who};
use drills::Drills;
use leases::Leases;
use member::Member;
use mvcc::MvccClients;
use operator::Operator;
use services::Services;
use synod_check::history::Recorder;
use synod_protocols::log::{LogStatus, Role, Ticket};
use synod_protocols::{LinkSession, NodeId};
use synod_replica::{DataLoss, Input, LogProtocol, Notice, Outbox, PeerMessage, StartError};

/// The complete state of a simulated cluster.
pub(crate) struct World<'a> {
    pub(crate) run: Run<'a>,
    protocol: LogProtocol,
    flight: Flight<PeerMessage>,
    pub(crate) members: Vec<Member>,
    operator: Operator,
    drills: Drills,
    /// The second of two processes with the same identity, while it has no connections.
    twin: Option<(u8, Member)>,
    /// Members that a peer has proved to have lost data, with the proof.
    distrusted: Vec<(u8, DataLoss)>,
    /// True after a fault has made a state diverge.
    has_divergence: bool,
    pub(crate) clients: Clients,
    mvcc: MvccClients,
    leases: Leases,
    services: Services,
    api: Option<ApiHost>,
    /// History of the clients with leases, and of those that watch.
    coordination: Recorder,
    pub(crate) checkers: Checkers,
    /// Number of violations already written to the trace.
    reported: usize,
    outbox: Outbox<Machine>,
    progress: Progress,
}

/// Runs a script with `protocol`.
pub(crate) fn run_world(protocol: LogProtocol, script: &Script, sink: &mut dyn Sink) -> Outcome {
    World::play(protocol, script, sink).finish()
}

impl<'a> World<'a> {
    fn new(protocol: LogProtocol, script: &'a Script, sink: &'a mut dyn Sink) -> Self {
        World {
            run: Run::new(script, script.size(), sink),
            protocol,
            flight: Flight::new(PeerMessage::encode),
            members: (0..script.size()).map(|index| Member::new(protocol, script, index)).collect(),
            operator: Operator::default(),
            drills: Drills::default(),
            twin: None,
            distrusted: Vec::new(),
            has_divergence: false,
            clients: Clients::new(script),
            mvcc: MvccClients::new(script.mvcc),
            leases: Leases::new(script),
            services: Services::new(script),
            api: ApiHost::new(script),
            coordination: coordination::recorder(script),
            checkers: Checkers::new(protocol, script.nodes, script.size(), script.limits.alpha),
            reported: 0,
            outbox: Outbox::default(),
            progress: Progress::default(),
        }
    }

    /// Runs a script to its end.
    fn play(protocol: LogProtocol, script: &'a Script, sink: &'a mut dyn Sink) -> Self {
        let mut world = World::new(protocol, script, sink);
        world.begin();
        while !world.run.is_over()
            && let Some((at, due)) = world.run.queue.pop(script.until.0)
        {
            world.run.now = at;
            world.run.counts.events += 1;
            world.on_due(due);
            world.check_in_flight();
        }
        world.run.now = script.until.0;
        world
    }

    fn begin(&mut self) {
        for (line, timed) in self.run.script.actions.iter().enumerate() {
            self.run.queue.push(timed.at.0, Due::Script { line: line as u32 });
        }
        // Marks all machines as running before the first one asks the others for its identity.
        (0..self.run.script.nodes).for_each(|index| self.members[usize::from(index)].seek_at = 0);
        (0..self.run.script.nodes).for_each(|index| self.seek(index));
        if let Some(workload) = self.run.script.clients {
            for client in 0..workload.clients {
                let at = self.clients.next_at(client, 0, 0);
                self.run.queue.push(at, Due::Client { client });
            }
        }
        self.begin_leases();
        self.begin_services();
        self.begin_mvcc();
        self.begin_api();
        self.schedule_drill();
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
            Due::Persisted { member, incarnation, ticket } => {
                let at = &self.members[usize::from(member)];
                if at.state.incarnation == incarnation && at.is_up() {
                    self.run.note_digest(13, member.into(), ticket);
                    self.feed(member, Input::Persisted { ticket: Ticket(ticket), result: Ok(()) });
                }
            }
            Due::LinkUp { from, to, generation } => {
                if let Some(session) = self.run.network.on_link_up(from, to, generation) {
                    self.run.note_digest(1, from.into(), to.into());
                    self.run.show(&Event::Link { n: member(from), to: member(to), up: true });
                    let sender = NodeId(u64::from(from) + 1);
                    let peer = NodeId(u64::from(to) + 1);
                    if let Some(introduction) = self.introduction(from) {
                        self.feed(to, Input::Introduced { peer: sender, introduction });
                    }
                    self.feed(from, Input::LinkUp { peer, session: LinkSession(session) });
                }
            }
            Due::LinkDown { from, to, generation } => {
                if self.run.network.on_link_down(from, to, generation) {
                    self.run.note_digest(2, from.into(), to.into());
                    self.run.show(&Event::Link { n: member(from), to: member(to), up: false });
                    self.feed(from, Input::LinkDown { peer: NodeId(u64::from(to) + 1) });
                    self.connect(from, to);
                }
            }
            Due::Client { client } => self.on_client(client),
            Due::Lease { client } => self.on_lease(client),
            Due::Actor { slot } => self.on_actor(slot),
            Due::Task { task, is_left } => self.on_task(task, is_left),
            Due::Mvcc { client } => self.on_mvcc_client(client),
            Due::ClientTimeout { client, operation } => self.on_client_timeout(client, operation),
            Due::Script { line } => {
                let script = self.run.script;
                self.run.note_digest(3, line.into(), 0);
                self.as_machines().act(&script.actions[line as usize].action);
            }
            Due::Operator { attempt } => self.on_operator(attempt),
            Due::Seek { member } => {
                if self.members[usize::from(member)].seek_at == self.run.now {
                    self.seek(member);
                }
            }
            Due::Drill => self.on_drill(),
            Due::Probe => self.on_probe(),
            Due::Alarm { slot } => self.on_api_alarm(slot),
            Due::ApiRequests { member } => self.on_api_requests(member),
        }
    }

    // Members.

    /// Starts a member that is down. It stays down if recovery from its disk fails.
    fn start_member(&mut self, index: u8) {
        let at = usize::from(index);
        if self.members[at].identity.is_none() {
            return self.seek(index);
        }
        let mut outbox = std::mem::take(&mut self.outbox);
        // The start may apply and commit further entries.
        let digest = self.members[at].map.digest();
        let started = self.members[at].start(self.run.script, index, self.run.now, &mut outbox);
        self.outbox = outbox;
        self.run.note_digest(4, index.into(), started.is_ok().into());
        self.check_damage(index, &started);
        match started {
            Ok(()) => {
                let member = &mut self.members[at];
                let node = member.node.as_mut().expect("it was started");
                let status = node.status();
                // A protocol may have stored its commit index and deliver committed entries during recovery.
                let delivered = self.outbox.notices.iter().find_map(|notice| match notice {
                    Notice::Committed(committed) => Some(committed.first.previous()),
                    _ => None,
                });
                let applied = delivered.unwrap_or(status.applied);
                node.flush(member.state.clock.at(self.run.now), &mut self.outbox);
                let node = self.members[at].node.as_ref().expect("it was started");
                if status.damaged {
                    // The member knows that it has lost records. It must not act as if they had never
                    // existed.
                    self.checkers.on_wipe(index);
                }
                self.run.counts.damaged += u64::from(node.log_scrub().is_repairing);
                self.checkers.on_start(self.run.now, index, node.process(), &status.log, applied);
                if node.is_state_trusted() {
                    self.checkers.on_state(self.run.now, index, applied.0, digest);
                }
                self.after(index);
            }
            Err(error) => self.refuse(index, &error.to_string()),
        }
    }

    /// Checks that a start finds damage only after a fault that explains it. A crash alone never does.
    fn check_damage(&mut self, index: u8, started: &Result<(), StartError>) {
        let member = &self.members[usize::from(index)];
        let damage = match started {
            Ok(()) if member.node.as_ref().is_some_and(|replica| replica.log_scrub().is_repairing) => {
                self.run.reach(situations::DAMAGED_LOG_OPENED);
                "its log is damaged".to_owned()
            }
            Ok(()) | Err(StartError::Disk(_) | StartError::Refused) => return,
            Err(StartError::Damaged { what }) => {
                self.run.reach(situations::LOST_END_DETECTED);
                what.clone()
            }
            Err(error) => error.to_string(),
        };
        if !member.has_lost_data && !member.has_state_fault {
            let why = format!("n{} has lost data without a fault of its disk: {damage}", index + 1);
            self.checkers.violation(self.run.now, "durability", why);
        }
    }

    fn crash_member(&mut self, index: u8) {
        self.run.counts.crashes += 1;
        let report = self.members[usize::from(index)].crash(self.run.script, index);
        self.run.note_digest(5, u64::from(report.kept) << 32 | u64::from(report.lost), report.torn.into());
        self.disconnect(index);
        let sector = disk::SECTOR_BYTES as u64;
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
        self.disconnect_clients(index);
    }

    /// Ends the operations that wait for a member, with an unknown outcome.
    fn disconnect_clients(&mut self, index: u8) {
        self.lose_tasks(index);
        self.lose_api(index);
        for operation in self.clients.open_at(index) {
            self.end_operation(operation, Ending::Unknown("connection lost"));
            if let Who::Client(client) = self.clients.operations[operation as usize].who {
                self.client_is_free(client, operation);
            }
        }
    }

    /// Passes an input to a member, or queues it while the member is paused.
    #[inline]
    pub(crate) fn feed(&mut self, index: u8, input: Input<Machine>) {
        let member = &mut self.members[usize::from(index)];
        if member.state.paused {
            member.inbox.push_back(input);
            return;
        }
        let Some(node) = &mut member.node else { return };
        let now = member.state.clock.at(self.run.now);
        node.step(now, input, &mut self.outbox);
        node.flush(now, &mut self.outbox);
        self.after(index);
    }

    /// Resumes a paused member, and passes it all queued inputs as one batch.
    fn resume_member(&mut self, index: u8) {
        let member = &mut self.members[usize::from(index)];
        (member.state.paused, member.resumed_at) = (false, self.run.now);
        self.feed_inbox(index);
    }

    fn feed_inbox(&mut self, index: u8) {
        let member = &mut self.members[usize::from(index)];
        let Some(node) = &mut member.node else { return };
        let now = member.state.clock.at(self.run.now);
        while let Some(input) = member.inbox.pop_front() {
            node.step(now, input, &mut self.outbox);
        }
        node.flush(now, &mut self.outbox);
        self.after(index);
    }

    /// Applies the effects of a member's step, runs the checks, and sets the member's timer.
    fn after(&mut self, index: u8) {
        let at = usize::from(index);
        #[cfg(test)]
        self.members[at].tape.append(&mut self.outbox.recording);
        // This runs after every step, and most steps leave most of the outbox empty.
        if !self.outbox.disk.is_empty() {
            let mut disk = std::mem::take(&mut self.outbox.disk);
            disk.drain(..).for_each(|command| self.issue(index, command));
            self.outbox.disk = disk;
        }
        if !self.outbox.persists.is_empty() {
            let mut persists = std::mem::take(&mut self.outbox.persists);
            persists.drain(..).for_each(|ticket| self.persist(index, ticket));
            self.outbox.persists = persists;
        }
        if !self.outbox.sends.is_empty() {
            let mut sends = std::mem::take(&mut self.outbox.sends);
            sends.drain(..).for_each(|sent| self.send(index, sent));
            self.outbox.sends = sends;
        }
        let node = self.members[at].node.as_ref().expect("it has just made a step");
        let status = node.log_status();
        let applied = node.applied();
        // A member may become leader in the step in which a snapshot replaces its log.
        for notice in &self.outbox.notices {
            if let Notice::Installed { point, .. } = notice {
                self.checkers.on_log_replaced(index, point.index.0);
            }
        }
        self.checkers.observe(self.run.now, index, node.process(), &status);
        let mut fatal = None;
        if !self.outbox.notices.is_empty() {
            let mut notices = std::mem::take(&mut self.outbox.notices);
            fatal = self.heed(index, &mut notices, &status);
            self.outbox.notices = notices;
        }
        if self.members[at].trusted().is_some() {
            self.checkers.on_state(self.run.now, index, applied.0, self.members[at].map.digest());
        }
        self.members[at].map.hide_damage(true);
        self.observe_revisions(index);
        self.members[at].map.hide_damage(false);
        self.on_applied(index);
        self.on_api_turn(index);
        if !self.outbox.replies.is_empty() {
            let mut replies = std::mem::take(&mut self.outbox.replies);
            replies.drain(..).for_each(|reply| self.on_reply(index, reply));
            self.outbox.replies = replies;
        }
        self.observe_leases(index);
        self.look_for_leader(index, status.role, status.epoch.0);
        self.report_violations();
        if let Some(why) = fatal {
            let text = format!("n{} stops: {why}", index + 1);
            self.run.mark("crash", || format!("n{} stops", index + 1));
            self.run.show(&Event::Note { text });
            self.crash(index);
            return;
        }
        while let Some((peer, why)) = self.distrusted.pop() {
            self.expel(peer, &why.to_string());
        }
        if !self.members[at].takes_part && !self.introduce(index) {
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
                self.checkers.on_members(index, members);
            }
        }
        let mut fatal = None;
        for notice in notices.drain(..) {
            match notice {
                Notice::Committed(committed) => {
                    self.checkers.on_committed(self.run.now, index, &committed, status);
                    self.on_api_committed(&committed);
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
                    self.checkers.on_installed(index, point.index.0);
                    self.run.mark("snapshot", || format!("n{} has got a snapshot", index + 1));
                }
                Notice::Damaged(what) | Notice::LogDamaged(what) => {
                    self.run.mark("fault", || format!("n{} finds damage", index + 1));
                    self.run.show(&Event::Note { text: format!("n{}: {what}", index + 1) });
                }
                Notice::Distrusted { peer, why } => self.distrusted.push(((peer.0 - 1) as u8, why)),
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
        if self.checkers.elections > self.run.counts.elections {
            self.run.counts.elections = self.checkers.elections;
            self.leases.elected_at = self.run.now;
            if self.checkers.elections > 1 && (0..self.size()).any(|at| !self.clients.open_at(at).is_empty())
            {
                self.run.reach(situations::LEADER_CHANGED_IN_REQUEST);
            }
            if self.run.script.leases > 0 {
                coordination::record_leader(&mut self.coordination, self.run.now, self.checkers.elections);
            }
            debug_assert_eq!(role, Role::Leader);
            self.run.mark("leader", || {
                format!("n{} leads {}", index + 1, show::epoch_words(self.protocol.name(), epoch))
            });
        }
    }

    #[inline]
    fn report_violations(&mut self) {
        while self.reported < self.checkers.violations.len() {
            let violation = self.checkers.violations[self.reported].clone();
            self.reported += 1;
            self.run.mark("violation", || format!("{} is violated", violation.promise));
            self.run.show(&Event::Violation { promise: violation.promise, detail: &violation.detail });
        }
    }
}
