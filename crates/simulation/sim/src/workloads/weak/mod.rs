//! Clients of a causal and an eventual keyspace, and their operator.
//!
//! - Causal sessions keep their guarantees at any member, also through other groups.
//! - An acknowledged write is kept, unless its member has lost data or was removed.
//! - After the faults, all members have equal, complete replicas whose rosters are the membership. They have
//!   no files of dropped keyspaces.
//! - While authentication is enabled, nobody reads without a login.
//! - The [surveys] before backups and removals keep their promises.

mod clients;
mod ledger;
mod surveys;

use super::http::{Answer, Request};
use super::{MS, rng_of, setup};
use crate::cluster::node::{Membership, Node};
use crate::cluster::{Alarms, Cluster, Output, Workload};
use crate::report::situations::situations;
use crate::script::dice::pick;
use crate::script::{Api, Script};
use clients::Clients;
use std::collections::{BTreeMap, BTreeSet};
use surveys::Drill;
use synod_api::keyspaces::Write;
use synod_keyspaces::weak::host::WeakInput;
use synod_keyspaces::{KeyspaceId, Model};
use synod_protocols::log::Role;
use synod_protocols::weak::{Replica, ReplicaStatus};
use synod_protocols::{NodeId, Rng};
use synod_service::member::{self, Caller, Notice, TaskId};

situations! {
    /// Situations of causal and eventual keyspaces.
    ALL {
        SESSION_BEHIND = "causal session refused by a member that was behind",
        FORWARDED = "weak keyspace used through another group",
        STRANGER_REFUSED = "weak keyspace refused a client without a login",
        DISK_FULL = "weak write refused on a full disk",
        REJOINED = "damaged log of a weak keyspace replaced",
        JOINED = "new member caught up with the weak keyspaces",
        DROPPED = "weak keyspace dropped",
        BACKUP = "backup of weak keyspaces restored",
        BACKUP_REFUSED = "backup refused for lack of weak updates",
        REMOVAL_REFUSED = "removal refused for lack of weak updates",
    }
}

/// The keyspaces of the clients. Each is named after its level.
const LEVELS: [Model; 2] = [Model::Causal, Model::Eventual];
/// Name of a keyspace that the operator creates and drops again and again.
const SCRATCH: &str = "weak-scratch";
/// Maximum pause between two actions of the operator.
const PAUSE_MAX: u64 = 400 * MS;
/// Maximum time for which a member sends no data.
const WITHHOLDING_MAX: u64 = 3_000 * MS;

pub(crate) struct WeakKeyspaces {
    rng: Rng,
    alarms: Alarms<Alarm>,
    clients: Clients,
    /// The operator's calls.
    calls: BTreeMap<TaskId, Purpose>,
    /// True while there is a [`Drill`].
    is_drilling: bool,
}

enum Alarm {
    Operate,
    /// The client with this number sends its next request.
    Ask(usize),
    /// This member sends its data again.
    EndWithholding(u8),
    Drill(Box<Drill>),
}

enum Purpose {
    Drop,
    /// A read without a login, with the revision of its member's users.
    AnonymousRead(Option<u64>),
}

impl WeakKeyspaces {
    pub(crate) fn new(script: &Script) -> WeakKeyspaces {
        WeakKeyspaces {
            rng: rng_of(script, Api::Weak, 0),
            alarms: Alarms::new(),
            clients: Clients::new(rng_of(script, Api::Weak, 1)),
            calls: BTreeMap::new(),
            is_drilling: false,
        }
    }

    fn operate(&mut self, cluster: &mut Cluster<'_>) {
        if cluster.is_settling {
            return;
        }
        let is_ready = create_keyspaces(cluster);
        let pause = if is_ready { self.rng.below(PAUSE_MAX) } else { 20 * MS };
        self.alarms.set(cluster, pause, Alarm::Operate);

        let Some(member) = cluster.any_member(0, &mut self.rng).filter(|_| is_ready) else { return };
        match self.rng.below(8) {
            0..3 => self.use_scratch(cluster, member),
            3 => self.read_anonymously(cluster, member),
            4 if self.rng.chance(1, 3) => {
                cluster.tell_weak(member, WeakInput::WithholdData(true));
                self.alarms.set(cluster, self.rng.below(WITHHOLDING_MAX), Alarm::EndWithholding(member));
            }
            _ if self.is_drilling => {}
            _ => {
                self.is_drilling = true;
                let drill = Drill::new(cluster, member, &mut self.rng);
                self.alarms.set(cluster, drill.pause(cluster), Alarm::Drill(Box::new(drill)));
            }
        }
    }

