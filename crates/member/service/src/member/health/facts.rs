//! The facts that a member collects about itself in each round.

use super::trends::{Increase, Latency, Streak, Total};
use crate::member::maintenance::BackupStats;
use crate::member::progress::Stall;
use crate::member::quotas::{Exhaustion, Quota, Unit};
use crate::member::sharing::{Client, Resource, Shortage};
use crate::member::space::Measurement;
use crate::member::standing::{GroupRejection, suspension};
use crate::member::transactions::{order_room, registration};
use crate::member::{Context, SpaceLimit, consul, etcd, http, upgrade, zookeeper};
use core::net::SocketAddr;
use std::ops::Range;
use std::time::Duration;
use synod_keyspaces::transactions::Stats;
use synod_keyspaces::{GroupState, Limit};
use synod_replica::Readiness;

const MINUTE: Duration = Duration::from_secs(60);

/// The limited records of all APIs.
const QUOTAS: [Quota; 6] = [
    etcd::LEASES,
    http::CLAIMS,
    zookeeper::SESSIONS,
    zookeeper::TIMED_NODES,
    consul::SESSIONS,
    consul::LOCKS,
];

/// The facts that only the host knows. Counters begin at the member's start.
#[derive(Clone, Debug, Default)]
pub struct HostFacts {
    /// Syncs of the log, without the time in which their results have waited for the member.
    pub syncs: Total,
    /// Commands, from their submission to their reply.
    pub writes: Total,
    /// Delays of a timer on the member's thread.
    pub lags: Total,
    /// Number of leaders that the member has seen.
    pub leaders: u64,
    /// Number of completed repairs of any file.
    pub repairs: u64,
    /// True while any file is under repair.
    pub is_repairing: bool,
    /// The member's certificates.
    pub certificates: Vec<CertificateFile>,
    /// The last reason to close a client's connections.
    pub shortage: Option<Shortage>,
    /// The ports that need no certificate.
    pub exposure: Exposure,
}

/// The ports of a member that other machines can reach without a certificate.
#[derive(Clone, Debug, Default)]
pub struct Exposure {
    /// Descriptions of those for clients.
    pub client_ports: Vec<String>,
    /// True if they serve other machines while authentication is not enabled.
    pub allows_unauthenticated: bool,
    /// The port for peers, unless it requires a secret.
    pub peer_port: Option<SocketAddr>,
}

/// A file with a member's certificate, or with the CAs that it trusts.
#[derive(Clone, Debug)]
pub struct CertificateFile {
    /// Option that names the file.
    pub option: &'static str,
    /// Times since 1970 between which it is valid. `None` if it cannot be read.
    pub validity: Option<Range<Duration>>,
}

/// The input of the checks. The default describes a healthy member.
#[derive(Default)]
pub(super) struct Facts {
    pub host: HostFacts,
    /// Explanation if a weak keyspace lacks data.
    pub missing_data: Option<String>,
    /// The replica's reason for not being ready.
    pub unready: Option<Readiness>,
    pub stall: Option<Stall>,
    pub repair_cause: Option<String>,
    /// Repairs of the last day.
    pub recent_repairs: u64,
    pub pending_upgrade: Option<String>,
    /// True if authentication is known to be disabled.
    pub lacks_authentication: bool,
    /// Exhausted resources of this member, and of its whole group.
    pub own_resources: Vec<Exhaustion>,
    pub quotas: Vec<Exhaustion>,
    pub disk: DiskFacts,
    pub load: LoadFacts,
    pub clock: ClockFacts,
    pub backups: BackupFacts,
    pub work: WorkFacts,
}

#[derive(Default)]
pub(super) struct DiskFacts {
    /// Mean duration of the syncs of this round.
    pub latest_sync: Option<Duration>,
    pub typical_sync: Option<Duration>,
    pub storage_stall: Option<String>,
    pub has_declined_leadership: bool,
    pub measured: Measurement,
    pub is_low: bool,
    pub reached: Option<SpaceLimit>,
    /// Limits in bytes, or 0 for none.
    pub reserve: u64,
    pub quota: u64,
    pub index_quota: u64,
}

#[derive(Default)]
pub(super) struct LoadFacts {
    pub lag: Option<Duration>,
    pub typical_write: Option<Duration>,
    /// Requests of the last minute.
    pub served: u64,
    pub failed: u64,
    /// Changes of the last 15 minutes.
    pub leader_changes: u64,
}

#[derive(Default)]
pub(super) struct ClockFacts {
    /// Best estimate of the time since 1970.
    pub time: Duration,
    pub is_wrong: bool,
    pub ahead_us: i64,
    /// The declared error, in a cluster with several groups.
    pub error_us_max: Option<u64>,
}

