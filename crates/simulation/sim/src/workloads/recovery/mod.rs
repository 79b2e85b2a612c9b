//! The recovery of groups that lose their majority under load.
//!
//! One member of a group falls behind, and the group is then recovered from it. The old members stay down,
//! come back, or never stop. In some runs ranges move all the time, and in some a second group is lost too.
//! This loses acknowledged writes, so no other clients can run beside it.
//!
//! | invariant | checked |
//! |---|---|
//! | at most one group serves a key | after each applied entry |
//! | a recovered group serves nothing before it has reconciled | for each read |
//! | a recovered group refuses the versions of its lost history | when it resumes |
//! | it continues no move from before its recovery | when it resumes |
//! | an acknowledged or visible write is missing only where a report says that it may be | after the faults |
//! | a half-applied transaction is in a report, if the reports are exhaustive | after the faults |
//! | old members that reach another group retire | after the faults |
//! | all ranges accept writes, and no lock, move or unowned key remains | after the faults |
//!
//! The operator commits each undecided transaction that was acknowledged, or visible to readers. So a guessed
//! abort shows as a missing write.

mod audit;
mod disaster;

use super::http::{Answer, Ended, Request, transaction};
use super::setup::{self, OpenWork, layout};
use super::{MS, ranges, report, rng_of};
use crate::cluster::node::Fate;
use crate::cluster::{Cluster, Output, Workload, etcd_call, root};
use crate::report::situations::situations;
use crate::script::dice::pick;
use crate::script::{Api, Script};
use disaster::Disaster;
use std::collections::{BTreeMap, BTreeSet};
use synod_api::groups::{ChangeRange, RangeAction};
use synod_api::recovery::DecideTransaction;
use synod_api::transactions::Decision;
use synod_etcd::proto::etcdserverpb::AuthRoleAddRequest;
use synod_keyspaces::reads::Keys;
use synod_keyspaces::{Affected, Model};
use synod_protocols::Rng;
use synod_protocols::commit::KeyOp;
use synod_service::member::{self, TaskId};

situations! {
    /// Situations of a long campaign.
    ALL {
        FIRST_RECOVERED = "first group recovered",
        OTHER_RECOVERED = "additional group recovered",
        TWO_RECOVERED = "two groups recovered",
        DURING_MOVE = "survivor was in a move",
        WRITE_LOST = "survivor lacked an acknowledged write",
        RANGE_INCOMPLETE = "survivor lacked a range",
        HALF_APPLIED = "half-applied transaction reported",
        COMPLETED = "lost commit completed",
        DECIDED = "operator decided a lost outcome",
        RETIRED = "old members retired",
    }
}

const INTERVAL: u64 = 15 * MS;
const KEYSPACES: [&str; 2] = ["east", "west"];
/// A key with the value `0` in each range of a keyspace. All other keys begin with one of them.
const ANCHORS: [&str; 2] = ["a", "z"];
const BOUNDARY: &str = "m";
const PLACES: [Place; 4] = [place(0, 0), place(0, 1), place(1, 0), place(1, 1)];
/// Maximum number of writes that wait for a response.
const CLIENTS: usize = 12;

pub(super) struct Recoveries {
    rng: Rng,
    has_moves: bool,
    has_data: bool,
    /// `None` until the ranges are spread over the groups.
    disasters: Option<Vec<Disaster>>,
    writes: Vec<Write>,
    open: BTreeMap<TaskId, usize>,
    /// Reads that were sent to a member before it had reconciled.
    early_reads: BTreeSet<TaskId>,
    /// Position of the first write after the faults.
    last_writes: Option<usize>,
    owners: audit::Owners,
    open_work: OpenWork,
}

/// One of the ranges.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Place {
    keyspace: &'static str,
    anchor: &'static str,
}

/// A transaction that puts a new key with its number into some ranges.
struct Write {
    places: BTreeSet<Place>,
    commit: Option<Ended>,
    /// True if a group had one of its keys while the client waited.
    is_applied: bool,
}

const fn place(keyspace: usize, anchor: usize) -> Place {
    Place { keyspace: KEYSPACES[keyspace], anchor: ANCHORS[anchor] }
}

impl Place {
    fn key(self, number: usize) -> String {
        format!("{}{number}", self.anchor)
    }

    fn change(self, cluster: &mut Cluster<'_>, action: RangeAction, key: &str, to: Option<u64>) {
        let change = ChangeRange { action, keyspace: self.keyspace.into(), key: key.into(), to };
        Request::post("/v1/ranges", &change).send_to_leader(cluster, 0);
    }
}

