//! A random adversary beside modest clients.
//!
//! The adversary draws one [`Attack`] after another: valid requests of any API, from many hosts, as
//! strangers, as other users or as the modest clients' own, and at any speed. The promises:
//!
//! - Clients hold no more than their part of a member's memory, and nothing after they have left.
//! - A request of another user, or of another host, overtakes the backlog of an attack.
//! - The modest clients, which read, write, watch, log in and renew a lease, are served in time. They are not
//!   refused, and keep their connections.
//! - One [`Large`] honest client is served completely and without a retry, beside any number of others.
//!
//! The first two hold under all faults. The others are about time, so they need a script without faults and
//! other clients ([`Script::for_adversary`]). Only there does the adversary write, and make several attacks
//! at once.

mod attack;
mod large;
mod requests;

use super::rng_of;
use crate::cluster::{Cluster, MEMORY_BYTES, Output, Workload, root};
use crate::report::situations::situations;
use crate::script::units::Span;
use crate::script::{Api, Script};
use attack::Attack;
use core::net::{IpAddr, SocketAddr};
use large::Large;
use requests::{Call, Kind, MODEST, PASSWORD, has_error, is_success};
use std::collections::VecDeque;
use synod_auth::{Password, Proof, ROOT};
use synod_protocols::Rng;
use synod_service::member::sharing::PATIENCE;
use synod_service::member::{Caller, ConnectionId, TaskId};

/// Memory that all clients may hold. The budgets are 9/16, and the rest is for strangers and allowances.
const CLIENT_BYTES_MAX: u64 = MEMORY_BYTES / 8 * 5;
/// Maximum delay of a modest request that needs no memory, in election timeouts.
const DELAY_ELECTIONS_MAX: u64 = 5;
/// Holders with the same rights as the modest clients are treated like them. With more than this number, the
/// modest clients may be refused and wait for longer.
const RIVALS_MAX: u64 = 16;
/// Number of times in an election timeout that all clients act.
const TURNS_PER_ELECTION: u64 = 4;

/// The requests of the modest clients that never wait for memory.
const SMALL: [Kind; 7] =
    [Kind::Get, Kind::Probe, Kind::Login, Kind::Put, Kind::Grant, Kind::Renew, Kind::ConsulWait];
/// Their other requests.
const LARGE: [Kind; 13] = [
    Kind::List,
    Kind::Gets,
    Kind::Upload,
    Kind::Watch,
    Kind::PutAndGets,
    Kind::ConsulGets,
    Kind::ConsulWrite,
    Kind::HttpScans,
    Kind::HttpWrite,
    Kind::Saga,
    Kind::ZooKeeperGets,
    Kind::ZooKeeperSets,
    Kind::ZooKeeperWatch,
];

situations! {
    /// Situations of the adversary.
    ALL {
        READ_OVERTOOK = "read overtook a greedy client's backlog",
        WRITE_OVERTOOK = "write overtook a greedy client's backlog",
        PROBE_OVERTOOK = "probe overtook its own client's backlog",
        HOST_OVERTOOK = "request overtook the backlog of its user's other host",
        GUESS_REFUSED = "guessed password found no turn",
        HOARDER_REFUSED = "hoarder of leases refused",
        MODEST_SERVED = "modest client served during an attack",
        LARGE_SERVED = "large honest client served completely",
        MODEST_WAITED = "modest client served after a wait for memory",
    }
}

pub(super) struct Adversary {
    rng: Rng,
    setting: Setting,
    /// The member of the modest clients.
    member: u8,
    /// The requests that have yet to prepare the cluster, and the one that is open.
    preparation: VecDeque<Call>,
    preparing: Option<TaskId>,
    attacks: Vec<Option<Attack>>,
    clients: Vec<Modest>,
    large: Option<Large>,
}

#[derive(Clone, Copy)]
struct Setting {
    /// True if the script has no faults and no other clients.
    is_alone: bool,
    /// True if the adversary has enabled authentication.
    has_users: bool,
}

/// A client that repeats one request, or follows one stream.
struct Modest {
    kind: Kind,
    connection: Option<ConnectionId>,
    call: Option<TaskId>,
    /// Virtual time since which it waits for a response or an event. It pauses until then.
    since: u64,
    /// Highest number of [rivals](Attack::rivals) since its last success.
    rivals: u64,
    has_begun: bool,
    logins: u16,
}

impl Adversary {
    pub(super) fn new(script: &Script) -> Adversary {
        let mut rng = rng_of(script, Api::Adversary, 0);
        let is_alone = script.is_for_adversary();
        let has_users = is_alone && rng.chance(2, 3);
        let kinds =
            SMALL.into_iter().chain(LARGE).filter(|kind| is_alone && (has_users || *kind != Kind::Login));
        let client = |kind| Modest {
            kind,
            connection: None,
            call: None,
            since: 0,
            rivals: 0,
            has_begun: false,
            logins: 0,
        };
        let setting = Setting { is_alone, has_users };
        let member = rng.below(script.nodes.into()) as u8;
        Adversary {
            setting,
            member,
            large: is_alone.then(|| Large::new(setting, member, 1 + (script.seed % 3) as usize)),
            preparation: if is_alone { requests::preparation(has_users).into() } else { VecDeque::new() },
            preparing: None,
            attacks: (0..if is_alone { rng.between(1, 3) } else { 1 }).map(|_| None).collect(),
            clients: kinds.map(client).collect(),
            rng,
        }
    }

