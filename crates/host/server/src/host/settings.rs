//! Derives the pure member's settings from the server's options.

use crate::config::{Config, parse_retention};
use std::time::Duration;
use synod_auth::AuthLimits;
use synod_etcd::CommandLimits;
use synod_etcd::service::{self, ServiceConfig};
use synod_keyspaces::Retention;
use synod_keyspaces::weak::host::WeakConfig;
use synod_runtime::config::{REQUEST_BYTES_MAX_MAX, Settings};
use synod_service::member;
use synod_service::member::maintenance;
use synod_service::member::space::DiskLimits;
use synod_service::member::upgrade::AutoFinalize;

pub(super) fn of_member(
    config: &Settings<Config>,
    groups: member::groups::Config,
    salt: u64,
) -> member::Config {
    let encrypts_peers = config.peer_transport_security.cert_file.is_some()
        || config.peer_secret_file.is_some()
        || config.peer_auto_tls;
    let runtime = config.to_runtime();
    member::Config {
        cluster: config.cluster_id(),
        id: config.id(),
        request_timeout: config.request_timeout,
        election_timeout: config.election_timeout,
        sharing: member::sharing::Config {
            // Anybody can cause hashes, so they get few cores. With two, a retry need not wait for its
            // own abandoned attempt.
            hashes_max: std::thread::available_parallelism().map_or(2, |cores| (cores.get() / 2).clamp(2, 4)),
            readers_max: readers_max(),
            ..Default::default()
        },
        learners_max: config.learners_max,
        advertised: Some(member::members::Advertised {
            name: config.name.clone(),
            clients: config.advertised_client_address(),
            other_urls: config.other_client_urls.clone(),
        }),
        client_scheme: config.client_scheme(),
        peer_scheme: if encrypts_peers { "https" } else { "http" },
        diagnosis_interval: Some(Duration::from_secs(1)),
        etcd: of_etcd(config),
        zookeeper: config.zookeeper.to_service(config),
        auto_finalize: Some(if config.finalizes_upgrades {
            AutoFinalize::Always
        } else {
            AutoFinalize::NewCluster
        }),
        maintenance: of_maintenance(config),
        consul: super::consul::settings(config),
        groups,
        http: member::http::Config {
            keyspaces_max: config.http_api.keyspaces_max,
            participants_max: config.http_api.participants_max,
            zookeeper_request_bytes_max: config.zookeeper.request_size_max,
        },
        transactions: member::transactions::Config {
            cluster_name: config.cluster.clone(),
            work_bytes_max: usize::try_from(config.request_size_max).unwrap_or(usize::MAX),
            limits: config.http_api.limits(),
            retention: Retention { versions: config.version_retention, outcomes: config.outcome_retention },
            ..Default::default()
        },
        weak: WeakConfig {
            requests_max: runtime.requests_max,
            // A client's request is checked on arrival, and peers may have a higher limit.
            write_bytes_max: REQUEST_BYTES_MAX_MAX,
            quota_bytes: usize::try_from(config.weak_keyspace_quota).unwrap_or(usize::MAX),
            room_bytes: usize::try_from(config.weak_room_bytes()).unwrap_or(usize::MAX),
            segment_bytes: runtime.segment_size,
            scrub_bytes_per_second: runtime.scrub_bytes_per_second,
            salt,
        },
    }
}

/// Returns the number of reader threads. With two, one read that waits for the disk does not stop all others.
pub(super) fn readers_max() -> usize {
    std::thread::available_parallelism().map_or(2, |cores| cores.get().max(2))
}

fn of_etcd(config: &Settings<Config>) -> ServiceConfig {
    ServiceConfig {
        cluster: config.cluster_id(),
        member: config.id(),
        limits: config.etcd_limits(),
        command_limits: CommandLimits {
            deletion_bytes_max: config.delete_buffer,
            result_bytes_max: config.result_size_max,
            txn_cost_max: config.txn_keys_max,
        },
        watchers_max: config.watchers_max,
        progress_interval: config.watch_progress_notify_interval,
        leases_max: config.leases_max,
        auth_limits: AuthLimits { total_bytes_max: config.auth_quota, ..AuthLimits::default() },
        ttl_min: service::ttl_min(config.election_timeout),
        fragment_bytes_max: config.etcd_limits().request_bytes_max,
        part_entries: service::PART_ENTRIES,
    }
}

fn of_maintenance(config: &Config) -> maintenance::Config {
    let retention = parse_retention(config.auto_compaction_mode, &config.auto_compaction_retention);
    maintenance::Config {
        retention: retention.expect("the configuration has been validated"),
        disk: Some(DiskLimits {
            reserve: config.disk_reserve,
            quota: config.quota_backend_bytes,
            is_quota_lasting: config.is_quota_lasting,
            index_quota: config.state_index_quota,
            interval: std::time::Duration::from_secs(1),
        }),
        sweeps: true,
        backup_interval: config.backup_dir.is_some().then_some(config.backup_interval),
    }
}