impl Recoveries {
    pub(super) fn new(script: &Script) -> Recoveries {
        let mut rng = rng_of(script, Api::Recovery, 0);
        Recoveries {
            has_moves: rng.chance(1, 2),
            rng,
            has_data: false,
            disasters: None,
            writes: Vec::new(),
            open: BTreeMap::new(),
            early_reads: BTreeSet::new(),
            last_writes: None,
            owners: Default::default(),
            open_work: OpenWork::default(),
        }
    }

    fn load(&mut self, cluster: &mut Cluster<'_>) {
        // Deposed and replaced leaders get requests too.
        let leaders: Vec<u8> = (0..cluster.nodes.len() as u8).filter(|index| cluster.leads(*index)).collect();
        if !leaders.is_empty() && self.open.len() < CLIENTS {
            let places = (0..self.rng.between(1, 4)).map(|_| pick(&mut self.rng, &PLACES)).collect();
            let leader = pick(&mut self.rng, &leaders);
            self.write(cluster, leader, places);
        }
        if self.has_moves && self.rng.chance(1, 4) {
            let place = pick(&mut self.rng, &PLACES);
            let to = self.rng.between(1, cluster.run.script.groups.into());
            place.change(cluster, RangeAction::Move, place.anchor, Some(to));
        }
        // The operator who joins the groups checks that all end with the same users.
        let first = cluster.leader_of(0).filter(|leader| cluster.node(*leader).fate == Fate::Member);
        if let Some(leader) = first.filter(|_| self.rng.chance(1, 16)) {
            let role = AuthRoleAddRequest { name: format!("role{}", self.writes.len()) };
            cluster.call(
                leader,
                root(),
                member::Request::Etcd(etcd_call("/etcdserverpb.Auth/RoleAdd", &role)),
            );
        }
    }

    /// Reads all ranges at the members that are reconciling. These reads need no other group.
    fn read_early(&mut self, cluster: &mut Cluster<'_>) {
        for member in 0..cluster.nodes.len() as u8 {
            if !is_reconciling(cluster, member) {
                continue;
            }
            for place in PLACES {
                let mut read = Request::read(place.keyspace, &Keys::One(place.anchor.into()), None);
                read.headers.consistency = Some(Model::Eventual.to_string());
                self.early_reads.insert(read.send(cluster, member));
            }
        }
    }

    fn write(&mut self, cluster: &mut Cluster<'_>, member: u8, places: BTreeSet<Place>) {
        let number = self.writes.len();
        let mut work = BTreeMap::<&str, Vec<KeyOp>>::new();
        for place in &places {
            let ops = work.entry(place.keyspace).or_default();
            ops.push(KeyOp::Put { key: place.key(number), value: Some("1".into()), ttl: None });
            // Prepared work that has read a key needs its value after each restart.
            if !cluster.is_settling && self.rng.chance(1, 3) {
                ops.push(KeyOp::Expect { key: place.anchor.into(), value: Some("0".into()) });
            }
        }
        self.open.insert(Request::run(&transaction(work, 600)).send(cluster, member), number);
        self.writes.push(Write { places, commit: None, is_applied: false });
    }

    /// Decides the lost outcomes by asking the clients. Returns a group that has any.
    fn decide(&self, cluster: &mut Cluster<'_>) -> Option<u8> {
        let decision = |affected: &Affected| {
            let transaction = affected.txn.to_string();
            let mut commits = self.writes.iter().filter_map(|write| write.commit.as_ref());
            let is_committed = commits.any(|commit| commit.txn == transaction) || self.was_applied(affected);
            let is_harmless = affected.is_whole && affected.txn.number.is_multiple_of(2);
            let decision = if is_committed || is_harmless { Decision::Commit } else { Decision::Abort };
            Request::post("/v1/recovery/decisions", &DecideTransaction { transaction, decision })
        };
        (0..cluster.run.script.groups).find(|group| {
            let undecided =
                cluster.state_of(*group).into_iter().flat_map(|it| it.keyspaces().recovery().undecided());
            let requests: Vec<Request> = undecided.map(decision).collect();
            for request in &requests {
                request.send_to_leader(cluster, *group);
                cluster.run.reach(DECIDED);
            }
            !requests.is_empty()
        })
    }

