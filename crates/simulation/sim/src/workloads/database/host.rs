//! The members' adapters, their connections to the [server](super::server), and the faults of both.

use super::server::{Server, SessionId, Wait};
use super::{COMMIT_UNDONE, CONFIRMED, TOLD, WAIT_CANCELLED};
use crate::cluster::Cluster;
use crate::script::dice::pick;
use crate::workloads::MS;
use std::cell::RefCell;
use std::collections::BTreeMap;
use std::rc::Rc;
use synod_database::{Adapter, Continuation, Executed, Failure, Operation, Plan, Response, Step};
use synod_keyspaces::processes::ProcessMessage;
use synod_protocols::commit::{Message, TxnId};
use synod_protocols::{NodeId, Rng};
use synod_service::member::Input;
use synod_service::member::transactions::ParticipantEvent;

/// Time after which a wait for the standby is cancelled. It is shorter than the server's, like the runs.
const STATEMENT_TIMEOUT: u64 = 150 * MS;
/// Maximum delay of a message that is held up, and of the end of a session whose client has gone.
const DELAY_MAX: u64 = 400 * MS;

/// Something that happens later, with its delay in nanoseconds.
pub(super) type Later = (u64, Event);

pub(super) enum Event {
    /// An operation arrives at the primary.
    Arrive(Box<Turn>, Operation),
    /// An operation has waited for the standby since a virtual time.
    Wait(Box<Turn>, Response, Wait, u64),
    /// The result of an operation arrives at the adapter.
    Return(Box<Turn>, Result<Executed, Failure>),
    /// The primary notices that the client of a session has gone.
    Close(SessionId),
    /// The next fault begins, or the current one ends.
    Fault,
}

/// A plan that waits for an operation.
pub(super) struct Turn {
    owner: Owner,
    rest: Continuation<Option<Message>>,
}

/// The adapter that handles a message, and the way back to the sender.
struct Owner {
    member: u8,
    incarnation: u32,
    adapter: Rc<RefCell<Adapter>>,
    database: NodeId,
    sender: NodeId,
    txn: TxnId,
    session: SessionId,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Condition {
    Healthy,
    StandbyCutOff,
    Down,
}

pub(super) struct Host {
    pub(super) server: Server,
    condition: Condition,
    /// Adapters by member and incarnation. Turns keep theirs after its member has stepped down.
    adapters: BTreeMap<(u8, u32), Rc<RefCell<Adapter>>>,
    sessions: u64,
    rng: Rng,
}

impl Host {
    pub(super) fn new(rng: Rng) -> Host {
        let server = Server::default();
        Host { server, condition: Condition::Healthy, adapters: BTreeMap::new(), sessions: 0, rng }
    }

    /// Passes a message to a member's adapter.
    pub(super) fn send(
        &mut self,
        cluster: &mut Cluster<'_>,
        member: u8,
        sent: &ProcessMessage,
    ) -> Vec<Later> {
        let incarnation = cluster.incarnation(member);
        let adapter = Rc::clone(self.adapters.entry((member, incarnation)).or_default());
        let plan = adapter.borrow_mut().handle(sent.message.clone());
        let Some((plan, txn)) = plan.zip(sent.message.txn()) else { return Vec::new() };

        self.sessions += 1;
        let session = SessionId(self.sessions);
        let owner =
            Owner { member, incarnation, adapter, database: sent.to, sender: sent.from, txn, session };
        self.advance(cluster, owner, plan)
    }

    /// Asks a member's coordinator about all prepared transactions.
    pub(super) fn sweep(&self, cluster: &mut Cluster<'_>, member: u8, from: NodeId, to: NodeId) {
        for txn in self.server.primary().prepared.keys().filter(|_| self.condition != Condition::Down) {
            deliver(
                cluster,
                member,
                ProcessMessage { from, to, message: Message::Ask { txn: *txn, incarnation: 0 } },
            );
        }
    }

    pub(super) fn disconnect(&mut self, member: u8) {
        self.adapters.retain(|(owner, _), _| *owner != member);
    }

    pub(super) fn on_event(&mut self, cluster: &mut Cluster<'_>, event: Event) -> Vec<Later> {
        match event {
            Event::Arrive(turn, operation) => vec![self.on_arrive(cluster, turn, &operation)],
            Event::Wait(turn, response, wait, since) => {
                vec![self.on_wait(cluster, turn, response, wait, since)]
            }
            Event::Return(turn, _) if !turn.owner.is_alive(cluster) => vec![self.close(turn.owner.session)],
            Event::Return(turn, result) => {
                let closed = matches!(result, Err(Failure::Lost(_))).then(|| self.close(turn.owner.session));
                let Turn { owner, rest } = *turn;
                closed.into_iter().chain(self.advance(cluster, owner, rest.resume(result))).collect()
            }
            Event::Close(session) => {
                self.server.close(session);
                Vec::new()
            }
            Event::Fault => self.on_fault(cluster).into_iter().collect(),
        }
    }

    fn advance(
        &mut self,
        cluster: &mut Cluster<'_>,
        owner: Owner,
        plan: Plan<Option<Message>>,
    ) -> Vec<Later> {
        let step = plan.advance(&mut owner.adapter.borrow_mut());
        for damage in owner.adapter.borrow_mut().take_news() {
            cluster.violation("no heuristic damage without an operator", format!("{damage:?}"));
        }
        let answer = match step {
            Step::Execute(operation, rest) => {
                return vec![(
                    self.latency(cluster),
                    Event::Arrive(Box::new(Turn { owner, rest }), operation),
                )];
            }
            Step::Done(answer) => answer,
        };

        owner.adapter.borrow_mut().end_turn(owner.txn);
        cluster.note(|| format!("the adapter of n{} answers {answer:?}", owner.member + 1));
        if let Ok(Some(message)) = answer {
            if matches!(message, Message::Tell { .. }) {
                cluster.run.reach(TOLD);
            }
            deliver(
                cluster,
                owner.member,
                ProcessMessage { from: owner.database, to: owner.sender, message },
            );
        }
        vec![self.close(owner.session)]
    }

