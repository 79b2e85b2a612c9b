//! The proofs of two-phase commit, three-phase commit and sagas: two banks, and a coordinator.

use super::actor::{BankRequest, Lens, Told};
use super::gateway::behind_gateway;
use super::parts::{self, Part};
use super::world::transfer;
use super::{BALANCE, Protocol};
use crate::invariants::atomicity::Decisions;
use crate::report::event::NodeState;
use crate::worlds::proofs::{Invariant, Proof, words};
use std::time::Duration;
use synod_explore::{Bounds, Broken, Happening, Member, Model, Monitor, Role, Run};
use synod_protocols::commit::Decision;
use synod_protocols::log::Ticket;
use synod_protocols::{NodeId, Process, Time};

const BANKS: [NodeId; 2] = [NodeId(1), NodeId(2)];
const COORDINATOR: NodeId = NodeId(3);

/// Time after which a bank that still holds its locks counts as blocked. Both protocols have then used all
/// their timeouts at least twice.
const BLOCKED_AFTER: Duration = Duration::from_secs(3);

const COMMITTED: &str = "a transfer commits";
const ABORTED: &str = "a transfer aborts";
const CRASHED_IN_DOUBT: &str = "a member crashes while a bank holds locks";
const DECIDED_ALONE: &str = "a bank learns the outcome while the coordinator is down";
const CRASHED_MIDWAY: &str = "the orchestrator crashes while money is under way";
const COMPARED: &str = "the outcome of a transfer is reported again";
const COUNTED: &str = "the money is counted after a transfer";
const WRITE_LOST: &str = "a crash loses an unsynced write";
const REFUSED_AFTER_WORK: &str = "a gateway refuses a request whose work its bank has done";

const ATOMICITY: Invariant = Invariant { name: "atomicity", premise: COMPARED };
const CONSERVATION: Invariant = Invariant { name: "conservation of money", premise: COUNTED };
const NON_BLOCKING: Invariant = Invariant { name: "non-blocking", premise: CRASHED_IN_DOUBT };

/// The case in which the banks are behind gateways.
const REFUSAL: &str = "refusal";

/// Returns the proofs of a protocol, if it has any.
pub(crate) fn proofs(protocol: Protocol) -> Option<Vec<Proof>> {
    let crashes = Bounds { requests: words("transfer"), crashes: 2, restarts: 2, ..Bounds::default() };
    let slow = Bounds {
        timeouts: 2,
        pauses: 1,
        duplicates: 1,
        stalls: 1,
        crashes: 1,
        restarts: 1,
        ..crashes.clone()
    };
    let timely = |case, bounds, required| {
        let mut proof = proof(protocol, case, bounds, required);
        proof.model.is_timely = true;
        proof
    };
    // A bank with locks always has a timer, so with this many timeouts it reaches `BLOCKED_AFTER`.
    let for_ever = Bounds { timeouts: u8::MAX, crashes: 1, restarts: 0, ..crashes.clone() };
    let blocking = timely("blocking", for_ever, vec![COMMITTED, DECIDED_ALONE]);
    // No duplicates: a coordinator can know only of the attempts that it has made itself.
    let redeployed = Bounds {
        requests: words("transfer redeploy"),
        timeouts: 3,
        crashes: 1,
        restarts: 1,
        ..crashes.clone()
    };
    let refusal =
        || proof(protocol, REFUSAL, redeployed.clone(), vec![COMMITTED, ABORTED, REFUSED_AFTER_WORK]);
    Some(match protocol {
        Protocol::TwoPhase => vec![
            proof(
                protocol,
                "crashes",
                slow,
                vec![COMMITTED, ABORTED, CRASHED_IN_DOUBT, DECIDED_ALONE, WRITE_LOST],
            ),
            refusal(),
            Proof { is_negative: true, ..blocking },
        ],
        Protocol::ThreePhase => {
            let partition = Bounds { timeouts: 8, partitions: 1, crashes: 0, restarts: 0, ..crashes.clone() };
            vec![
                timely(
                    "crashes",
                    Bounds { timeouts: 8, duplicates: 1, ..crashes },
                    vec![COMMITTED, ABORTED, DECIDED_ALONE],
                ),
                blocking,
                Proof { is_negative: true, ..timely("partition", partition, vec![COMMITTED, ABORTED]) },
            ]
        }
        Protocol::Saga => {
            let bounds = Bounds { timeouts: 4, crashes: 2, restarts: 2, ..slow };
            vec![
                proof(protocol, "crashes", bounds, vec![COMMITTED, ABORTED, CRASHED_MIDWAY, WRITE_LOST]),
                refusal(),
            ]
        }
        Protocol::None | Protocol::Avoid | Protocol::Replicated => return None,
    })
}

