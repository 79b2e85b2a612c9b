//! Clients of the multi-version store: ranges, transactions, range deletions, local reads, large values,
//! revocations of leases, and compactions. [`MvccChecker`] checks their responses.

mod requests;

use super::World;
use super::clients::Machine;
use super::member::Membership;
use super::situations as situation;
use crate::engine::queue::Due;
use crate::invariants::mvcc::{Answer, Call, Keys, MvccChecker};
use crate::report::situations::Situation;
use crate::script::dice::{Purpose, dice};
pub(super) use requests::all_keys;
use synod_etcd::proto::etcdserverpb::RangeResponse;
use synod_etcd::{Command, LARGE_VALUE_BYTES_MIN, Refusal, Response, kv};
use synod_protocols::log::Ticket;
use synod_replica::{ClientError, Input, Outcome, Request};
use synod_service::Query;

/// Tickets of these clients, between those of the operator and of the clients with leases.
const TICKETS: std::ops::Range<u64> = 1 << 36..1 << 37;
/// Time after which a client sends its next request without an answer, in election timeouts. A later answer
/// is still checked.
const WAIT_ELECTIONS: u64 = 3;
/// Maximum number of requests of one client in an election timeout.
const REQUESTS_PER_ELECTION: u64 = 6;

#[derive(Debug)]
pub(super) struct MvccClients {
    pub(super) checker: MvccChecker,
    /// Number of the request that each client waits for, and the virtual time until which it waits.
    waiting: Vec<Option<(usize, u64)>>,
}

impl MvccClients {
    pub(super) fn new(clients: u16) -> MvccClients {
        MvccClients { checker: MvccChecker::new(), waiting: vec![None; clients.into()] }
    }
}

/// Returns the number of a request, or `None` if the ticket belongs to others.
pub(super) fn request_of(ticket: Ticket) -> Option<usize> {
    TICKETS.contains(&ticket.0).then(|| (ticket.0 - TICKETS.start) as usize)
}

/// Returns the pairs of a response by their keys.
pub(super) fn keys_of(response: RangeResponse) -> Keys {
    response.kvs.into_iter().map(|pair| (pair.key.clone(), pair)).collect()
}

impl World<'_> {
    pub(super) fn begin_mvcc(&mut self) {
        for client in 0..self.run.script.mvcc {
            self.run.queue.push(0, Due::Mvcc { client });
        }
    }

    /// Sends a client's next request, unless it waits for an answer.
    pub(super) fn on_mvcc_client(&mut self, client: u16) {
        let (now, election) = (self.run.now, self.run.script.election.0);
        let mut rng = dice(self.run.script.seed, Purpose::Mvcc, client.into(), 0, now);
        let pause = election / REQUESTS_PER_ELECTION;
        self.run.queue.push(now + rng.between(pause, 2 * pause), Due::Mvcc { client });
        let waiting = &mut self.mvcc.waiting[usize::from(client)];
        if waiting.is_some_and(|(_, until)| now < until) {
            return;
        }
        let size = self.members.len() as u64;
        let first = rng.below(size);
        let serves = |index: &u8| {
            let member = &self.members[usize::from(*index)];
            member.is_up() && member.membership != Membership::Removed
        };
        let Some(index) = (0..size).map(|i| ((first + i) % size) as u8).find(serves) else { return };
        let (number, call) = (self.mvcc.checker.next_number(), requests::draw(rng, &self.mvcc.checker));
        *waiting = Some((number, now + WAIT_ELECTIONS * election));
        let request = match call.clone() {
            Call::Read(range) => Request::Read(Query::Store(kv::Query::Range(range))),
            Call::LocalRead(range) => Request::LocalRead(Query::Store(kv::Query::Range(range))),
            Call::Write(command) => Request::Command(command.encode()),
        };
        self.mvcc.checker.begin(call);
        let ticket = Ticket(TICKETS.start + number as u64);
        self.run.note_digest(11, index.into(), ticket.0);
        self.feed(index, Input::Client { ticket, request });
    }

    pub(super) fn on_mvcc_reply(&mut self, number: usize, outcome: Outcome<Machine>) {
        for waiting in &mut self.mvcc.waiting {
            waiting.take_if(|(awaited, _)| *awaited == number);
        }
        let answer = match outcome {
            Outcome::Failed(ClientError::Timeout) => return,
            Outcome::Failed(_) => return self.mvcc.checker.on_failed(number),
            Outcome::Applied { response: synod_service::Response::Store(result), .. } => {
                result.map_or_else(Answer::Refused, Answer::Written)
            }
            Outcome::Answered {
                answer: synod_service::Answer::Store(Ok(kv::Answer::Range(range))), ..
            } => Answer::Read(range),
            Outcome::Answered { answer: synod_service::Answer::Store(Err(refusal)), .. } => {
                Answer::Refused(refusal)
            }
            other => unreachable!("a request for keys was answered by {other:?}"),
        };
        for situation in situations_of(&self.mvcc.checker, number, &answer) {
            self.run.reach(situation);
        }
        if let Some(why) = self.mvcc.checker.on_answer(number, answer) {
            self.checkers.violation(self.run.now, "key-value model", why);
        }
    }

    /// Reads the revisions that this member is the first to reach. They cannot be compacted yet, because
    /// clients compact only revisions that they have seen.
    pub(super) fn observe_revisions(&mut self, index: u8) {
        let (checker, member) = (&mut self.mvcc.checker, &self.members[usize::from(index)]);
        let is_needed = self.run.script.mvcc > 0 || self.run.script.drills.is_some();
        let Some(replica) = member.node.as_ref().filter(|_| is_needed) else { return };
        let store = replica.machine().store();
        checker.observed.compacted = checker.observed.compacted.max(store.compacted_revision().0);
        for revision in checker.observed.current + 1..=store.revision().0 {
            let keys = store.range(&all_keys(revision)).map(keys_of).unwrap_or_else(|error| {
                let why = format!("n{} cannot read its new revision {revision}: {error}", index + 1);
                self.checkers.violation(self.run.now, "key-value model", why);
                Keys::new()
            });
            checker.observe(keys);
        }
    }

    /// Looks for changes that no request explains, at the end of a run.
    pub(super) fn check_mvcc(&mut self) {
        if let Some(why) = self.mvcc.checker.unexplained() {
            self.checkers.violation(self.run.now, "key-value model", why);
        }
    }
}

