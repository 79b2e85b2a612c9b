//! Clients of `synod lock`. They claim, renew, write, release and pause, and write with old sequencers.
//!
//! A reference state applies the log without faults. [`Holders`] judges it, and every response of a member
//! must equal its own. A client whose [`Estimate`] is safe must be a holder. Its clock shows lease time.

use super::MS;
use super::holders::{Departure, Holder, Holders, check_fenced};
use super::http::{Answer, Request};
use super::lock_readers::Readers;
use super::{Cluster, Workload, rng_of};
use crate::cluster::{Logged, Output, etcd_command, root};
use crate::report::situations::situations;
use crate::script::Api;
use crate::script::Script;
use crate::script::dice::pick;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_api::lease::{Estimate, Standing};
use synod_api::locks::{ClaimRequest, ClaimStatus, LockMode};
use synod_etcd::proto::etcdserverpb::PutRequest;
use synod_locks::{Command, Locks, Owner, Sequencer, Status};
use synod_protocols::Rng;
use synod_protocols::log::Index;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::DataModel;
use synod_replica::{Outcome, Reply, StateMachine};
use synod_service::member::{self, TaskId};
use synod_service::{Machine, Response};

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
const TTL_MS: u64 = 500;
const DELAYS_MS: [u64; 3] = [0, 200, 700];
const GRACE: Duration = Duration::from_secs(2);

pub(super) struct LockWorkload {
    clients: Vec<Client>,
    /// The claims and renewals without a response.
    sent: BTreeMap<TaskId, Sent>,
    reference: Machine,
    /// Responses of the reference, see [`comparable`].
    responses: BTreeMap<Index, Option<Response>>,
    /// The claims that have not ended.
    claims: BTreeMap<Owner, Status>,
    holders: Holders,
    readers: Readers,
}

struct Sent {
    client: usize,
    attempt: u64,
    at: Duration,
}

/// A claim, as its client knows it.
struct Claimed {
    path: String,
    sequencer: Option<Sequencer>,
    estimate: Estimate,
}

struct Client {
    rng: Rng,
    /// Number of claims that the client has left behind. Later responses about them are ignored.
    attempt: u64,
    /// The lock of its latest claim.
    lock: &'static str,
    /// The claim's request and the time of its first transmission, until it is answered.
    claiming: Option<(Request, Duration)>,
    claim: Option<Claimed>,
    is_in_jeopardy: bool,
    /// Its latest sequencer, which may be stale.
    sequencer: Option<Sequencer>,
}

impl LockWorkload {
    pub(super) fn new(script: &Script) -> LockWorkload {
        let client = |number: u32| Client {
            rng: rng_of(script, Api::Locks, number.into()),
            attempt: 0,
            lock: NAMES[0],
            claiming: None,
            claim: None,
            is_in_jeopardy: false,
            sequencer: None,
        };
        LockWorkload {
            clients: (0..CLIENTS).map(client).collect(),
            sent: BTreeMap::new(),
            reference: Machine::open(AnyMap::new(MemoryState::default())).expect("it is empty"),
            responses: BTreeMap::new(),
            claims: BTreeMap::new(),
            holders: Holders::default(),
            readers: Readers::new(script, &NAMES, CLIENTS),
        }
    }

    fn is_holder(&self, Sequencer { lock, generation, claim, .. }: &Sequencer) -> bool {
        self.holders.of(lock).iter().any(|holder| (holder.owner, holder.generation) == (*claim, *generation))
    }

    /// Reads all claims after a command, and judges their locks.
    fn observe(&mut self, cluster: &mut Cluster<'_>, command: &Command) -> Result<(), String> {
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
            self.holders.observe(&mut cluster.run, name, claims.filter_map(holder).collect(), departure)?;
            if self.holders.of(name).len() > 1 {
                cluster.run.reach(SHARED);
            }
        }
        self.holders.observe_term(&mut cluster.run, locks.table().leases().term());
        Ok(())
    }

    fn check_jeopardy(&self, cluster: &mut Cluster<'_>) {
        for Claimed { sequencer, estimate, .. } in
            self.clients.iter().filter_map(|client| client.claim.as_ref())
        {
            if let Some(lost) = sequencer.as_ref().filter(|sequencer| !self.is_holder(sequencer))
                && estimate.standing(Duration::from_nanos(cluster.run.lease_now())) == Standing::Safe
            {
                cluster.require("jeopardy", Err(format!("a client still works with the lost lock {lost}")));
            }
        }
    }
}

