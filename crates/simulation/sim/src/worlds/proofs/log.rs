//! The proofs of a replicated log. All four protocols have the same starting states and invariants.

mod cases;

use super::Invariant;
use crate::invariants::log::{Checkers, LogView};
use crate::report::event::NodeState;
use bytes::Bytes;
use litemap::LiteMap;
use std::collections::BTreeSet;
use std::marker::PhantomData;
use std::sync::Arc;
use synod_explore::{Broken, Happening, Member as Machine, Model, Monitor, Role, Run};
use synod_protocols::log::{
    self, Committed, Entries, Epoch, Index, LogConfig, LogEvent, LogLimits, LogRequest, LogStatus, Member,
    MemberPart, MembershipChange, Payload, ReplicatedLog, Ticket, Timing,
};
use synod_protocols::{NodeId, Time};
use synod_replica::LogProtocol;

/// A replicated log whose states can be shared between threads.
pub trait SharedLog: ReplicatedLog<Message: Send + Sync, Record: Send + Sync> + Send + Sync {}
impl<P: ReplicatedLog<Message: Send + Sync, Record: Send + Sync> + Send + Sync> SharedLog for P {}

/// Number of members.
const SIZE: u8 = 3;

/// The requests of clients: three commands, a read, and changes of members. One proof also has `add`.
const WORDS: &str = "x y z read remove-follower remove-leader transfer";

const COMMAND_COMMITTED: &str = "a command is committed";
const ENTRY_COMMITTED: &str = "an entry is committed";
const APPLIED_AGAIN: &str = "a member applies an entry that was applied before";
const ENTRY_SHARED: &str = "a member appends an entry that another has";
const LEADER_APPENDS: &str = "a leader appends an entry";
const LEADER_INHERITS: &str = "a leader is elected after an entry is committed";
const LEADER_ELECTED: &str = "a leader is elected";
const LEADER_CHANGED: &str = "a leader is elected after a request is committed";
const TWO_LEADERS: &str = "two members believe that they lead";
const ENTRY_REPLACED: &str = "an entry is truncated or replaced";
const WRITE_LOST: &str = "a crash loses an unsynced write";
const RESTARTED: &str = "a member restarts";
const READ_SERVED: &str = "a read is served";
const MEMBERS_CHANGED: &str = "a change of members is committed";
const VOTER_ADDED: &str = "the new member becomes a voter";

const INVARIANTS: [Invariant; 7] = [
    Invariant { name: "election safety", premise: LEADER_ELECTED },
    Invariant { name: "leader append-only", premise: LEADER_APPENDS },
    Invariant { name: "log matching", premise: ENTRY_SHARED },
    Invariant { name: "leader completeness", premise: LEADER_INHERITS },
    Invariant { name: "state-machine safety", premise: APPLIED_AGAIN },
    Invariant { name: "durability", premise: ENTRY_COMMITTED },
    Invariant { name: "linearizability of reads", premise: READ_SERVED },
];

/// Creates a model whose first `founders` members begin a cluster. The others join it. `alpha` is that of
/// Multi-Paxos.
fn model<P: SharedLog>(founders: u8, alpha: u32) -> Model {
    let monitor = LogMonitor {
        checkers: Checkers::new(LogProtocol::of::<P>(), 0..founders, SIZE, alpha),
        logs: vec![None; SIZE.into()],
        reads: LiteMap::new(),
        epochs: BTreeSet::new(),
        has_committed_request: false,
    };
    let machine = |_| Machine::new(LogRole::<P> { founders: founders.into(), alpha, protocol: PhantomData });
    let mut model = Model::new(monitor, (0..SIZE).map(machine));
    model.pause = Timing::default().election;
    model
}

fn show<P: SharedLog>(run: &Run, id: NodeId) -> Option<NodeState> {
    let (process, now) = run.process::<P>(id)?;
    let entry = |index| process.entry(index).map(|(epoch, payload)| (epoch, label(payload)));
    let state = NodeState::of_log(&process.status(), &process.members(), entry);
    Some(NodeState { up: true, applied: state.committed, fields: process.describe(now), ..state })
}

fn label(payload: &Payload) -> String {
    match payload {
        Payload::Noop => "no-op".into(),
        Payload::Membership(_) => "members".into(),
        Payload::Command(word) => String::from_utf8_lossy(word).into_owned(),
    }
}

struct LogRole<P> {
    founders: u64,
    alpha: u32,
    protocol: PhantomData<P>,
}

impl<P: SharedLog> Role<LogMonitor> for LogRole<P> {
    type Process = P;