    fn observe_writes(&mut self, cluster: &Cluster<'_>) {
        for state in (0..cluster.run.script.groups).filter_map(|group| cluster.state_of(group)) {
            let state = state.keyspaces();
            for &number in self.open.values() {
                let value = |place: &Place| {
                    let space = state.registry().keyspace(place.keyspace)?;
                    state.value(space.id, place.key(number).as_bytes()).expect("the map is in memory")
                };
                let write = &mut self.writes[number];
                write.is_applied |= write.places.iter().find_map(value).is_some();
            }
        }
    }

    fn was_applied(&self, affected: &Affected) -> bool {
        let applied = self.writes.iter().enumerate().filter(|(_, write)| write.is_applied);
        let mut keys = applied.flat_map(|(number, write)| write.places.iter().map(move |it| it.key(number)));
        keys.any(|key| affected.keys.iter().any(|named| key == named.key))
    }

    fn last_write(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let first = *self.last_writes.get_or_insert(self.writes.len());
        if self.writes[first..].iter().any(|write| write.commit.is_some()) {
            return None;
        }
        if let Some(leader) = cluster.leader_of(0) {
            self.write(cluster, leader, PLACES.into());
        }
        Some("no write to all ranges has succeeded".to_owned())
    }
}

impl Workload for Recoveries {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        cluster.set_alarm(INTERVAL, 0);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, _: u32) {
        cluster.set_alarm(INTERVAL, 0);
        let Some(disasters) = &mut self.disasters else {
            let prepare = |name: &&str| setup::prepare(cluster, 0, name, Model::Linearizable, &ANCHORS);
            self.has_data = self.has_data || KEYSPACES.iter().all(prepare);
            self.disasters =
                (self.has_data && spread(cluster)).then(|| Disaster::draw(cluster, &mut self.rng));
            return;
        };
        for disaster in disasters {
            disaster.advance(cluster, &self.writes, &mut self.rng);
        }
        self.observe_writes(cluster);
        if cluster.has_faults() {
            self.load(cluster);
            self.read_early(cluster);
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, index: u8, call: TaskId, output: Output) {
        if matches!(output, Output::Part(_) | Output::End(Ok(member::Response::Etcd(_)))) {
            return;
        }
        let answer = Answer::receive(cluster, call, output);
        if self.early_reads.remove(&call) && answer.page().is_some() && is_reconciling(cluster, index) {
            cluster
                .violation("a recovered group reconciles first", format!("n{} has served a read", index + 1));
        }
        match self.open.remove(&call) {
            Some(number) => self.writes[number].commit = answer.ended().filter(|it| it.abort.is_none()),
            None => self.open_work.on_answer(call, &answer),
        }
    }

    fn on_applied(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        let checked = self.owners.observe(cluster.node(member));
        report(cluster, checked);
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let Some(disasters) = &self.disasters else { return Some("the ranges are not spread".to_owned()) };
        let disaster = disasters.iter().find_map(|it| it.unfinished(cluster));
        disaster
            .or_else(|| (!self.open.is_empty()).then(|| "a write has no response".to_owned()))
            .or_else(|| self.decide(cluster).map(|group| format!("group {} needs decisions", group + 1)))
            .or_else(|| self.last_write(cluster))
            .or_else(|| self.open_work.poll(cluster))
            .or_else(|| ranges::leftover(cluster))
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        if has_settled {
            let checked = audit::check_reports(cluster, &self.writes);
            report(cluster, checked);
        }
    }
}

fn is_reconciling(cluster: &Cluster<'_>, member: u8) -> bool {
    cluster.node(member).trusted().is_some_and(|it| it.machine().keyspaces().recovery().pending.is_some())
}

/// Takes the next step towards a range in each group. Returns true when that is done.
fn spread(cluster: &mut Cluster<'_>) -> bool {
    let groups = cluster.run.script.groups;
    let Some(layout) = layout(cluster).filter(|it| it.groups.len() == usize::from(groups)).cloned() else {
        return false;
    };
    (0..).zip(PLACES).all(|(number, place)| {
        let space = layout.keyspaces.iter().find(|it| it.name == place.keyspace).expect("it has data").id;
        let owner = number % u64::from(groups) + 1;
        if layout.ranges.iter().filter(|range| range.span.space == space).count() < ANCHORS.len() {
            place.change(cluster, RangeAction::Split, BOUNDARY, None);
        } else if layout.owner(space, place.anchor.as_bytes()).0 == owner {
            return true;
        } else if layout.moving.is_none() {
            place.change(cluster, RangeAction::Move, place.anchor, Some(owner));
        }
        false
    })
}
