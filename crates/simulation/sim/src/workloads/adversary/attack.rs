//! One attack: a kind of request, its senders, and their speed.

use super::requests::{GREEDY, Kind, MODEST, OVERTAKER, is_success};
use super::{GUESS_REFUSED, HOARDER_REFUSED, HOST_OVERTOOK, PROBE_OVERTOOK, READ_OVERTOOK, WRITE_OVERTOOK};
use super::{RIVALS_MAX, Setting, address};
use crate::cluster::{Cluster, Output};
use crate::script::dice::pick;
use std::collections::BTreeSet;
use synod_etcd::{Code, Refusal};
use synod_protocols::Rng;
use synod_service::member::{Caller, ConnectionId, Response, TaskId, etcd};

/// Kinds that leave the data alone, each with its weight and its number of open calls.
const HARMLESS: &[(Kind, usize, u16)] = &[
    (Kind::Get, 5, 240),
    (Kind::Delete, 3, 96),
    (Kind::List, 5, 48),
    (Kind::Gets, 1, 48),
    (Kind::Upload, 4, 48),
    (Kind::Watch, 1, 24),
    (Kind::Silence, 2, 300),
    (Kind::ConsulGets, 1, 24),
    (Kind::ConsulWait, 2, 240),
];
/// The other kinds, which would disturb the checks of other workloads.
const HARMFUL: &[(Kind, usize, u16)] = &[
    (Kind::Login, 3, 240),
    (Kind::Put, 1, 12),
    (Kind::PutAndGets, 1, 48),
    (Kind::Counts, 1, 4),
    (Kind::Comparisons, 1, 4),
    (Kind::Grant, 2, 200),
    (Kind::ConsulWrite, 1, 12),
    (Kind::HttpScans, 1, 24),
    (Kind::HttpWrite, 1, 12),
    (Kind::Saga, 1, 4),
    (Kind::ZooKeeperGets, 1, 24),
    (Kind::ZooKeeperSets, 1, 2),
];
/// Speeds in bytes in a second: frozen, stalled, slow, and fast.
const SPEEDS: [Option<u64>; 6] = [Some(0), Some(0), Some(500), Some(2_000_000), None, None];

pub(super) struct Attack {
    setting: Setting,
    /// The network of its addresses.
    network: u8,
    member: u8,
    kind: Kind,
    /// The user that it logs in as, or whose password it guesses.
    user: Option<&'static str>,
    hosts: u16,
    /// With IPv6, each connection has an address of its own.
    is_ipv6: bool,
    /// True if each host has one connection. Otherwise each call has one.
    is_multiplexed: bool,
    /// True if a probe may try to overtake its gets. A probe waits for one round of the ordinary share, so
    /// the backlog must need many turns although half of it is in batches. It has two gets on a connection.
    is_probed: bool,
    speed: Option<u64>,
    copies: usize,
    /// Number of calls that it keeps open, and that it makes in all.
    width: u16,
    calls_max: u16,
    pub(super) ends_at: u64,

    connections: Vec<ConnectionId>,
    open: BTreeSet<TaskId>,
    sent: u16,
    succeeded: u16,
    /// Number of turns in which they have succeeded. A batch has one.
    turns: u16,
    overtaker: Option<(TaskId, Overtaker)>,
}

/// A request that must overtake the backlog of an attack.
#[derive(Clone, Copy, Debug, PartialEq)]
enum Overtaker {
    OtherClient,
    OtherHostOfUser,
    /// The reserved share must protect a probe even from its own client.
    Probe,
}