fn proof(protocol: Protocol, case: &'static str, bounds: Bounds, required: Vec<&'static str>) -> Proof {
    let is_timed = case == "blocking";
    let has_gateways = case == REFUSAL;
    let bank = |id| match protocol {
        Protocol::TwoPhase if has_gateways => {
            machine(behind_gateway(parts::participant(id, &[id])), is_timed)
        }
        Protocol::Saga if has_gateways => machine(behind_gateway(parts::service(id)), is_timed),
        Protocol::TwoPhase => machine(parts::participant(id, &[id]), is_timed),
        Protocol::ThreePhase => machine(parts::site(id, &[id]), is_timed),
        _ => machine(parts::service(id), is_timed),
    };
    let coordinator = match protocol {
        Protocol::TwoPhase => machine(parts::coordinator(COORDINATOR), is_timed),
        Protocol::ThreePhase => machine(parts::site(COORDINATOR, &[]), is_timed),
        _ => machine(parts::orchestrator(COORDINATOR), is_timed),
    };
    let (members, shows): (Vec<_>, Vec<_>) = BANKS.map(bank).into_iter().chain([coordinator]).unzip();
    Proof {
        protocol: protocol.to_string(),
        case,
        start: "n1 and n2 are banks with $100 each, and n3 coordinates",
        bounds,
        words: words(if has_gateways {
            "transfer reverse overdraft redeploy"
        } else {
            "transfer reverse overdraft"
        }),
        invariants: [ATOMICITY, CONSERVATION].into_iter().chain(is_timed.then_some(NON_BLOCKING)).collect(),
        required,
        is_negative: false,
        model: Model::new(BankMonitor::default(), members),
        prepare: Box::new(|_| Ok(())),
        show: Box::new(move |run, id| shows[id.0 as usize - 1](run)),
    }
}

type Show = Box<dyn Fn(&Run) -> Option<NodeState>>;

fn machine<P: Process + 'static>(part: Part<P>, is_timed: bool) -> (Member<BankMonitor>, Show)
where
    BankRole<P>: Role<BankMonitor>,
{
    let Part { id, lens: Lens { balances, locks, .. }, .. } = part;
    let show = move |run: &Run| {
        let (process, _) = run.process::<P>(id)?;
        let mut fields: Vec<_> =
            balances(process).values().map(|balance| ("balance", format!("${balance}"))).collect();
        fields.extend(locks(process).into_iter().map(|account| ("lock", format!("account {account}"))));
        let role = if id == COORDINATOR { "leader" } else { "follower" };
        let members = BANKS.iter().chain([&COORDINATOR]).map(|id| (id.to_string(), "voter")).collect();
        Some(NodeState { up: true, role, members, fields, ..NodeState::default() })
    };
    (Member::new(BankRole { part, is_timed }), Box::new(show))
}

struct BankRole<P: Process> {
    part: Part<P>,
    /// True if the monitor measures how long locks are held.
    is_timed: bool,
}

impl<P> Role<BankMonitor> for BankRole<P>
where
    P: Process<Config: Send + Sync, Message: Send + Sync, Record: Send + Sync, Event: Send + Sync, Ask = ()>,
    P: Send + Sync + 'static,
{
    type Process = P;

    fn config(&self, _: NodeId, _: u64, _: u64) -> P::Config {
        self.part.config.clone()
    }

    fn request(&self, process: &P, word: &str, number: u64) -> Option<P::Request> {
        let [first, second] = BANKS;
        let branches = match word {
            "redeploy" => return (self.part.lens.request)(process, Ticket(number), &BankRequest::Redeploy),
            _ if self.part.id != COORDINATOR => return None,
            "reverse" => transfer(second, first, 20),
            "overdraft" => transfer(first, second, 10 * BALANCE),
            _ => transfer(first, second, 30),
        };
        (self.part.lens.request)(process, Ticket(number), &BankRequest::Run(branches))
    }

    fn observe(&self, now: Time, happening: Happening<'_, P>) -> Option<Seen> {
        let lens = &self.part.lens;
        Some(match happening {
            Happening::Started(process) | Happening::Stepped(process) => {
                let has_locks = !(lens.locks)(process).is_empty();
                Seen::Holds(Holdings {
                    money: (lens.balances)(process).values().sum(),
                    has_locks,
                    has_sagas: !(lens.open_sagas)(process).is_empty(),
                    locked_at: (has_locks && self.is_timed).then_some(now),
                })
            }
            Happening::Emitted(_, event) => match (lens.told)(event.clone()) {
                Told::Decided(name, decision, _) => Seen::Decided(name, decision),
                Told::Ended(name, decision) => Seen::Applied(name, decision),
                Told::Intercepted => Seen::Intercepted,
                _ => return None,
            },
            Happening::Crashed(lost) => Seen::Crashed { loses_writes: lost > 0 },
            Happening::Asked(..) | Happening::Synced(_) => return None,
        })
    }

    fn tell(&self, event: &P::Event) -> Option<String> {
        match (self.part.lens.told)(event.clone()) {
            Told::Decided(_, decision, _) => Some(format!("decides to {decision}")),
            Told::Ended(_, decision) => Some(format!("{decision}s")),
            Told::Intercepted => Some("has its gateway refuse the request".to_owned()),
            _ => None,
        }
    }
}