    fn on_arrive(&mut self, cluster: &mut Cluster<'_>, turn: Box<Turn>, operation: &Operation) -> Later {
        let Owner { session, txn, .. } = turn.owner;
        let breaks = self.breaks(cluster);
        let (result, wait) = match self.condition {
            Condition::Down => (Err(pick_failure(&mut self.rng, operation)), None),
            _ if breaks => (Err(lost()), None),
            _ => self.server.execute(session, txn, operation),
        };
        cluster.note(|| format!("the database executes {operation:?} for {txn}: {result:?}"));
        if *operation == Operation::Confirm && result.is_ok() {
            cluster.run.reach(CONFIRMED);
        }
        match (result, wait) {
            (Ok(response), Some(wait)) => {
                (self.latency(cluster), Event::Wait(turn, response, wait, cluster.run.now))
            }
            (result, _) => self.respond(cluster, turn, result, false),
        }
    }

    fn on_wait(
        &mut self,
        cluster: &mut Cluster<'_>,
        turn: Box<Turn>,
        response: Response,
        wait: Wait,
        since: u64,
    ) -> Later {
        if !self.server.is_waiting(wait) {
            return self.respond(cluster, turn, Err(lost()), false);
        }
        if self.condition == Condition::Healthy {
            self.server.replicate(wait);
            return self.respond(cluster, turn, Ok(response), false);
        }
        if cluster.run.now - since < STATEMENT_TIMEOUT {
            return (STATEMENT_TIMEOUT / 4, Event::Wait(turn, response, wait, since));
        }
        // The session is terminated, or only its wait is cancelled.
        if self.rng.chance(1, 3) {
            return self.respond(cluster, turn, Err(lost()), false);
        }
        cluster.run.reach(WAIT_CANCELLED);
        self.respond(cluster, turn, Ok(response), true)
    }

    fn respond(
        &mut self,
        cluster: &Cluster<'_>,
        turn: Box<Turn>,
        result: Result<Response, Failure>,
        has_cancelled_wait: bool,
    ) -> Later {
        let result = if self.breaks(cluster) { Err(lost()) } else { result };
        let result = result.map(|response| Executed { response, has_cancelled_wait });
        (self.latency(cluster), Event::Return(turn, result))
    }

    /// Cuts the standby off, and stops the primary, which then restarts or is replaced by its standby.
    fn on_fault(&mut self, cluster: &mut Cluster<'_>) -> Option<Later> {
        use Condition::{Down, Healthy, StandbyCutOff};
        if !cluster.has_faults() {
            self.condition = Healthy;
            return None;
        }
        self.condition = match self.condition {
            Healthy => pick(&mut self.rng, &[StandbyCutOff, StandbyCutOff, StandbyCutOff, Down]),
            StandbyCutOff => pick(&mut self.rng, &[Healthy, Down, Down, Down]),
            Down => pick(&mut self.rng, &[Healthy, Healthy, StandbyCutOff]),
        };

        let (text, duration_max) = match self.condition {
            Healthy => ("has its standby", 1_000 * MS),
            StandbyCutOff => ("lacks its standby", 800 * MS),
            Down if self.rng.chance(1, 4) => {
                self.server.restart();
                ("restarts", 100 * MS)
            }
            Down => {
                if self.server.fail_over() {
                    cluster.run.reach(COMMIT_UNDONE);
                }
                ("fails over", 100 * MS)
            }
        };
        cluster.note(|| format!("the database {text}"));
        let delay = self.rng.between(duration_max / 8, duration_max);
        Some((delay.min(cluster.faults_end - cluster.run.now), Event::Fault))
    }

    fn close(&mut self, session: SessionId) -> Later {
        (if self.rng.chance(1, 4) { self.rng.below(DELAY_MAX) } else { 0 }, Event::Close(session))
    }

    /// True if a connection breaks now.
    fn breaks(&mut self, cluster: &Cluster<'_>) -> bool {
        cluster.has_faults() && self.rng.chance(1, 100)
    }

    fn latency(&mut self, cluster: &Cluster<'_>) -> u64 {
        let is_held_up = cluster.has_faults() && self.rng.chance(1, 200);
        1 + self.rng.below(if is_held_up { DELAY_MAX } else { 2 * MS })
    }
}

impl Owner {
    fn is_alive(&self, cluster: &Cluster<'_>) -> bool {
        cluster.node(self.member).is_up() && cluster.incarnation(self.member) == self.incarnation
    }
}

/// Returns the failure of an operation at a server that is down. Only some may need a new connection.
fn pick_failure(rng: &mut Rng, operation: &Operation) -> Failure {
    let may_connect = matches!(operation, Operation::LookUp | Operation::Begin | Operation::End(_));
    if may_connect && rng.chance(1, 2) { Failure::Unreachable("connection refused".into()) } else { lost() }
}

fn lost() -> Failure {
    Failure::Lost("the connection was closed".into())
}

fn deliver(cluster: &mut Cluster<'_>, member: u8, message: ProcessMessage) {
    cluster.tell(member, Input::Participant(Box::new(ParticipantEvent::Message(message))));
}