#[derive(Default)]
pub(super) struct BackupFacts {
    pub stats: BackupStats,
    pub interval: Option<Duration>,
    pub uptime: Duration,
}

#[derive(Default)]
pub(super) struct WorkFacts {
    /// Empty except on the leader.
    pub unfinished: Stats,
    /// The services at which new sagas are refused, each with the limit that it has reached.
    pub full_services: Vec<(String, Limit)>,
    pub orders: Option<Exhaustion>,
    /// Wrong heuristic decisions of the last hour.
    pub heuristic_damage: u64,
    /// Undone moves of the last 15 minutes.
    pub moves_undone: u64,
    pub move_waits_for: Duration,
    pub frozen_for: Duration,
    pub draining_for: Duration,
    pub lacks_users: bool,
    pub suspension: Option<GroupRejection>,
    /// Number of transactions whose outcome a recovery has lost.
    pub undecided: usize,
    /// The participants, and the checks of this member, whose credentials a restore has not brought back.
    pub lacking_credentials: Vec<String>,
    /// True if a restored cluster does not call its participants yet.
    pub has_inactive_participants: bool,
}

/// The measurements of earlier rounds.
#[derive(Default)]
pub(super) struct Collector {
    syncs: Latency,
    lags: Latency,
    writes: Latency,
    repairs: Increase,
    served: Increase,
    failed: Increase,
    leaders: Increase,
    heuristic_damage: Increase,
    moves_undone: Increase,
    running: Streak,
    move_wait: Streak,
    frozen: Streak,
    draining: Streak,
    /// The move that `frozen` refers to.
    moving: Option<synod_keyspaces::Version>,
}

impl CertificateFile {
    /// Returns the time since 1970 at which it expires, if it can be read.
    pub fn expiry(&self) -> Option<Duration> {
        self.validity.as_ref().map(|validity| validity.end)
    }
}

impl Facts {
    pub(super) fn is_ready(&self) -> bool {
        self.unready.is_none()
            && self.stall.is_none()
            && self.work.suspension.is_none()
            && self.disk.storage_stall.is_none()
            && self.missing_data.is_none()
    }
}

impl Exhaustion {
    fn of(shortage: &Shortage) -> Exhaustion {
        let (resource, unit) = match shortage.resource {
            Resource::Connections => ("the connections (`client-connections-max`)", Unit::Records),
            Resource::Backlog | Resource::Requests => ("the memory for requests (`memory`)", Unit::Bytes),
            Resource::Responses => ("the memory for responses (`memory`)", Unit::Bytes),
            Resource::Streams => ("the memory for streams (`memory`)", Unit::Bytes),
        };
        let holder = match &shortage.client {
            Client::User(name) => format!("user `{name}`"),
            other => format!("host {other}"),
        };
        Exhaustion {
            resource,
            unit,
            holder,
            held: shortage.held,
            capacity: shortage.capacity,
            is_full: false,
        }
    }
}

impl Collector {
    pub(super) fn collect(&mut self, cx: &Context<'_>, host: HostFacts, unfinished: Stats) -> Facts {
        let shortage = host.shortage.as_ref().filter(|it| cx.now.since(it.at) < MINUTE).map(Exhaustion::of);
        Facts {
            missing_data: cx.services.weak.host().missing_data(),
            unready: Some(cx.replica.readiness()).filter(|it| *it != Readiness::Ready),
            stall: cx.kernel.progress.stall(),
            repair_cause: cx.replica.repair_status().cause,
            recent_repairs: self.repairs.follow(cx.now, 24 * 60 * MINUTE, host.repairs),
            pending_upgrade: upgrade::pending(cx),
            lacks_authentication: cx.conditions.has_started
                && cx.is_trusted()
                && !cx.state().users().is_enabled(),
            own_resources: cx.kernel.space.reserve_exhaustion().into_iter().chain(shortage).collect(),
            quotas: if cx.is_trusted() {
                QUOTAS.iter().filter_map(|quota| cx.shared(quota).exhaustion()).collect()
            } else {
                Vec::new()
            },
            disk: self.disk(cx, &host),
            load: self.load(cx, &host),
            clock: clock(cx),
            backups: BackupFacts {
                stats: cx.services.maintenance.backups,
                interval: cx.config.maintenance.backup_interval,
                uptime: self.running.follow(cx.now, true),
            },
            work: if cx.is_trusted() { self.work(cx, unfinished) } else { WorkFacts::default() },
            host,
        }
    }

