//! Clients of `synod lock`. They claim, renew, write, release and pause, and write with old sequencers.
//!
//! A reference state applies the log without faults. [`Holders`] judges it, and every response of a member
//! must equal its own. A client whose [`Estimate`] is safe must be a holder.

use super::super::leases::guaranteed;
use super::holders::{Departure, Holder, Holders, check_fenced};
use super::{Cluster, Workload, rng_of};
use crate::report::situations::situations;
use crate::script::Script;
use bytes::Bytes;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::PutRequest;
use synod_locks::{Claim, Command, Estimate, Locks, Mode, Owner, Refusal, Sequencer, Standing, Status};
use synod_protocols::log::Index;
use synod_protocols::{Rng, Time, Wire};
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::DataModel;
use synod_replica::{Outcome, Request, StateMachine, WallTime};
use synod_service::{Answer, Machine, Query, Response};

situations! {
    /// Situations of claims and their clients.
    ALL {
        SHARED = "lock shared by several holders",
        HANDED_OVER = "lock given to a waiting claim",
        CLAIM_REPEATED = "claim repeated with its idempotency key",
        CLAIM_DELAYED = "claim refused in a lock-delay",
        RESUMED = "holder safe again after jeopardy",
        LOST = "lock lost after jeopardy",
    }
}

const NAMES: [&str; 2] = ["a", "ab"];
const CLIENTS: u32 = 6;
const MS: u64 = 1_000_000;
const TTL_MS: u64 = 500;
const DELAYS_MS: [u64; 3] = [0, 200, 700];
const GRACE: Duration = Duration::from_secs(2);

pub(super) struct LockWorkload {
    clients: Vec<Client>,
    /// Client, its attempt and the virtual time of each request, by its ticket.
    sent: Vec<(usize, u64, Time)>,
    reference: Machine,
    /// Responses of the reference, see [`comparable`].
    responses: BTreeMap<Index, Option<Response>>,
    /// The claims that have not ended.
    claims: BTreeMap<Owner, Status>,
    holders: Holders,
}

struct Client {
    rng: Rng,
    /// Number of claims that the client has left behind. Later responses about them are ignored.
    attempt: u64,
    /// The claim's command and the time of its first transmission, until it is answered.
    claiming: Option<(Command, Time)>,
    claim: Option<(Status, Estimate)>,
    is_in_jeopardy: bool,
    /// Its latest sequencer, which may be stale.
    sequencer: Option<Sequencer>,
}

impl LockWorkload {
    pub(super) fn new(script: &Script) -> LockWorkload {
        let client = |number: u32| Client {
            rng: rng_of(script, number.into()),
            attempt: 0,
            claiming: None,
            claim: None,
            is_in_jeopardy: false,
            sequencer: None,
        };
        LockWorkload {
            clients: (0..CLIENTS).map(client).collect(),
            sent: Vec::new(),
            reference: Machine::open(AnyMap::new(MemoryState::default())).expect("it is empty"),
            responses: BTreeMap::new(),
            claims: BTreeMap::new(),
            holders: Holders::default(),
        }
    }

    fn is_holder(&self, Sequencer { lock, generation, claim, .. }: &Sequencer) -> bool {
        self.holders.of(lock).iter().any(|holder| (holder.owner, holder.generation) == (*claim, *generation))
    }

    /// Reads all claims after a command, and judges their locks.
    fn observe(&mut self, cluster: &mut Cluster<'_, '_>, command: &Command) -> Result<(), String> {
        let locks = self.reference.locks();
        let status = |id: &Owner| Some((*id, locks.status(*id).expect("memory does not fail")?));
        self.claims = self.claims.keys().filter_map(status).collect();
        let departure = |owner: Owner| match command {
            Command::Release { id, has_failed: false } if *id == owner.0 => Some(Departure::Released),
            _ => (!self.claims.contains_key(&owner)).then_some(Departure::Failed),
        };
        for name in NAMES {
            let claims = self.claims.values().filter(|status| status.claim.lock == name);
            if !claims.clone().is_sorted_by_key(|status| status.sequencer.is_none()) {
                return Err(format!("a claim on {name} has overtaken an earlier one"));
            }
            let holder = |Status { id, claim, sequencer }: &Status| {
                let generation = sequencer.as_ref()?.generation;
                Some(Holder { owner: *id, mode: claim.mode, generation, delay: claim.delay_ms * MS })
            };
            self.holders.observe(cluster.run, name, claims.filter_map(holder).collect(), departure)?;
            if self.holders.of(name).len() > 1 {
                cluster.run.reach(SHARED);
            }
        }
        self.holders.observe_term(cluster.run, locks.table().leases().term());
        Ok(())
    }