/// Returns the situations that an answer shows, before the checker has seen it.
fn situations_of(checker: &MvccChecker, number: usize, answer: &Answer) -> Vec<Situation> {
    let mut found = Vec::new();
    let mut add = |situation, is_reached: bool| found.extend(is_reached.then_some(situation));
    match (checker.call(number), answer) {
        (Call::Read(request) | Call::LocalRead(request), Answer::Read(response)) => {
            let current = response.header.as_ref().map_or(0, |header| header.revision);
            let is_local = matches!(checker.call(number), Call::LocalRead(_));
            let is_old = |pair: &_| !checker.keys_at(current).values().any(|now| now == pair);
            let mut large = response.kvs.iter().filter(|pair| pair.value.len() >= LARGE_VALUE_BYTES_MIN);
            add(situation::RANGE_LIMITED, response.more);
            add(situation::LOCAL_READ_STALE, is_local && current < checker.acknowledged.current);
            add(situation::COMPACTED_REVISION_READ, request.revision == checker.acknowledged.compacted);
            add(situation::OLD_LARGE_VALUE_READ, large.any(is_old));
        }
        (Call::Read(_), Answer::Refused(refusal)) => {
            add(situation::READ_COMPACTED, *refusal == Refusal::COMPACTED);
        }
        (Call::Write(Command::Put(_)), Answer::Refused(_)) => add(situation::PUT_WITHOUT_LEASE, true),
        (Call::Write(command), Answer::Written(response)) => {
            let revision = response.clone().header_mut().revision;
            let (before, after) = (checker.keys_at(revision - 1), checker.keys_at(revision));
            match (command, response) {
                (_, Response::DeleteRange(deletion)) => add(situation::RANGE_DELETED, deletion.deleted > 1),
                (_, Response::Txn(txn)) => {
                    add(situation::COMPARISON_FAILED, !txn.succeeded);
                    let written = after.values().filter(|pair| pair.mod_revision == revision);
                    add(situation::KEYS_WRITTEN_TOGETHER, written.count() > 1);
                }
                (Command::LeaseRevoke(revoke), _) => {
                    add(situation::LEASE_KEYS_REVOKED, before.values().any(|pair| pair.lease == revoke.id));
                }
                _ => {}
            }
        }
        _ => {}
    }
    found
}