    fn disk(&mut self, cx: &Context<'_>, host: &HostFacts) -> DiskFacts {
        let space = &cx.kernel.space;
        let measured = space.disk.measured;
        let limits = cx.config.maintenance.disk.filter(|_| measured.space.total > 0);
        DiskFacts {
            latest_sync: self.syncs.follow(host.syncs),
            typical_sync: self.syncs.typical(),
            storage_stall: cx.services.maintenance.stall(),
            has_declined_leadership: false,
            measured,
            is_low: space.disk.is_low,
            reached: space.limit(),
            reserve: limits.map_or(0, |it| measured.space.limit(it.reserve)),
            quota: limits.map_or(0, |it| it.quota),
            index_quota: limits.map_or(0, |it| it.index_quota),
        }
    }

    fn load(&mut self, cx: &Context<'_>, host: &HostFacts) -> LoadFacts {
        let requests = cx.services.activity.totals();
        self.lags.follow(host.lags);
        self.writes.follow(host.writes);
        LoadFacts {
            lag: self.lags.typical(),
            typical_write: self.writes.typical(),
            served: self.served.follow(cx.now, MINUTE, requests.reads + requests.writes),
            failed: self.failed.follow(cx.now, MINUTE, requests.failures),
            leader_changes: self.leaders.follow(cx.now, 15 * MINUTE, host.leaders.saturating_sub(1)),
        }
    }

    fn work(&mut self, cx: &Context<'_>, unfinished: Stats) -> WorkFacts {
        let counters = &cx.services.transactions;
        let keyspaces = cx.state().keyspaces();
        let division = keyspaces.division();
        let group = division.and_then(|it| it.layout.group(it.own));
        let outgoing =
            division.and_then(|it| it.layout.moving.as_ref().filter(|moving| moving.from == it.own));
        let moving = outgoing.map(|it| it.id);
        let is_same_move = std::mem::replace(&mut self.moving, moving) == moving && moving.is_some();
        WorkFacts {
            move_waits_for: self.move_wait.follow(cx.now, is_same_move && unfinished.move_wait.is_some()),
            full_services: full_services(cx, &unfinished),
            orders: order_room::exhaustion(cx),
            unfinished,
            heuristic_damage: self.heuristic_damage.follow(cx.now, 60 * MINUTE, counters.heuristic_damage),
            moves_undone: self.moves_undone.follow(cx.now, 15 * MINUTE, counters.moves_undone),
            frozen_for: self.frozen.follow(cx.now, is_same_move && keyspaces.transfer().is_frozen),
            draining_for: self
                .draining
                .follow(cx.now, group.is_some_and(|it| it.state == GroupState::Draining)),
            suspension: suspension(cx),
            undecided: keyspaces.recovery().undecided().count()
                + keyspaces.recovery().undecided_orphans().count(),
            lacking_credentials: lacking_credentials(cx),
            has_inactive_participants: registration::are_inactive(cx.state().registry()),
            lacks_users: cx.kernel.standing.lacks_users(cx.state()),
        }
    }
}

fn clock(cx: &Context<'_>) -> ClockFacts {
    let division = cx.state().keyspaces().division().filter(|it| it.is_live());
    let error_us_max = division.map(|it| it.layout.clock_error_us);
    let clock = if error_us_max.is_some() { cx.services.groups.clock() } else { cx.env.wall_clock() };
    let is_wrong = clock.status().is_wrong();
    let sample = clock.sample();
    let correction_us = sample.reading.wall_us as i64 - clock.time(sample.asked).as_micros() as i64;
    let ahead_us = if is_wrong { correction_us } else { clock.difference_us() };
    ClockFacts { time: cx.wall_time(), is_wrong, ahead_us, error_us_max }
}

fn full_services(cx: &Context<'_>, unfinished: &Stats) -> Vec<(String, Limit)> {
    let limits = cx.config.transactions.limits;
    let reached = unfinished.services.iter().filter_map(|(service, load)| {
        let is_at_quota = load.bytes as u64 >= limits.saga_bytes_max;
        let limit = if is_at_quota { Limit::SagaQuota } else { Limit::Sagas };
        (is_at_quota || load.sagas >= limits.sagas_max).then(|| (service.clone(), limit))
    });
    reached.collect()
}

fn lacking_credentials(cx: &Context<'_>) -> Vec<String> {
    /// Maximum number of checks that a finding names. The others follow when these are registered again.
    const CHECKS_MAX: usize = 16;
    let checks = cx.services.consul.incomplete_checks.iter().take(CHECKS_MAX);
    let mut names = registration::incomplete(cx.state().registry());
    names.extend(checks.map(|id| format!("Consul's check {id:?}")));
    names
}