    fn prepare(&mut self, cluster: &mut Cluster<'_>) {
        self.preparing = self.preparation.pop_front().map(|call| {
            let connection = cluster.accept(self.member, address(0, 0, None), None);
            call.send(cluster, self.member, Caller { connection, ..root() })
        });
        self.clients.iter_mut().for_each(|client| client.since = cluster.run.now);
    }

    fn attack(&mut self, cluster: &mut Cluster<'_>, slot: usize) {
        if let Some(ended) = self.attacks[slot].take_if(|attack| attack.ends_at <= cluster.run.now) {
            return ended.end(cluster);
        }
        if self.attacks[slot].is_none() && self.rng.chance(1, TURNS_PER_ELECTION) {
            let is_elsewhere = !self.setting.is_alone || self.rng.chance(1, 6);
            let member = if is_elsewhere {
                self.rng.below(cluster.run.script.nodes.into()) as u8
            } else {
                self.member
            };
            let attack = Attack::draw(cluster, self.setting, slot as u8 + 1, member, &mut self.rng);
            cluster.note(|| format!("attack: {attack}"));
            self.attacks[slot] = Some(attack);
        }
        self.attacks[slot].iter_mut().for_each(|attack| attack.proceed(cluster));
    }

    fn act_as_modest(&mut self, cluster: &mut Cluster<'_>, index: usize) {
        let rivals = self.rivals();
        let client = &mut self.clients[index];
        client.rivals = client.rivals.max(rivals);
        let Some(waited) = cluster.run.now.checked_sub(client.since) else { return };
        if waited > client.delay_max(cluster.run.script) {
            client.since = cluster.run.now;
            return self.report(cluster, index, &format!("has waited for {}", Span(waited)));
        }
        if client.call.is_some() {
            return;
        }
        if client.connection.take_if(|id| !cluster.is_connected(self.member, *id)).is_some() {
            return self.on_failure(cluster, index, "has lost its idle connection");
        }

        // Each login is the first one from its host.
        client.logins += u16::from(client.kind == Kind::Login);
        if let Some(old) = client.connection.take_if(|_| client.kind == Kind::Login) {
            cluster.hang_up(self.member, old);
        }
        let connect = || cluster.accept(self.member, address(0, 1 + client.logins, None), None);
        let connection = *client.connection.get_or_insert_with(connect);
        let password = || Proof::Password { user: MODEST.into(), password: Password(PASSWORD.into()) };
        let caller = match client.kind {
            Kind::Login => self.setting.caller(connection, None),
            Kind::Put | Kind::Renew | Kind::ConsulGets | Kind::HttpScans if self.setting.has_users => {
                Caller { connection, proof: Some(password()), ..Caller::default() }
            }
            _ => self.setting.caller(connection, self.setting.has_users.then_some(MODEST)),
        };
        client.call = Some(client.kind.call(MODEST, true).send(cluster, self.member, caller));
    }

    fn on_modest_output(&mut self, cluster: &mut Cluster<'_>, index: usize, output: &Output) {
        let rivals = self.rivals();
        let client = &mut self.clients[index];
        let is_stream = matches!(client.kind, Kind::Watch | Kind::ZooKeeperWatch);
        match output {
            Output::Part(part) if has_error(part) => {
                return self.on_failure(cluster, index, &format!("gets {part:?}"));
            }
            Output::Part(_) if is_stream => {}
            Output::Part(_) => return,
            _ if is_success(output) && !is_stream => client.call = None,
            _ => {
                client.call = None;
                let is_lost = client.connection.take_if(|_| matches!(output, Output::Lost)).is_some();
                // Until its login, a client is one of the strangers. It tries again within the same time.
                let has_strangers = self.attacks.iter().flatten().any(Attack::is_stranger);
                if is_lost && client.kind == Kind::Login && has_strangers {
                    return;
                }
                return self.on_failure(cluster, index, &format!("gets {output:?}"));
            }
        }

        if self.attacks.iter().any(Option::is_some) {
            let has_waited = !is_stream && cluster.run.now - client.since > PATIENCE.as_nanos() as u64 / 2;
            cluster.run.reach(if has_waited { MODEST_WAITED } else { MODEST_SERVED });
        }
        client.since = cluster.run.now + self.rng.between(1, 4) * cluster.run.script.election.0;
        client.rivals = rivals;
        client.has_begun = true;
    }

    fn on_failure(&mut self, cluster: &mut Cluster<'_>, index: usize, what: &str) {
        self.clients[index].since = cluster.run.now;
        if self.clients[index].rivals.max(self.rivals()) <= RIVALS_MAX {
            self.report(cluster, index, what);
        }
    }

    fn report(&self, cluster: &mut Cluster<'_>, index: usize, what: &str) {
        let kind = self.clients[index].kind;
        let why = format!("a modest {kind:?} at n{} {what}, beside {}", self.member + 1, self.describe());
        cluster.violation("fairness", why);
    }