impl Workload for LockWorkload {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        (0..CLIENTS).for_each(|client| cluster.set_alarm(MS, client));
        self.readers.begin(cluster);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, number: u32) {
        if cluster.is_settling {
            return;
        }
        if number >= CLIENTS {
            return self.readers.on_alarm(cluster, number);
        }
        let client = &mut self.clients[number as usize];
        let is_paused = client.rng.chance(1, 20);
        let pause_ms = if is_paused { client.rng.below(2 * TTL_MS) } else { client.rng.between(10, 80) };
        cluster.set_alarm(1 + pause_ms * MS, number);
        client.follow_standing(cluster);
        let Some(member) = cluster.any_member(0, &mut client.rng) else { return };
        let now = Duration::from_nanos(cluster.run.lease_now());
        if let Some(sequencer) = client.sequencer.as_ref().filter(|_| client.rng.chance(1, 4)) {
            let mut put = etcd_command(&synod_etcd::Command::Put(PutRequest {
                key: "fenced".into(),
                ..PutRequest::default()
            }));
            put.sequencer = Some(sequencer.to_string().into());
            cluster.call(member, root(), member::Request::Etcd(put));
        }
        let sent = Sent { client: number as usize, attempt: client.attempt, at: now };
        if let Some(request) = client.next_request(now) {
            self.sent.insert(request.send(cluster, member), sent);
        }
    }

    fn on_command(&mut self, cluster: &mut Cluster<'_>, logged: &Logged) {
        let entry = logged.command.clone();
        let index = logged.context.index;
        // The reference lacks the keyspaces that the holders of other locks write to.
        let is_foreign =
            Sequencer::from_log(&entry).is_some_and(|(it, _)| !NAMES.contains(&it.lock.as_str()));
        if is_foreign || !entry.first().is_some_and(|tag| Locks::TAGS.contains(tag)) {
            return;
        }
        self.reference.set_version(logged.context.version);
        let response =
            self.reference.apply(index, logged.context.time, entry.clone()).expect("memory does not fail");
        if let Response::Locks(Ok(Some(status))) = &response
            && self.claims.insert(status.id, status.clone()).is_some()
        {
            cluster.run.reach(CLAIM_REPEATED);
        }
        if let Some((sequencer, _)) = Sequencer::from_log(&entry) {
            let is_accepted = matches!(response, Response::Store(_));
            let checked = check_fenced(&mut cluster.run, self.is_holder(&sequencer), is_accepted);
            cluster.require("sequencers", checked);
        } else if let Some(command) = Command::from_log(&entry) {
            let checked = self.observe(cluster, &command);
            cluster.require("locks", checked);
            self.readers.observe(index, self.reference.locks());
            self.check_jeopardy(cluster);
        }
        self.responses.insert(index, comparable(&response));
    }

    fn on_reply(&mut self, cluster: &mut Cluster<'_>, member: u8, reply: &Reply<Machine>) {
        if let Outcome::Applied { index, response } = &reply.outcome
            && let Some(expected) = self.responses.get(index)
            && *expected != comparable(response)
        {
            cluster.violation("locks", format!("n{} responded {response:?}, not {expected:?}", member + 1));
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        let Some(sent) = self.sent.remove(&call) else {
            return self.readers.on_output(cluster, call, output);
        };
        let answer = Answer::receive(cluster, call, output);
        if self.clients[sent.client].attempt == sent.attempt {
            self.clients[sent.client].on_answer(cluster, sent.at, &answer);
            self.check_jeopardy(cluster);
        }
    }

    fn on_served(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        self.readers.check_waiting(cluster, member);
    }

    fn on_bumped(&mut self, cluster: &mut Cluster<'_>, successor: &Machine) {
        let checked = self.holders.check_successor(&mut cluster.run, successor.locks().table());
        cluster.require("restore", checked);
        for stale in self.clients.iter().flat_map(|client| &client.sequencer) {
            if !self.is_holder(stale) && successor.locks().is_valid(stale) == Ok(true) {
                cluster.require("restore", Err(format!("the stale sequencer {stale} is valid again")));
            }
        }
    }

    fn check_progress(&mut self, cluster: &mut Cluster<'_>, calm_since: u64) {
        cluster.require("locks", self.holders.check_progress(&cluster.run, calm_since));
    }

    fn unfinished(&mut self, _: &mut Cluster<'_>) -> Option<String> {
        let left = self.claims.values().find(|status| NAMES.contains(&status.claim.lock.as_str()))?;
        Some(format!("a claim on {} has not expired", left.claim.lock))
    }
}