    fn use_scratch(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        if id_of(cluster, SCRATCH).is_none() {
            setup::create(SCRATCH, pick(&mut self.rng, &LEVELS)).send(cluster, member);
        } else if self.rng.chance(1, 2) {
            let put = Write { key: Some("key".into()), ..Write::put("value") };
            Request::write(SCRATCH, vec![put]).send(cluster, member);
        } else {
            let request = Request::new("DELETE", format!("/v1/keyspaces/{SCRATCH}?force=true"));
            self.calls.insert(request.send(cluster, member), Purpose::Drop);
        }
    }

    fn read_anonymously(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        let request = Request::new("GET", "/v1/keyspaces/eventual/keys/k0").decoded();
        let call = cluster.call(member, Caller::default(), member::Request::Http(Box::new(request)));
        self.calls.insert(call, Purpose::AnonymousRead(users_revision(cluster, member)));
    }
}

impl Workload for WeakKeyspaces {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        self.alarms.set(cluster, 0, Alarm::Operate);
        (0..clients::COUNT).for_each(|client| self.alarms.set(cluster, 0, Alarm::Ask(client)));
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, token: u32) {
        match self.alarms.take(token) {
            Alarm::Operate => self.operate(cluster),
            Alarm::Ask(_) if cluster.is_settling => {}
            Alarm::Ask(client) => {
                if !self.clients.ask(cluster, client) {
                    self.alarms.set(cluster, self.clients.think(), Alarm::Ask(client));
                }
            }
            Alarm::EndWithholding(member) => cluster.tell_weak(member, WeakInput::WithholdData(false)),
            Alarm::Drill(mut drill) => match drill.poll(cluster).is_ready() {
                true => self.is_drilling = false,
                false => self.alarms.set(cluster, drill.pause(cluster), Alarm::Drill(drill)),
            },
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, member: u8, call: TaskId, output: Output) {
        let answer = Answer::receive(cluster, call, output);
        if let Some(client) = self.clients.on_answer(cluster, call, &answer) {
            return self.alarms.set(cluster, self.clients.think(), Alarm::Ask(client));
        }

        let is_success = matches!(answer, Answer::Success(_));
        match self.calls.remove(&call) {
            Some(Purpose::Drop) if is_success => cluster.run.reach(DROPPED),
            Some(Purpose::AnonymousRead(Some(users))) if users_revision(cluster, member) == Some(users) => {
                match is_success {
                    true => cluster.violation("access control", format!("n{} serves a stranger", member + 1)),
                    false => cluster.run.reach(STRANGER_REFUSED),
                }
            }
            _ => {}
        }
    }

    fn on_notice(&mut self, cluster: &mut Cluster<'_>, member: u8, notice: &Notice) {
        let Notice::RepeatedWarning(line) = notice else { return };
        if !line.contains("keyspace") || !line.contains("Check its disk") {
            return;
        }
        cluster.run.reach(REJOINED);
        if !cluster.node(member).has_lost_data {
            cluster.violation("durability", format!("n{} has had no fault of its disk: {line}", member + 1));
        }
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        let members = cluster.known_members(0);
        for machine in cluster.machines_of(0).collect::<Vec<u8>>() {
            cluster.tell_weak(machine, WeakInput::WithholdData(false));
            // In the server, a removed member stops by itself.
            let node = cluster.node(machine);
            if node.membership == Membership::Removed && node.is_up() && !members.contains(&machine) {
                cluster.set_power(machine, false);
            }
        }

        if !create_keyspaces(cluster) {
            return Some("the weak keyspaces do not exist".to_owned());
        }
        let lacks_convergence = LEVELS.iter().find_map(|level| divergence(cluster, *level));
        lacks_convergence.or_else(|| stale_files(cluster)).or_else(|| self.clients.unfinished(cluster))
    }

    fn finish(&mut self, cluster: &mut Cluster<'_>, has_settled: bool) {
        self.clients.finish(cluster, has_settled);
        let is_new = |(machine, _): (u8, &Replica)| cluster.node(machine).membership == Membership::Joined;
        if has_settled && replicas(cluster, Model::Causal).into_iter().any(is_new) {
            cluster.run.reach(JOINED);
        }
    }
}