    /// Returns the number of rivals. They count four times for each other user, who leaves them a quarter.
    fn rivals(&self) -> u64 {
        let attacks = || self.attacks.iter().flatten();
        attacks().map(Attack::rivals).sum::<u64>() << (2 * attacks().filter(|it| it.is_other_user()).count())
    }

    fn describe(&self) -> String {
        format!("[{}]", Vec::from_iter(self.attacks.iter().flatten().map(Attack::to_string)).join("; "))
    }
}

impl Workload for Adversary {
    fn begin(&mut self, cluster: &mut Cluster<'_>) {
        cluster.set_alarm(5 * cluster.run.script.election.0, 0);
    }

    fn on_alarm(&mut self, cluster: &mut Cluster<'_>, _: u32) {
        if cluster.run.now >= cluster.run.script.until.0 {
            self.attacks.drain(..).flatten().for_each(|attack| attack.end(cluster));
            let connections = self.clients.drain(..).filter_map(|client| client.connection);
            return connections.for_each(|id| cluster.hang_up(self.member, id));
        }
        cluster.set_alarm(cluster.run.script.election.0 / TURNS_PER_ELECTION, 0);

        if self.preparation.is_empty() && self.preparing.is_none() {
            (0..self.clients.len()).for_each(|index| self.act_as_modest(cluster, index));
            // The modest clients log in before the first attack.
            if self.clients.iter().all(|client| client.has_begun) {
                (0..self.attacks.len()).for_each(|slot| self.attack(cluster, slot));
                if self.attacks.iter().any(Option::is_some) {
                    self.large.iter_mut().for_each(|large| large.maybe_begin(cluster));
                }
            }
        } else if self.preparing.is_none() && cluster.leader_of(0).is_some() {
            self.prepare(cluster);
        }
    }

    fn on_output(&mut self, cluster: &mut Cluster<'_>, _: u8, call: TaskId, output: Output) {
        if let Some(index) = self.clients.iter().position(|client| client.call == Some(call)) {
            return self.on_modest_output(cluster, index, &output);
        }
        if let Some(large) = self.large.as_mut().filter(|large| large.owns(call)) {
            if let Err(what) = large.on_output(cluster, &output) {
                cluster.violation("fairness", format!("the large client {what}, beside {}", self.describe()));
            }
            return;
        }
        match output {
            Output::Part(_) => {}
            _ if self.preparing != Some(call) => self
                .attacks
                .iter_mut()
                .flatten()
                .for_each(|it| it.on_end(cluster, call, &output, &mut self.rng)),
            _ if is_success(&output) => self.prepare(cluster),
            _ => cluster.violation("valid requests are accepted", format!("the preparation gets {output:?}")),
        }
    }

    fn on_served(&mut self, cluster: &mut Cluster<'_>, member: u8) {
        let bytes = cluster.client_bytes(member);
        if bytes > CLIENT_BYTES_MAX {
            let why =
                format!("the clients of n{} hold {} MiB, with {}", member + 1, bytes >> 20, self.describe());
            cluster.violation("memory", why);
        }
    }

    fn unfinished(&mut self, cluster: &mut Cluster<'_>) -> Option<String> {
        if let Some(missing) = self.large.as_ref().and_then(Large::missing) {
            return Some(format!("the large client waits for {missing} values"));
        }
        let is_held = |member: &u8| {
            cluster.has_orphaned_memory(*member) || self.setting.is_alone && cluster.client_bytes(*member) > 0
        };
        let member = (0..cluster.run.script.nodes).find(is_held)?;
        Some(format!("n{} holds memory for clients that have left", member + 1))
    }
}

impl Setting {
    /// Returns a client with the certificate of a user. Beside other workloads, that user does not exist, so
    /// the client is only charged as that user, and has the permissions of `root`.
    fn caller(self, connection: ConnectionId, user: Option<&str>) -> Caller {
        let certificate = if self.is_alone { user } else { Some(ROOT) }.map(Into::into);
        Caller { connection, certificate, last_user: user.map(Into::into), ..Caller::default() }
    }
}

impl Modest {
    /// Returns the time within which it must be served, in nanoseconds. A large request may have to wait
    /// until stalled connections are closed.
    fn delay_max(&self, script: &Script) -> u64 {
        let for_memory = if LARGE.contains(&self.kind) { 2 * PATIENCE.as_nanos() as u64 } else { 0 };
        (DELAY_ELECTIONS_MAX * script.election.0 + for_memory) * self.rivals.div_ceil(RIVALS_MAX).max(1)
    }
}

/// Returns an address of a host in a network. With an `interface`, it is one of the host's IPv6 addresses.
fn address(network: u8, host: u16, interface: Option<u16>) -> SocketAddr {
    let [high, low] = host.to_be_bytes();
    let ip = match interface {
        Some(interface) => IpAddr::from([0x2001, 0xdb8, network.into(), host, 0, 0, 0, interface]),
        None => IpAddr::from([10, network, high, low]),
    };
    SocketAddr::new(ip, 1)
}