impl Client {
    fn follow_standing(&mut self, cluster: &mut Cluster<'_>) {
        let Some(Claimed { sequencer, estimate, .. }) = &self.claim else { return };
        let standing = estimate.standing(Duration::from_nanos(cluster.run.lease_now()));
        if self.is_in_jeopardy && standing != Standing::Jeopardy {
            cluster.run.reach(if standing == Standing::Safe { RESUMED } else { LOST });
        }
        self.is_in_jeopardy = standing == Standing::Jeopardy && sequencer.is_some();
        if standing == Standing::Expired {
            self.leave();
        }
    }

    fn leave(&mut self) {
        (self.claiming, self.claim, self.is_in_jeopardy) = (None, None, false);
        self.attempt += 1;
    }

    fn next_request(&mut self, now: Duration) -> Option<Request> {
        let Some(Claimed { path, sequencer, estimate }) = &self.claim else {
            let (request, _) = self.claiming.get_or_insert_with(|| {
                self.lock = pick(&mut self.rng, &NAMES);
                (random_claim(self.lock, &mut self.rng), now)
            });
            return Some(request.clone());
        };
        if self.rng.chance(1, if sequencer.is_some() { 6 } else { 30 }) {
            let release = Request::new("DELETE", format!("{path}?failed={}", self.rng.chance(1, 6)));
            self.leave();
            return Some(release);
        }
        // A renewal also waits for the lock.
        (now >= estimate.renew_at()).then(|| Request::new("POST", format!("{path}/renew?wait-ms={TTL_MS}")))
    }

    fn on_answer(&mut self, cluster: &mut Cluster<'_>, sent: Duration, answer: &Answer) {
        let Some(status) = answer.body::<ClaimStatus>() else {
            match (answer.code(), &mut self.claim) {
                (Some("lock-held" | "claim-unknown"), None) => self.leave(),
                (Some("lock-delay"), None) => {
                    cluster.run.reach(CLAIM_DELAYED);
                    self.leave();
                }
                (Some("claim-unknown"), Some(claim)) => claim.estimate.on_renewal(sent, None),
                _ => {}
            }
            return;
        };

        let path = format!("/v1/locks/{}/claims/{}", self.lock, status.claim.id);
        let sequencer =
            status.sequencer.as_ref().map(|text| Sequencer::try_from(text.as_bytes()).expect("it is valid"));
        let claim = self.claim.get_or_insert_with(|| {
            let (_, first) = self.claiming.take().expect("it has made the claim");
            let estimate = Estimate::new(first, Duration::from_millis(TTL_MS), GRACE);
            Claimed { path: path.clone(), sequencer: sequencer.clone(), estimate }
        });
        // A retry makes a second claim if the first one has expired.
        if claim.path != path {
            return;
        }
        claim.estimate.on_renewal(sent, Some(Duration::from_millis(status.remaining_ms)));
        if let Some(sequencer) = sequencer {
            if claim.sequencer.replace(sequencer.clone()).is_none() {
                cluster.run.reach(HANDED_OVER);
            }
            self.sequencer = Some(sequencer);
        }
    }
}

fn random_claim(lock: &str, rng: &mut Rng) -> Request {
    let claim = ClaimRequest {
        mode: pick(rng, &[LockMode::Shared, LockMode::Exclusive]),
        ttl_ms: Some(TTL_MS),
        lock_delay_ms: pick(rng, &DELAYS_MS),
        label: String::new(),
        value: rng.chance(3, 4).then(|| rng.next().to_string().into()),
        queue: rng.chance(1, 2),
    };
    Request::post(format!("/v1/locks/{lock}/claims"), &claim).with_key(Some(rng.next().to_string()))
}

/// Omits the responses of the etcd store: the reference lacks the revisions of other clients.
fn comparable(response: &Response) -> Option<Response> {
    (!matches!(response, Response::Store(_))).then(|| response.clone())
}