#[derive(Clone, Copy, Hash)]
struct Holdings {
    money: u64,
    has_locks: bool,
    has_sagas: bool,
    /// A time at which the locks were held, if that is measured. The monitor keeps the earliest.
    locked_at: Option<Time>,
}

#[derive(Hash)]
enum Seen {
    Holds(Holdings),
    Decided(String, Decision),
    Applied(String, Decision),
    Intercepted,
    Crashed { loses_writes: bool },
}

#[derive(Clone, Default, Hash)]
struct BankMonitor {
    decisions: Decisions,
    /// The state of each member that runs.
    members: [Option<Holdings>; 3],
}

impl Monitor for BankMonitor {
    type Observation = Seen;

    fn check(&mut self, id: NodeId, seen: &Seen, reached: &mut Vec<&'static str>) -> Result<(), Broken> {
        let split = |detail| Broken { invariant: ATOMICITY.name, detail };
        let [.., coordinator] = self.members;
        if let Seen::Decided(name, _) | Seen::Applied(name, _) = seen {
            reached.extend(self.decisions.is_decided(name).then_some(COMPARED));
        }
        match seen {
            Seen::Holds(holdings) => return self.on_step(id, *holdings, reached),
            Seen::Decided(name, decision) => {
                reached.push(if *decision == Decision::Commit { COMMITTED } else { ABORTED });
                self.decisions.on_decided(id, name, *decision).map_err(split)?;
            }
            Seen::Applied(name, decision) => {
                reached.extend(coordinator.is_none().then_some(DECIDED_ALONE));
                self.decisions.on_applied(id, name, *decision).map_err(split)?;
                self.decisions.on_decided(id, name, *decision).map_err(split)?;
                self.check_money(reached)?;
            }
            Seen::Intercepted => {
                let bank = self.members[id.0 as usize - 1];
                let has_worked = bank.is_some_and(|bank| bank.has_locks || bank.money != BALANCE);
                reached.extend(has_worked.then_some(REFUSED_AFTER_WORK));
            }
            Seen::Crashed { loses_writes } => {
                let is_midway = coordinator.is_some_and(|own| own.has_sagas)
                    && self.total().is_some_and(|sum| sum < 2 * BALANCE);
                reached.extend((is_midway && id == COORDINATOR).then_some(CRASHED_MIDWAY));
                reached.extend(
                    self.members.iter().flatten().any(|bank| bank.has_locks).then_some(CRASHED_IN_DOUBT),
                );
                reached.extend(loses_writes.then_some(WRITE_LOST));
                self.members[id.0 as usize - 1] = None;
            }
        }
        Ok(())
    }
}

impl BankMonitor {
    fn on_step(&mut self, id: NodeId, now: Holdings, reached: &mut Vec<&'static str>) -> Result<(), Broken> {
        let own = &mut self.members[id.0 as usize - 1];
        let has_ended = own.is_some_and(|before| before.has_locks) && !now.has_locks;
        let since = own.and_then(|before| before.locked_at);
        *own = Some(Holdings { locked_at: now.locked_at.and(since).or(now.locked_at), ..now });
        if now.locked_at.zip(since).is_some_and(|(now, since)| now.since(since) >= BLOCKED_AFTER) {
            let detail = format!("{id} has held its locks for {BLOCKED_AFTER:?}, and still cannot decide");
            return Err(Broken { invariant: NON_BLOCKING.name, detail });
        }
        // The event of the outcome follows. If it splits the transaction, that explains a wrong total.
        if has_ended { Ok(()) } else { self.check_money(reached) }
    }

    fn check_money(&self, reached: &mut Vec<&'static str>) -> Result<(), Broken> {
        let is_idle = self.members.iter().flatten().all(|member| !member.has_locks && !member.has_sagas);
        let is_counted = is_idle && self.total().is_some() && !self.decisions.is_empty();
        reached.extend(is_counted.then_some(COUNTED));
        match self.total() {
            Some(total) if is_idle && total != 2 * BALANCE => {
                let detail = format!(
                    "no transfer is in progress, but the banks have ${total} instead of ${}",
                    2 * BALANCE
                );
                Err(Broken { invariant: CONSERVATION.name, detail })
            }
            _ => Ok(()),
        }
    }

    /// Returns the money in all banks, if all members run.
    fn total(&self) -> Option<u64> {
        self.members.iter().map(|member| Some(member.as_ref()?.money)).sum()
    }
}