impl Attack {
    pub(super) fn draw(
        cluster: &Cluster<'_>,
        setting: Setting,
        network: u8,
        member: u8,
        rng: &mut Rng,
    ) -> Attack {
        let kinds = HARMLESS.iter().chain(if setting.is_alone { HARMFUL } else { &[] });
        let kinds = kinds.filter(|(kind, ..)| setting.has_users || *kind != Kind::Login);
        let kinds = Vec::from_iter(kinds.flat_map(|&(kind, weight, width)| vec![(kind, width); weight]));
        let (kind, width) = pick(rng, &kinds);
        let user = match setting {
            Setting { is_alone: false, .. } => Some(GREEDY[0]),
            Setting { has_users: false, .. } => None,
            // Leases outlast the attack, and they would be those of the modest user.
            _ if kind == Kind::Grant => Some(pick(rng, &GREEDY)),
            _ => pick(rng, &[None, Some(GREEDY[0]), Some(GREEDY[1]), Some(MODEST), Some(MODEST)]),
        };
        let hosts = match kind {
            Kind::Grant if user.is_none() => 1,
            Kind::List | Kind::Upload => pick(rng, &[1, 6, 12, 12, 48]),
            _ => pick(rng, &[1, 2, 6, 24, 240, 240]),
        };
        let speed = pick(rng, &SPEEDS);
        let is_grpc = !matches!(kind, Kind::Silence | Kind::ZooKeeperGets | Kind::ZooKeeperSets);
        let is_stalling = setting.is_alone && speed.is_some_and(|speed| speed < 1_000);
        let elections = if is_stalling { 30 } else { pick(rng, &[2, 4, 12]) };
        let is_probed = kind == Kind::Get && rng.chance(1, 2);
        let width = if is_probed { 2 * width } else { width };

        Attack {
            setting,
            network,
            member,
            kind,
            user,
            hosts: hosts.min(width),
            is_ipv6: rng.chance(1, 2),
            is_multiplexed: is_grpc && rng.chance(1, 3),
            is_probed,
            speed,
            copies: pick(rng, &[0, 0, 2]),
            width,
            calls_max: width * if setting.is_alone { pick(rng, &[1, 2, 4]) } else { 1 },
            ends_at: cluster.run.now + elections * cluster.run.script.election.0,
            connections: Vec::new(),
            open: BTreeSet::new(),
            sent: 0,
            succeeded: 0,
            turns: 0,
            overtaker: None,
        }
    }

    /// Returns the number of its hosts that have the same rights as the modest clients.
    pub(super) fn rivals(&self) -> u64 {
        let is_rival = self.user == self.setting.has_users.then_some(MODEST);
        match self.kind {
            Kind::Silence => 0,
            _ if !is_rival => 0,
            // Nothing takes a waiting query back, and each of their holders leaves only a quarter.
            Kind::ConsulWait => u64::from(self.hosts) * RIVALS_MAX / 2,
            _ => self.hosts.into(),
        }
    }

    /// True if it makes requests as a user who is not the modest one.
    pub(super) fn is_other_user(&self) -> bool {
        self.user.is_some_and(|user| user != MODEST) && !matches!(self.kind, Kind::Silence | Kind::Login)
    }

    /// True if it makes requests without a login.
    pub(super) fn is_stranger(&self) -> bool {
        self.kind == Kind::Login || self.user.is_none() && self.kind != Kind::Silence
    }

    /// Replaces the calls that have ended.
    pub(super) fn proceed(&mut self, cluster: &mut Cluster<'_>) {
        if cluster.member(self.member).is_none() {
            return;
        }
        let count = (self.width - self.open.len() as u16).min(self.calls_max - self.sent);
        for number in self.sent..self.sent + count {
            let (number, is_second) =
                if self.is_probed { (number / 2, number % 2 == 1) } else { (number, false) };
            let host = number % self.hosts;
            let shared = match self.is_multiplexed {
                true => self.connections.get(usize::from(host)),
                false => self.connections.last().filter(|_| is_second),
            };
            let connection = match shared.filter(|id| cluster.is_connected(self.member, **id)) {
                Some(id) => *id,
                None => self.connect(cluster, host, number, self.speed),
            };
            if self.kind != Kind::Silence {
                let login = self.user.filter(|_| self.kind != Kind::Login);
                let caller = Caller { copies: self.copies, ..self.setting.caller(connection, login) };
                let call = self.kind.call(self.user.unwrap_or("nobody"), false);
                self.open.insert(call.send(cluster, self.member, caller));
            }
        }
        self.sent += count;
    }