    fn config(&self, id: NodeId, _: u64, seed: u64) -> P::Config {
        // Each entry has a message of its own, as when entries are large.
        let limits = LogLimits { alpha: self.alpha as usize, message_bytes_max: 1, ..LogLimits::default() };
        P::config(LogConfig { limits, ..LogConfig::new(id, (1..=self.founders).map(NodeId).collect(), seed) })
    }

    fn joins(&self, id: NodeId) -> bool {
        id.0 > self.founders
    }

    /// Clients turn to any member that believes that it leads.
    fn request(&self, process: &P, word: &str, number: u64) -> Option<LogRequest> {
        let status = process.status();
        if status.role != log::Role::Leader {
            return None;
        }
        let ticket = Ticket(number);
        let change = |change| LogRequest::ChangeMembership { ticket, change };
        let is_follower =
            |member: &Member| Some(member.id) != status.leader && member.part == MemberPart::Voter;
        Some(match word {
            "read" => LogRequest::Read { ticket },
            "transfer" => LogRequest::TransferLeadership { ticket, to: None },
            "add" if self.founders == u64::from(SIZE) => return None,
            "add" => change(MembershipChange::Add {
                id: NodeId(self.founders + 1),
                context: Bytes::new(),
                promote: true,
            }),
            "remove-leader" => change(MembershipChange::Remove(status.leader?)),
            "remove-follower" => {
                change(MembershipChange::Remove(process.members().into_iter().rfind(is_follower)?.id))
            }
            _ => LogRequest::Propose { ticket, commands: vec![Bytes::copy_from_slice(word.as_bytes())] },
        })
    }

    fn observe(&self, _: Time, happening: Happening<'_, P>) -> Option<Seen> {
        Some(match happening {
            Happening::Started(process) => Seen::Started(Log::of(process)),
            Happening::Stepped(process) => Seen::Stepped(Log::of(process)),
            Happening::Asked("read", number) => Seen::Read(Ticket(number)),
            Happening::Emitted(_, LogEvent::Committed(Committed { first, entries })) => {
                Seen::Committed(*first, entries.clone())
            }
            Happening::Emitted(_, LogEvent::ReadReady { ticket, index, .. }) => Seen::Served(*ticket, *index),
            Happening::Synced(records) => {
                Seen::Synced(records.iter().flatten().filter_map(P::span).next_back()?.1)
            }
            Happening::Crashed(lost) => Seen::Crashed { loses_writes: lost > 0 },
            Happening::Asked(..) | Happening::Emitted(..) => return None,
        })
    }

    fn tell(&self, event: &LogEvent) -> Option<String> {
        match event {
            LogEvent::Committed(committed) => {
                let entries = committed
                    .iter()
                    .map(|entry| format!("entry {} ({})", entry.index, label(&entry.payload)));
                Some(format!("commits {}", entries.collect::<Vec<_>>().join(" and ")))
            }
            LogEvent::ReadReady { index, .. } => Some(format!("serves the read at entry {index}")),
            LogEvent::Refused { .. } => Some("refuses a request".into()),
            LogEvent::Done { .. } | LogEvent::Members { .. } | LogEvent::Role { .. } => None,
        }
    }
}

/// The part of a member's state that the checkers read.
#[derive(Clone, Hash)]
struct Log {
    status: LogStatus,
    members: Vec<Member>,
    entries: Vec<Option<(Epoch, Payload)>>,
}

impl Log {
    fn of<P: ReplicatedLog>(process: &P) -> Log {
        let status = process.status();
        let entry = |index| process.entry(Index(index)).map(|(epoch, payload)| (epoch, payload.clone()));
        Log {
            // The checkers do not read these fields, so they must not tell states apart.
            status: LogStatus {
                ignored: 0,
                voted_for: None,
                leader: None,
                durable: Index::ZERO,
                committed_heard: Index::ZERO,
                ..status
            },
            members: process.members(),
            entries: (1..=status.last.0).map(entry).collect(),
        }
    }

    fn leads(&self) -> bool {
        self.status.role == log::Role::Leader
    }

    fn voters(&self) -> usize {
        self.members.iter().filter(|member| member.part == MemberPart::Voter).count()
    }
}

impl LogView for Log {
    fn entry(&self, index: Index) -> Option<(Epoch, &Payload)> {
        let (epoch, payload) = self.entries.get(index.0.checked_sub(1)? as usize)?.as_ref()?;
        Some((*epoch, payload))
    }
}

#[derive(Hash)]
enum Seen {
    Started(Log),
    Stepped(Log),
    /// The last position in the records of a sync.
    Synced(Index),
    Committed(Index, Entries),
    Read(Ticket),
    Served(Ticket, Index),
    Crashed {
        loses_writes: bool,
    },
}