    fn check_jeopardy(&self, cluster: &mut Cluster<'_, '_>) {
        for (status, estimate) in self.clients.iter().filter_map(|client| client.claim.as_ref()) {
            if let Some(lost) = status.sequencer.as_ref().filter(|sequencer| !self.is_holder(sequencer))
                && estimate.standing(Time(cluster.run.now)) == Standing::Safe
            {
                cluster.require("jeopardy", Err(format!("a client still works with the lost lock {lost}")));
            }
        }
    }
}

impl Workload for LockWorkload {
    fn begin(&mut self, cluster: &mut Cluster<'_, '_>) {
        (0..CLIENTS).for_each(|client| cluster.set_alarm(MS, client));
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_, '_>, number: u32) {
        let client = &mut self.clients[number as usize];
        let is_paused = client.rng.chance(1, 20);
        let pause_ms = if is_paused { client.rng.below(2 * TTL_MS) } else { client.rng.between(10, 80) };
        cluster.set_alarm(1 + pause_ms * MS, number);
        client.follow_standing(cluster);
        let Some(member) = cluster.any_member(&mut client.rng) else { return };
        let now = Time(cluster.run.now);
        for request in client.next_requests(now) {
            cluster.request(member, self.sent.len() as u64, request);
            self.sent.push((number as usize, client.attempt, now));
        }
    }

    fn on_command(&mut self, cluster: &mut Cluster<'_, '_>, index: Index, time: WallTime, entry: Bytes) {
        if !entry.first().is_some_and(|tag| Locks::TAGS.contains(tag)) {
            return;
        }
        let response = self.reference.apply(index, time, entry.clone()).expect("memory does not fail");
        if let Response::Locks(Ok(Some(status))) = &response
            && self.claims.insert(status.id, status.clone()).is_some()
        {
            cluster.run.reach(CLAIM_REPEATED);
        }
        if let Some((sequencer, _)) = Sequencer::from_log(&entry) {
            let is_accepted = matches!(response, Response::Store(_));
            let checked = check_fenced(cluster.run, self.is_holder(&sequencer), is_accepted);
            cluster.require("sequencers", checked);
        } else if let Some(command) = Command::from_log(&entry) {
            let checked = self.observe(cluster, &command);
            cluster.require("locks", checked);
            self.check_jeopardy(cluster);
        }
        self.responses.insert(index, comparable(&response));
    }

    fn on_turn(&mut self, cluster: &mut Cluster<'_, '_>, member: u8, replies: Vec<(u64, Outcome<Machine>)>) {
        for (ticket, outcome) in replies {
            if let Outcome::Applied { index, response, .. } = &outcome
                && self.responses.get(index) != Some(&comparable(response))
            {
                let name = member + 1;
                let expected = self.responses.get(index);
                cluster.require("locks", Err(format!("n{name} responded {response:?}, not {expected:?}")));
            }
            let (number, attempt, sent) = self.sent[ticket as usize];
            if self.clients[number].attempt == attempt {
                self.clients[number].on_reply(cluster, sent, outcome);
                self.check_jeopardy(cluster);
            }
        }
    }

    fn on_lost(&mut self, _: &mut Cluster<'_, '_>, _: u8) {}

    fn on_bumped(&mut self, cluster: &mut Cluster<'_, '_>, successor: &Machine) {
        let checked = self.holders.check_successor(cluster.run, successor.locks().table());
        cluster.require("restore", checked);
        for stale in self.clients.iter().flat_map(|client| &client.sequencer) {
            if !self.is_holder(stale) && successor.locks().is_valid(stale) == Ok(true) {
                cluster.require("restore", Err(format!("the stale sequencer {stale} is valid again")));
            }
        }
    }

    fn finish(&mut self, cluster: &mut Cluster<'_, '_>, calm_since: Option<u64>) {
        let checked = calm_since.map_or(Ok(()), |since| self.holders.check_progress(cluster.run, since));
        cluster.require("locks", checked);
    }
}

