//! Synod's four replicated logs. They share one driver, because they have the same interface.

use crate::{COMMAND_BYTES, Cluster};
use bytes::Bytes;
use synod_protocols::log::{LogConfig, LogEvent, LogRequest, Payload, ReplicatedLog, Role, Ticket};
use synod_protocols::{Effects, Input, LinkSession, NodeId, Recovery, Send, Time};

pub fn raft(_batch: usize) -> Box<dyn Cluster> {
    Box::new(Members::<synod_protocols::raft::Raft>::start())
}

pub fn multi_paxos(_batch: usize) -> Box<dyn Cluster> {
    Box::new(Members::<synod_protocols::multi_paxos::MultiPaxos>::start())
}

pub fn zab(_batch: usize) -> Box<dyn Cluster> {
    Box::new(Members::<synod_protocols::zab::Zab>::start())
}

pub fn viewstamped(_batch: usize) -> Box<dyn Cluster> {
    Box::new(Members::<synod_protocols::viewstamped::Viewstamped>::start())
}

const IDS: [NodeId; 3] = [NodeId(1), NodeId(2), NodeId(3)];
/// Large enough to keep the whole log in memory, as the other candidates do.
const TAIL_BYTES: usize = 1 << 30;

struct Member<P: ReplicatedLog> {
    process: P,
    /// Effects of its steps that were not handled yet.
    effects: Effects<P>,
    /// Number of delivered commands.
    delivered: usize,
}

impl<P: ReplicatedLog> Member<P> {
    fn start(id: NodeId, members: Vec<NodeId>) -> Self {
        let mut config = LogConfig::new(id, members, id.0);
        config.limits.tail_bytes_max = TAIL_BYTES;
        let mut effects = Effects::new();
        let process =
            P::recover(P::config(config), Recovery::First, Default::default(), Time::ZERO, &mut effects);
        assert!(effects.sends.is_empty(), "nobody is connected yet");
        Member { process, effects, delivered: 0 }
    }

    /// Handles all effects except for messages.
    fn deliver(&mut self) {
        // Records are durable immediately, so all effects can be released. The process keeps the log in
        // memory.
        self.effects.records.clear();
        for emit in &self.effects.events {
            match &emit.event {
                LogEvent::Committed(committed) => {
                    // Read every command once, as a state machine would.
                    let commands = committed.entries.iter().filter(
                        |entry| matches!(&entry.payload, Payload::Command(bytes) if !bytes.is_empty()),
                    );
                    self.delivered += commands.count();
                }
                LogEvent::Refused { why, .. } => panic!("{} refuses: {why:?}", P::NAME),
                _ => {}
            }
        }
        self.effects.events.clear();
        assert!(self.effects.asks.is_empty(), "{} asks for what it has just had", P::NAME);
    }
}

struct Members<P: ReplicatedLog> {
    members: [Member<P>; 3],
    /// Messages of one member on their way. The memory is reused.
    messages: Vec<Send<P::Message>>,
    now: Time,
    leader: NodeId,
    command: Bytes,
}

impl<P: ReplicatedLog> Members<P> {
    fn start() -> Self {
        let mut members = Members {
            members: IDS.map(|id| Member::start(id, IDS.to_vec())),
            messages: Vec::new(),
            now: Time::ZERO,
            leader: IDS[0],
            command: Bytes::from_static(&[7; COMMAND_BYTES]),
        };
        for id in IDS {
            for peer in IDS.into_iter().filter(|peer| *peer != id) {
                members.step(id, Input::LinkUp { peer, session: LinkSession(1) });
            }
        }
        members.elect();
        members
    }

    /// Advances the time until there is a leader that all members know.
    fn elect(&mut self) {
        for _ in 0..10_000 {
            self.run();
            let known = self.members.each_ref().map(|member| member.process.status().leader);
            if let Some(leader) = known[0].filter(|_| known == [known[0]; 3]) {
                let status = self.members[place(leader)].process.status();
                // Wait until the entry that a new leader proposes is committed.
                if status.role == Role::Leader && status.committed == status.last {
                    self.leader = leader;
                    return;
                }
            }
            let deadlines =
                self.members.iter().map(|member| member.process.deadline().unwrap_or(Time(u64::MAX)));
            let (at, next) = deadlines.zip(IDS).min().expect("three members");
            self.now = self.now.max(at);
            self.step(next, Input::Timeout);
        }
        panic!("{} has elected nobody", P::NAME);
    }

    fn step(&mut self, id: NodeId, input: Input<P>) {
        let Member { process, effects, .. } = &mut self.members[place(id)];
        process.step(self.now, input, effects);
    }

    /// Passes messages on until there are none, then delivers what is committed.
    fn run(&mut self) {
        while let Some(sender) = self.members.iter().position(|member| !member.effects.sends.is_empty()) {
            std::mem::swap(&mut self.messages, &mut self.members[sender].effects.sends);
            for Send { to, message, .. } in self.messages.drain(..) {
                let Member { process, effects, .. } = &mut self.members[place(to)];
                process.step(self.now, Input::Message { from: IDS[sender], message }, effects);
            }
        }
        self.members.iter_mut().for_each(Member::deliver);
    }
}

/// Returns the place of a member in [`IDS`].
fn place(id: NodeId) -> usize {
    id.0 as usize - 1
}

impl<P: ReplicatedLog> Cluster for Members<P> {
    fn round(&mut self, batch: usize) {
        let wanted = self.members[place(self.leader)].delivered + batch;
        let commands = (0..batch).map(|_| self.command.clone()).collect();
        self.step(self.leader, Input::Request(LogRequest::Propose { ticket: Ticket(1), commands }));
        self.run();
        assert_eq!(self.members[place(self.leader)].delivered, wanted, "{}", P::NAME);
    }

    fn settle(&mut self, commands: usize) {
        let delivered = |members: &[Member<P>; 3]| members.each_ref().map(|member| member.delivered);
        for _ in 0..100 {
            if delivered(&self.members) == [commands; 3] {
                return;
            }
            // The followers learn the commit index with the next heartbeat.
            let deadline = self.members[place(self.leader)].process.deadline();
            self.now = self.now.max(deadline.unwrap_or(self.now));
            self.step(self.leader, Input::Timeout);
            self.run();
        }
        panic!("{} has delivered {:?} of {commands}", P::NAME, delivered(&self.members));
    }
}