/// Requests the keyspaces that are missing. Returns true if none is.
fn create_keyspaces(cluster: &mut Cluster<'_>) -> bool {
    let missing = LEVELS.into_iter().find(|level| id_of(cluster, &level.to_string()).is_none());
    missing.map(|level| setup::create(&level.to_string(), level).send_to_leader(cluster, 0)).is_none()
}

fn id_of(cluster: &Cluster<'_>, name: &str) -> Option<KeyspaceId> {
    Some(cluster.state_of(0)?.registry().keyspace(name)?.id)
}

fn users_revision(cluster: &Cluster<'_>, member: u8) -> Option<u64> {
    cluster.node(member).trusted()?.machine().users().checked()
}

/// True if a machine may have lost writes that it had acknowledged but not sent.
fn may_have_lost_writes(node: &Node) -> bool {
    node.has_lost_data || node.has_lost_directory || node.membership == Membership::Removed
}

/// Returns the running members that follow the log. The others wait for their replacement.
fn healthy_members(cluster: &Cluster<'_>) -> Vec<u8> {
    let follows = |machine: &u8| {
        cluster.node(*machine).trusted().is_some_and(|replica| replica.log_status().role != Role::Abstaining)
    };
    cluster.known_members(0).into_iter().filter(follows).collect()
}

fn replica<'c>(cluster: &'c Cluster<'_>, machine: u8, space: KeyspaceId) -> Option<&'c Replica> {
    Some(cluster.weak(machine)?.replica(space)?.state())
}

/// Returns the complete replicas of the healthy members.
fn replicas<'c>(cluster: &'c Cluster<'_>, level: Model) -> Vec<(u8, &'c Replica)> {
    let Some(space) = id_of(cluster, &level.to_string()) else { return Vec::new() };
    let complete = |machine| Some((machine, replica(cluster, machine, space).filter(|it| it.is_complete())?));
    healthy_members(cluster).into_iter().filter_map(complete).collect()
}

/// Describes a replica that has yet to converge.
fn divergence(cluster: &Cluster<'_>, level: Model) -> Option<String> {
    let space = id_of(cluster, &level.to_string())?;
    let members: BTreeSet<NodeId> =
        cluster.known_members(0).into_iter().map(|it| cluster.node(it).id).collect();
    let complete = replicas(cluster, level);
    let is_source_lost =
        complete.is_empty() && cluster.nodes.iter().any(|it| it.has_lost_data || it.has_lost_directory);

    healthy_members(cluster).into_iter().find_map(|machine| {
        let problem = match replica(cluster, machine, space) {
            None => "has not started",
            // It cannot choose unused ids if it has lost the list too, or has no peers.
            Some(own) if *own.status() == ReplicaStatus::Damaged && cluster.node(machine).has_lost_data => {
                return None;
            }
            Some(_) if is_source_lost => return None,
            Some(own) if !own.is_complete() => "is not complete",
            Some(own) if !own.roster().members.iter().eq(&members) => "has other members than the cluster",
            Some(own) if own.seen() != complete[0].1.seen() => "has other updates than its peers",
            Some(own) if own.store().root() != complete[0].1.store().root() => {
                "has other data than its peers"
            }
            Some(_) => return None,
        };
        Some(format!("the {level} keyspace of n{} {problem}", machine + 1))
    })
}

/// Describes a member that has the files of a keyspace that does not exist.
fn stale_files(cluster: &Cluster<'_>) -> Option<String> {
    let registry = cluster.state_of(0)?.registry();
    let is_dropped = |id: KeyspaceId| registry.keyspaces().all(|space| space.id != id);
    let has_stale = |machine: &u8| cluster.node(*machine).weak.keyspaces().any(is_dropped);
    let machine = healthy_members(cluster).into_iter().find(has_stale)?;
    Some(format!("n{} has the files of a dropped keyspace", machine + 1))
}