#[derive(Clone, Hash)]
struct LogMonitor {
    checkers: Checkers,
    /// The latest state of each member that runs.
    logs: Vec<Option<Arc<Log>>>,
    /// For each open read, the last entry that was committed when it began.
    reads: LiteMap<(NodeId, Ticket), u64>,
    /// All epochs that members have entered.
    epochs: BTreeSet<Epoch>,
    /// True once an entry other than a no-op is committed.
    has_committed_request: bool,
}

impl Monitor for LogMonitor {
    type Observation = Seen;

    fn check(&mut self, id: NodeId, seen: &Seen, reached: &mut Vec<&'static str>) -> Result<(), Broken> {
        let index = id.0 as u8 - 1;
        match seen {
            Seen::Started(log) => {
                reached.push(RESTARTED);
                self.checkers.on_start(0, index, log, &log.status, Index::ZERO);
                self.remember(index, log);
            }
            Seen::Stepped(log) => self.on_step(index, log, reached),
            Seen::Synced(last) => self.checkers.on_synced(index, last.0, true),
            Seen::Committed(first, entries) => {
                self.on_commit(index, Committed { first: *first, entries: entries.clone() }, reached)
            }
            Seen::Read(ticket) => drop(self.reads.insert((id, *ticket), self.checkers.committed())),
            Seen::Served(ticket, at) => {
                reached.push(READ_SERVED);
                if let Some(committed) =
                    self.reads.remove(&(id, *ticket)).filter(|committed| at.0 < *committed)
                {
                    let detail = format!(
                        "{id} serves a read at entry {at}, but {committed} was committed before it began"
                    );
                    self.checkers.violation(0, "linearizability of reads", detail);
                }
            }
            Seen::Crashed { loses_writes } => {
                reached.extend(loses_writes.then_some(WRITE_LOST));
                self.logs[usize::from(index)] = None;
            }
        }
        match self.checkers.violations.first() {
            Some(first) => Err(Broken { invariant: first.promise, detail: first.detail.clone() }),
            None => Ok(()),
        }
    }

    fn elections(&self) -> usize {
        self.epochs.len()
    }
}

impl LogMonitor {
    fn on_step(&mut self, index: u8, log: &Log, reached: &mut Vec<&'static str>) {
        let before = self.logs[usize::from(index)].as_ref().expect("a member starts before its first step");
        if !log.entries.starts_with(&before.entries) {
            reached.push(ENTRY_REPLACED);
        }
        if log.voters() > before.voters().max(2) && log.entries.starts_with(&before.entries) {
            reached.push(VOTER_ADDED);
        }
        if log.leads() && before.leads() && log.entries.len() > before.entries.len() {
            reached.push(LEADER_APPENDS);
        }
        let is_shared = |(position, entry): (usize, &Option<_>)| {
            let has = |log: &Arc<Log>| log.entries.get(position) == Some(entry);
            !has(before) && self.logs.iter().flatten().any(has)
        };
        reached.extend(log.entries.iter().enumerate().any(is_shared).then_some(ENTRY_SHARED));
        if log.leads() && !before.leads() {
            reached.push(LEADER_ELECTED);
            reached.extend((self.checkers.committed() > 0).then_some(LEADER_INHERITS));
            reached.extend(self.has_committed_request.then_some(LEADER_CHANGED));
            reached.extend(self.logs.iter().flatten().any(|other| other.leads()).then_some(TWO_LEADERS));
        }
        self.checkers.observe(0, index, log, &log.status);
        self.remember(index, log);
    }

    fn remember(&mut self, index: u8, log: &Log) {
        self.epochs.insert(log.status.epoch);
        let before = self.logs[usize::from(index)].replace(log.clone().into());
        if before.is_none_or(|before| before.members != log.members) {
            self.checkers.on_members(index, &log.members);
        }
    }

    fn on_commit(&mut self, index: u8, committed: Committed, reached: &mut Vec<&'static str>) {
        reached.extend((committed.first.0 <= self.checkers.committed()).then_some(APPLIED_AGAIN));
        for entry in committed.iter().filter(|entry| entry.index.0 > self.checkers.committed()) {
            reached.push(ENTRY_COMMITTED);
            match entry.payload {
                Payload::Command(_) => reached.push(COMMAND_COMMITTED),
                Payload::Membership(_) => reached.push(MEMBERS_CHANGED),
                Payload::Noop => continue,
            }
            self.has_committed_request = true;
        }
        let log = self.logs[usize::from(index)].as_ref().expect("a member starts before its first event");
        self.checkers.on_committed(0, index, &committed, &log.status);
    }
}