impl Client {
    fn follow_standing(&mut self, cluster: &mut Cluster<'_, '_>) {
        let Some((status, estimate)) = &self.claim else { return };
        let standing = estimate.standing(Time(cluster.run.now));
        if self.is_in_jeopardy && standing != Standing::Jeopardy {
            cluster.run.reach(if standing == Standing::Safe { RESUMED } else { LOST });
        }
        self.is_in_jeopardy = standing == Standing::Jeopardy && status.sequencer.is_some();
        if standing == Standing::Expired {
            self.leave();
        }
    }

    fn leave(&mut self) {
        (self.claiming, self.claim, self.is_in_jeopardy) = (None, None, false);
        self.attempt += 1;
    }

    fn next_requests(&mut self, now: Time) -> Vec<Request<Query>> {
        let mut requests = Vec::new();
        if let Some(sequencer) = self.sequencer.as_ref().filter(|_| self.rng.chance(1, 4)) {
            let put = synod_etcd::Command::Put(PutRequest { key: "fenced".into(), ..PutRequest::default() });
            requests.push(Request::Command([sequencer.guard(), put.encode()].concat().into()));
        }
        let Some((Status { id, sequencer, .. }, estimate)) = self.claim.clone() else {
            let (command, _) = self.claiming.get_or_insert_with(|| (random_claim(&mut self.rng), now));
            requests.push(Request::Command(command.to_log()));
            return requests;
        };
        if now >= estimate.renew_at() {
            requests.push(Request::Lease { model: Locks::ID, lease: id.0, renews: true });
        }
        if self.rng.chance(1, if sequencer.is_some() { 6 } else { 30 }) {
            self.leave();
            let release = Command::Release { id: id.0, has_failed: self.rng.chance(1, 6) };
            requests.push(Request::Command(release.to_log()));
        } else if sequencer.is_none() {
            requests.push(Request::LocalRead(Query::Locks(id)));
        }
        requests
    }

    fn on_reply(&mut self, cluster: &mut Cluster<'_, '_>, sent: Time, outcome: Outcome<Machine>) {
        // Clocks that exceed the allowed drift shorten every lease.
        let script = cluster.run.script;
        let promised = |time: Duration| Duration::from_nanos(guaranteed(script, time.as_nanos() as u64));
        match (outcome, &mut self.claim) {
            (Outcome::Applied { response: Response::Locks(Ok(Some(status))), .. }, None) => {
                let (_, first) = self.claiming.take().expect("it has made the claim");
                let estimate = Estimate::new(first, promised(Duration::from_millis(TTL_MS)), GRACE);
                self.claim = Some((status, estimate));
            }
            (Outcome::Applied { response: Response::Locks(Err(Refusal::Held)), .. }, None) => self.leave(),
            (Outcome::Applied { response: Response::Locks(Err(Refusal::Delayed)), .. }, None) => {
                cluster.run.reach(CLAIM_DELAYED);
                self.leave();
            }
            (Outcome::Answered { answer: Answer::Locks(Some(read)), .. }, Some((status, _)))
                if read.sequencer.is_some() =>
            {
                cluster.run.reach(HANDED_OVER);
                *status = read;
            }
            (Outcome::Lease(time), Some((_, estimate))) => {
                estimate.on_renewal(sent, time.map(|time| promised(time.left)));
            }
            _ => {}
        }
        if let Some((Status { sequencer: Some(sequencer), .. }, _)) = &self.claim {
            self.sequencer = Some(sequencer.clone());
        }
    }
}

fn random_claim(rng: &mut Rng) -> Command {
    let claim = Claim {
        lock: NAMES[rng.below(NAMES.len() as u64) as usize].to_owned(),
        mode: if rng.chance(1, 2) { Mode::Shared } else { Mode::Exclusive },
        ttl_ms: TTL_MS,
        delay_ms: DELAYS_MS[rng.below(DELAYS_MS.len() as u64) as usize],
        label: String::new(),
        key: Some(rng.next().to_bytes()),
    };
    Command::Claim { claim, queues: rng.chance(1, 2) }
}

/// Omits the responses of the etcd store: the reference lacks the revisions of other clients.
fn comparable(response: &Response) -> Option<Response> {
    (!matches!(response, Response::Store(_))).then(|| response.clone())
}
