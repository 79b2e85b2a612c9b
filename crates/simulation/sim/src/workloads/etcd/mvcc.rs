//! Clients of the multi-version store: ranges, transactions, range deletions, local reads, large values,
//! revocations of leases, and compactions. [`MvccChecker`] checks their responses.

mod requests;

use super::Alarm;
use super::Etcd;
use crate::cluster::Cluster;

use super::{Caller, Output};
use crate::cluster::situations as situation;
use crate::invariants::mvcc::{Answer, Call, Keys, MvccChecker};
use crate::report::situations::Situation;
use crate::script::dice::{Purpose, dice};
pub(super) use requests::all_keys;
use synod_etcd::proto::etcdserverpb::{RangeRequest, RangeResponse, ResponseHeader};
use synod_etcd::{Code, Command, LARGE_VALUE_BYTES_MIN, Refusal, Response, service};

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

/// Returns the pairs of a response by their keys.
pub(super) fn keys_of(response: RangeResponse) -> Keys {
    response.kvs.into_iter().map(|pair| (pair.key.clone(), pair)).collect()
}

impl Etcd {
    /// Sends a client's next request, unless it waits for an answer.
    pub(super) fn on_mvcc_client(&mut self, cluster: &mut Cluster<'_>, client: u16) {
        let now = cluster.run.now;
        let election = cluster.run.script.election.0;
        let mut rng = dice(cluster.run.script.seed, Purpose::Mvcc, client.into(), 0, now);
        let pause = election / REQUESTS_PER_ELECTION;
        self.alarms.set(cluster, rng.between(pause, 2 * pause), Alarm::Mvcc(client));
        let waiting = &mut self.mvcc.waiting[usize::from(client)];
        if waiting.is_some_and(|(_, until)| now < until) {
            return;
        }
        let Some(index) = cluster.any_member(0, &mut rng) else { return };
        let number = self.mvcc.checker.next_number();
        let call = requests::draw(rng, &self.mvcc.checker);
        *waiting = Some((number, now + WAIT_ELECTIONS * election));
        self.mvcc.checker.begin(call.clone());
        cluster.run.note_digest(11, index.into(), number as u64);
        let at = (index, Caller::Mvcc(number));
        match call {
            Call::Read(range) => self.call_range(cluster, at, &RangeRequest { serializable: false, ..range }),
            Call::LocalRead(range) => {
                self.call_range(cluster, at, &RangeRequest { serializable: true, ..range })
            }
            Call::Write(command) => self.call_command(cluster, at, &command),
        }
    }

    pub(super) fn on_mvcc_output(&mut self, cluster: &mut Cluster<'_>, number: usize, output: Output) {
        let Output::Done(result) = output else { return };
        for waiting in &mut self.mvcc.waiting {
            waiting.take_if(|(awaited, _)| *awaited == number);
        }
        let mut answer = match result {
            Err(refusal) if refusal == Refusal::TIMEOUT => return,
            // The member or its users have refused it, not the store.
            Err(refusal)
                if matches!(refusal.code, Code::Unavailable | Code::ResourceExhausted)
                    || [Refusal::USER_EMPTY, Refusal::AUTH_CHANGED, Refusal::CORRUPT].contains(&refusal) =>
            {
                return self.mvcc.checker.on_failed(number);
            }
            Err(refusal) => Answer::Refused(refusal),
            Ok(service::Response::Command(response)) => Answer::Written(response),
            Ok(service::Response::ReadTxn(txn)) => Answer::Written(Response::Txn(txn)),
            Ok(service::Response::Range(range)) => Answer::Read(range),
            Ok(other) => unreachable!("a request for keys was answered by {other:?}"),
        };
        // The model knows no members.
        let keep_revision = |header: &mut ResponseHeader| {
            *header = ResponseHeader { revision: header.revision, ..ResponseHeader::default() };
        };
        match &mut answer {
            Answer::Read(range) => keep_revision(range.header.get_or_insert_default()),
            Answer::Written(response) => keep_revision(response.header_mut()),
            Answer::Refused(_) => {}
        }
        for situation in situations_of(&self.mvcc.checker, number, &answer) {
            cluster.run.reach(situation);
        }
        if let Some(why) = self.mvcc.checker.on_answer(number, answer) {
            cluster.violation("key-value model", why);
        }
    }

    /// Reads the revisions that this member is the first to reach. They cannot be compacted yet, because
    /// clients compact only revisions that they have seen.
    pub(super) fn observe_revisions(&mut self, cluster: &mut Cluster<'_>, index: u8) {
        let checker = &mut self.mvcc.checker;
        let member = &cluster.nodes[usize::from(index)];
        let is_needed = cluster.run.script.mvcc > 0 || cluster.run.script.drills.is_some();
        // Damage can stop an entry halfway. The member serves nothing of that state.
        let Some(replica) = member.trusted().filter(|_| is_needed) else { return };
        let store = replica.machine().store();
        checker.observed.compacted = checker.observed.compacted.max(store.compacted_revision().0);
        let mut checked = Ok(());
        for revision in checker.observed.current + 1..=store.revision().0 {
            let keys = store.range(&all_keys(revision)).map(keys_of).unwrap_or_else(|error| {
                checked = Err(format!("n{} cannot read its new revision {revision}: {error}", index + 1));
                Keys::new()
            });
            checker.observe(keys);
        }
        cluster.require("key-value model", checked);
    }

    /// Looks for changes that no request explains, at the end of a run.
    pub(super) fn check_mvcc(&mut self, cluster: &mut Cluster<'_>) {
        if let Some(why) = self.mvcc.checker.unexplained() {
            cluster.violation("key-value model", why);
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
            let before = checker.keys_at(revision - 1);
            let after = checker.keys_at(revision);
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