    pub(super) fn on_end(&mut self, cluster: &mut Cluster<'_>, call: TaskId, output: &Output, rng: &mut Rng) {
        if let Some((_, overtaker)) = self.overtaker.filter(|(own, _)| *own == call && is_success(output)) {
            return self.check_order(cluster, overtaker);
        }
        if !self.open.remove(&call) {
            return;
        }
        if is_success(output) {
            self.succeeded += 1;
            self.turns += u16::from(!cluster.has_shared_turn(self.member, call));
            if self.succeeded == 1 && matches!(self.kind, Kind::Get | Kind::Delete) {
                self.maybe_overtake(cluster, rng);
            }
        } else if let Output::End(Ok(Response::Etcd(etcd::Response::Refused(refusal)))) = output {
            match self.kind {
                Kind::Login if *refusal == Refusal::BUSY => cluster.run.reach(GUESS_REFUSED),
                Kind::Grant if refusal.code == Code::ResourceExhausted => cluster.run.reach(HOARDER_REFUSED),
                _ => {}
            }
        }
    }

    pub(super) fn end(self, cluster: &mut Cluster<'_>) {
        self.connections.into_iter().for_each(|id| cluster.hang_up(self.member, id));
    }

    fn connect(
        &mut self,
        cluster: &mut Cluster<'_>,
        host: u16,
        number: u16,
        speed: Option<u64>,
    ) -> ConnectionId {
        let id =
            cluster.accept(self.member, address(self.network, host, self.is_ipv6.then_some(number)), speed);
        self.connections.push(id);
        id
    }

    /// Sends a request of the same kind, unless the attack has so many hosts that it may come last.
    fn maybe_overtake(&mut self, cluster: &mut Cluster<'_>, rng: &mut Rng) {
        let has_few_hosts = self.hosts <= 2;
        let possible = [
            (self.user.is_some() || has_few_hosts).then_some(Overtaker::OtherClient),
            (self.user.is_some() && has_few_hosts).then_some(Overtaker::OtherHostOfUser),
            self.is_probed.then_some(Overtaker::Probe),
        ];
        let possible = Vec::from_iter(possible.into_iter().flatten());
        if possible.is_empty() || cluster.member(self.member).is_none() {
            return;
        }
        let overtaker = pick(rng, &possible);
        let (kind, user, host) = match overtaker {
            Overtaker::OtherClient => (self.kind, self.user.and(Some(OVERTAKER)), self.hosts),
            Overtaker::OtherHostOfUser => (self.kind, self.user, self.hosts),
            Overtaker::Probe => (Kind::Probe, self.user, 0),
        };
        let connection = self.connect(cluster, host, 0, None);
        // It must arrive while the backlog exists, so it cannot wait for its worker's next batch.
        let call = kind.call(OVERTAKER, false).alone();
        let call = call.send(cluster, self.member, self.setting.caller(connection, user));
        self.overtaker = Some((call, overtaker));
    }

    fn check_order(&self, cluster: &mut Cluster<'_>, overtaker: Overtaker) {
        let (waited, backlog, unit) = match overtaker {
            Overtaker::Probe => (self.turns, self.width / 2, "turns"),
            _ => (self.succeeded, self.width, "requests"),
        };
        if waited > backlog / 4 * 3 {
            let why = format!("{overtaker:?} has waited for {waited} {unit} of {self}");
            return cluster.violation("fairness", why);
        }
        cluster.run.reach(match (overtaker, self.kind) {
            (Overtaker::Probe, _) => PROBE_OVERTOOK,
            (Overtaker::OtherHostOfUser, _) => HOST_OVERTOOK,
            (Overtaker::OtherClient, Kind::Get) => READ_OVERTOOK,
            (Overtaker::OtherClient, _) => WRITE_OVERTOOK,
        });
    }
}

impl std::fmt::Display for Attack {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let Attack { width, kind, member, hosts, .. } = self;
        write!(
            f,
            "{width} × {kind:?} at n{} from {hosts} hosts of {}",
            member + 1,
            self.user.unwrap_or("no user")
        )?;
        self.speed.map_or(Ok(()), |speed| write!(f, " at {speed} B/s"))
    }
}
