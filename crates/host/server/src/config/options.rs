//! The options of a member. To add one, declare it here, and regenerate `docs/reference/configuration.md`
//! with `SYNOD_BLESS=1 cargo test --workspace --lib reference`.

use super::declaration::options;
use super::value::{parse_protocol, split_members};
use super::{CompactionMode, LogFormat, Url};
use std::path::PathBuf;
use std::time::Duration;
use synod_engine::StateOptions;
use synod_keyspaces::{EXTERNAL_PARTICIPANTS_MAX, KEYSPACES_MAX, Limits as KeyspaceLimits, Retention};
use synod_replica::disk_space::Reserve;
use synod_runtime::config::{
    Config as RuntimeConfig, MEMBERS_MAX, MemberAddress, REQUEST_BYTES_MAX_MAX, Start,
};
use synod_runtime::tls::Security;
use synod_zookeeper::protocol::FRAME_BYTES_MAX;
use synod_zookeeper::service::Config as ZooKeeperService;
use tracing::Level;

const KIB: u64 = 1 << 10;
const MIB: u64 = 1 << 20;
const GIB: u64 = 1 << 30;
const MILLISECOND: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);
const MINUTE: Duration = Duration::from_secs(60);
const HOUR: Duration = Duration::from_secs(3600);
const DAY: Duration = Duration::from_secs(24 * 3600);

/// Returns the defaults of the options that the embedding library has too. The runtime checks their ranges.
fn runtime() -> RuntimeConfig {
    RuntimeConfig::default()
}

options! {
    /// Configuration of a member. Every field except `members` has a default, which
    /// `docs/reference/configuration.md` lists. Sizes are in bytes. [`Config::validate`] checks the values.
    ///
    /// The library only emits `tracing` events, so `log_format`, `log_level` and `audit_log` are for the
    /// program that installs the subscriber.
    pub struct Config {
        "Cluster" {
            /// Name of this member. It must be in `members` or `join`, and is printable text of at most 128
            /// bytes.
            name: String = runtime().name, common;
            /// Directory for this member's log and state. Members never share one.
            data_dir: PathBuf = runtime().data_dir, value_name("DIR"), common;
            /// Initial members, each with its peer address and its client address. The list must be the same
            /// on all of them when the cluster is bootstrapped. Later it only provides addresses.
            members: Vec<MemberAddress> = Vec::new(),
                flag("member"), variable("SYNOD_MEMBERS"), split(split_members), common;
            /// Members that joined later, including this one if it joins now. The member learns about the
            /// others from the replicated log.
            join: Vec<MemberAddress> = Vec::new(), split(split_members), common;
            /// Join token from `synod member add` or `synod member replace`. It admits an empty data
            /// directory to an existing cluster, once.
            token: Option<String> = None, value_name("TOKEN"), secret, common;
            /// Name of the cluster. A member rejects peers and data of other clusters.
            cluster: String = runtime().cluster;
            /// Consensus protocol: `raft`, `multi-paxos`, `zab` or `viewstamped`.
            protocol: String = runtime().protocol, parser(parse_protocol), common;
            /// Treatment of an empty data directory. With `new`, the member bootstraps a cluster if all
            /// initial members are reachable and empty too. With `existing`, it assumes that its disk was
            /// lost, and refuses to start.
            start: Start = Start::New, common, see("how-to/members.md#bootstrapping-a-cluster");
            /// File with a secret that all members share, instead of peer certificates.
            peer_secret_file: Option<PathBuf> = None, common, see("how-to/security.md");
            /// File with the secret that `synod group add` needs. It bootstraps an additional group of
            /// another cluster, and appends `.additional-group` to `cluster`. Clients are rejected until the
            /// group is added. Groups are experimental.
            group_secret_file: Option<PathBuf> = None, see("how-to/groups.md#adding-and-removing-groups");
        }

        "Network" {
            /// Listen address for clients, if it differs from this member's client address. It may be a
            /// wildcard, such as `0.0.0.0:2379`. If `members` has no client address, this one is advertised,
            /// with the host of the peer address in place of a wildcard.
            listen_clients: Option<String> = None, value_name("HOST:PORT"), common;
            /// Listen address for peers, if it differs from this member's peer address. It may be a wildcard.
            listen_peers: Option<String> = None, value_name("HOST:PORT"), common;
            /// Several listen addresses in place of `listen-clients`, such as `https://10.0.0.1:2379`. Those
            /// with `http://` need no certificate. The scheme of the first is advertised.
            listen_client_urls: Vec<Url> = Vec::new();
            /// Additional listen addresses that serve only metrics and health checks, such as
            /// `http://127.0.0.1:2381`. Those with `https://` use the TLS options for clients.
            listen_metrics_urls: Vec<Url> = Vec::new();
            /// Listen address for ZooKeeper's clients, such as `127.0.0.1:2181`. It has no TLS, even if the
            /// client port does.
            listen_zookeeper: Option<String> = None,
                value_name("HOST:PORT"), common, see("reference/zookeeper.md");
            /// Listen address for ZooKeeper's clients that uses the TLS options of the client port.
            listen_zookeeper_tls: Option<String> = None, value_name("HOST:PORT");
            /// Listen address for Consul's HTTP API, such as `127.0.0.1:8500`. It makes this member a node of
            /// the catalog, and uses TLS if the client port has a certificate.
            listen_consul: Option<String> = None,
                value_name("HOST:PORT"), common, see("reference/consul.md");
            /// Listen address for Consul's DNS interface over UDP and TCP, such as `127.0.0.1:8600`.
            listen_dns: Option<String> = None, value_name("HOST:PORT"), common;
            /// Serve other machines without a certificate while authentication is not enabled. Everybody who
            /// can connect is then an administrator, as in etcd. `synod etcd` always does so.
            allow_unauthenticated: bool = false, common, see("how-to/security.md#clients-on-other-machines");
            /// Start without a TLS option that this member had at its last start, or that the cluster has
            /// which it joins. It is needed only for that one start.
            allow_weaker_tls: bool = false, see("how-to/security.md#giving-up-a-tls-option");
            /// Origins of web pages that may send requests, such as `https://example.org`.
            allow_origin: Vec<String> = Vec::new(),
                value_name("ORIGIN"), split(|text| text.split([' ', ',']).collect());
            /// Treat the common name of a client's certificate as its user. Like etcd, `synod etcd` does so
            /// only with `--client-cert-auth`.
            certificate_login: bool = true, see("how-to/security.md#logging-in");
            /// Number of threads for client connections. With 0, they share the member's thread. The default
            /// is half of the cores, at most 8, and 0 with fewer than four cores.
            workers: Option<usize> = None, range(Some(0), Some(256));
        }

        "Consensus" {
            /// Interval between heartbeats of an idle leader.
            heartbeat: Duration = runtime().heartbeat;
            /// Minimum time without contact from the leader before an election, from three heartbeats to 60s.
            /// A disk that completes nothing for this long counts as stalled.
            election_timeout: Duration = runtime().election_timeout,
                see("how-to/performance.md#election-timeout");
            /// Time after which a client's request fails. etcd's clients give up after 5s.
            request_timeout: Duration = runtime().request_timeout;
            /// Election priority, up to 255. The eligible member with the highest one is preferred, and a
            /// member with 0 leads only if no other can.
            priority: u8 = runtime().priority;
            /// Let the leader serve reads without asking a quorum. This is safe only if all clocks run at
            /// nearly the same rate. Set it on all members or on none. Multi-Paxos and Zab ignore it.
            lease_reads: bool = false;
        }

        "Retention and backups" {
            /// History of the etcd store to keep, such as `30m`, or 0 for all. A plain number counts hours,
            /// or revisions in the mode `revision`. The leader compacts the rest.
            auto_compaction_retention: String = "0".to_owned(), value_name("HISTORY"), common;
            /// Unit of `auto-compaction-retention`: `periodic` or `revision`, as in etcd.
            auto_compaction_mode: CompactionMode = CompactionMode::Periodic;
            /// Time for which replaced values of keyspaces stay readable. The leader's value applies.
            version_retention: Duration = Retention::default().versions,
                range(SECOND, 30 * DAY), see("reference/transactions.md#versions-and-snapshot-reads");
            /// Time for which finished sagas and idempotency keys are kept. The leader's value applies.
            outcome_retention: Duration = Retention::default().outcomes,
                range(SECOND, 365 * DAY), see("reference/transactions.md#idempotency-keys");
            /// Directory for scheduled backups. Without it, none are made.
            backup_dir: Option<PathBuf> = None,
                value_name("DIR"), common, see("how-to/backup.md#scheduled-backups");
            /// Time between two scheduled backups.
            backup_interval: Duration = HOUR, range(SECOND, 30 * DAY);
            /// Number of scheduled backups that this member keeps.
            backup_keep: usize = 24, range(1, 10_000);
            /// Public keys of `age` to which scheduled backups are encrypted. Each can decrypt them alone.
            backup_recipient: Vec<String> = Vec::new(),
                value_name("KEY"), split(|text| text.split([' ', ',']).collect()),
                see("how-to/backup.md#encrypting-backups");
        }

        "Storage" {
            /// Size of the state above which new data is refused, or 0 for no quota.
            quota_backend_bytes: u64 = 0, size, see("how-to/disk-space.md#storage-quotas");
            /// Free disk space that is kept for deletions and compactions: a size, or a percentage up to
            /// `50%`. A size counts as at most a tenth of the disk.
            disk_reserve: Reserve = Reserve::Bytes(GIB),
                see("how-to/disk-space.md#low-disk-space-and-the-nospace-alarm");
            /// Size of a log segment, from 64KiB to 1GiB. Up to eight removed segments are kept for reuse.
            segment_size: u64 = runtime().segment_size, size;
            /// Memory of the state's indexes above which new data is refused.
            state_index_quota: u64 = 128 * MIB, size, range(MIB, 1024 * GIB),
                see("reference/configuration.md#indexes");
            /// Maximum rate at which scrubbing reads the state, and likewise the logs.
            scrub_bytes_per_second: u64 = runtime().scrub_bytes_per_second,
                size, see("how-to/disaster-recovery.md#scrubbing");
            /// Pause between two scrubbing passes, for each 512 MiB of the state.
            scrub_interval: Duration = StateOptions::default().scrub_interval,
                range(100 * MILLISECOND, 30 * DAY);
            /// Pause between two comparisons of the members' states, for about each 512 MiB.
            compare_interval: Duration = 10 * MINUTE,
                range(100 * MILLISECOND, 30 * DAY), see("how-to/disaster-recovery.md#comparison-of-replicas");
        }

        "Requests" {
            /// Maximum size of a request, from 1KiB to 16MiB. A range or a deletion may always have two keys
            /// of any valid length.
            request_size_max: u64 = runtime().request_size_max, size;
            /// Maximum number of values in a JSON body, each of which takes a few hundred bytes of memory. A
            /// streamed call may have a tenth as many requests.
            json_values_max: usize = 100_000, range(1_000, 10_000_000);
            /// Maximum number of operations in each list of an etcd transaction. It also limits the writes in
            /// a keyspace's batch, and the elements in a write to a set.
            txn_ops_max: usize = synod_etcd::Limits::default().txn_ops_max, range(1, 1 << 16);
            /// Maximum number of keys that a transaction visits. Both branches and nested transactions count.
            txn_keys_max: u64 = synod_etcd::CommandLimits::default().txn_cost_max,
                range(1_000, 100_000_000), see("reference/configuration.md#long-steps");
            /// Maximum size of the result of a transaction or a deletion, and of the keys of a sorted range.
            /// Each pair counts 48 bytes more. The values that a transaction compares, sorts or overwrites
            /// may have four times this size, and count twice with `ignore_value`.
            result_size_max: u64 = synod_etcd::CommandLimits::default().result_bytes_max,
                size, range(32 * MIB, GIB);
            /// Maximum size of the response to a range. It does not apply to watchers, RangeStream or the
            /// JSON API.
            response_size_max: u64 = 2 * GIB, size, range(32 * MIB, 2 * GIB),
                see("reference/etcd-api.md#large-ranges");
            /// Maximum estimated memory for the deletion of a range or a lease, from 1MiB to 64GiB.
            delete_buffer: u64 = runtime().delete_buffer, size,
                see("reference/configuration.md#large-deletions");
            /// Time after which a connection is closed if the client does not read its responses. A request
            /// must also arrive within this time.
            response_timeout: Duration = 30 * SECOND, range(100 * MILLISECOND, HOUR);
            /// Interval of progress notifications for idle watchers that ask for them.
            watch_progress_notify_interval: Duration = 10 * MINUTE, range(100 * MILLISECOND, 30 * DAY);
        }

        "Capacity" {
            /// Memory budget, from which the sizes of caches and buffers are derived. It is at least 256MiB.
            /// With 0, it is the least of the cgroup's limit, half of the machine's memory, and 2GiB.
            memory: u64 = 0, size, common, see("reference/configuration.md#memory");
            /// Maximum number of client connections.
            client_connections_max: usize = 10_000, range(1, 1 << 20),
                see("reference/configuration.md#limits");
            /// Maximum number of open gRPC streams on one connection. Further ones are refused, and other
            /// calls wait while as many are in progress.
            client_streams_max: u32 = 1 << 20, range(1, 1 << 20), see("reference/configuration.md#limits");
            /// Maximum number of watchers on this member.
            watchers_max: usize = 1_000_000, range(1, 1 << 30);
            /// Maximum number of leases in the cluster, of which each client gets a share. Claims on locks
            /// have the same limit, with a count of their own.
            leases_max: usize = 1_000_000, range(1, 1 << 30);
            /// Number of learners at which this member refuses to add more.
            learners_max: usize = 1, range(1, MEMBERS_MAX - 1);
            /// Maximum estimated memory of all users, roles and permissions.
            auth_quota: u64 = 64 * MIB, size, range(MIB, GIB),
                see("reference/configuration.md#users-and-roles");
            /// Maximum estimated memory of each causal or eventual keyspace, from 1MiB to 512MiB.
            weak_keyspace_quota: u64 = runtime().weak_keyspace_quota,
                size, see("reference/configuration.md#weak-keyspaces");
        }

        "Logging and debugging" {
            /// Format of the log on standard error: `text`, or `json` with one object per line.
            log_format: LogFormat = LogFormat::Text, see("how-to/monitoring.md#server-log");
            /// Lowest severity in the log: `error`, `warn` or `info`.
            log_level: Level = Level::INFO;
            /// File for administrative and refused requests and deleted ranges, or `-` for standard output.
            audit_log: Option<String> = None, value_name("FILE");
            /// Allow `POST /fault` to cut and delay this member's links, and to damage its files. Never use
            /// it in production.
            fault_injection: bool = false;
            /// Seed for this run's random choices, for tests. By default, the operating system provides it.
            seed: Option<u64> = None, flag("random-seed");
        }

        "Consul" {
            /// Name of this member's node, if it differs from `name`. The node's address is the host of the
            /// peer address.
            consul_node: Option<String> = None;
            /// Name of the only datacenter. Use the same on all members.
            consul_datacenter: String = "dc1".to_owned();
            /// Networks to which the HTTP, TCP and gRPC checks of this member may connect.
            consul_check_networks: Vec<String> = vec!["127.0.0.0/8".to_owned(), "::1/128".to_owned()],
                value_name("CIDR");
            /// User whose permissions DNS queries have. Without one, they are refused while authentication is
            /// enabled.
            consul_dns_user: Option<String> = None;
            /// Maximum size of a value, like Consul's `kv_max_value_size`.
            consul_value_size_max: u64 = synod_consul::api::RequestLimits::default().value_bytes_max as u64,
                size, range(KIB, REQUEST_BYTES_MAX_MAX as u64), see("reference/consul.md#limits");
            /// Maximum size of a session, node, service or check.
            consul_record_size_max: u64 = synod_consul::api::RequestLimits::default().record_bytes_max as u64,
                size, range(KIB, 512 * KIB);
            /// Maximum number of sessions, of held locks, and of records in the catalog.
            consul_records_max: u64 = 1 << 18, range(1, 1 << 20);
        }
    }
    with {
        /// Limits of keyspaces, transactions and sagas.
        http_api: HttpApiConfig,
        /// Options for ZooKeeper's clients.
        zookeeper: ZooKeeperConfig,
        /// TLS of the client port, and of connections to other clusters, services and databases.
        client_transport_security: Security,
        /// TLS of the connections between members.
        peer_transport_security: Security,
        /// True if peers on other machines may connect without certificates or a secret. Only `synod etcd`
        /// sets it, for peer URLs with `http://`.
        allows_plain_peers: bool,
        /// True if connections between members are encrypted even without certificates or a secret. Only
        /// `synod etcd` sets it.
        peer_auto_tls: bool,
        /// Additional URLs that the member list shows for this member. Only `synod etcd` sets them.
        other_client_urls: Vec<String>,
        /// True if the alarm about `quota_backend_bytes` lasts until a client disarms it, as in etcd. Only
        /// `synod etcd` sets it.
        is_quota_lasting: bool,
        /// True if an upgrade is finalized as soon as all members run the new release, as in etcd. Only
        /// `synod etcd` sets it.
        finalizes_upgrades: bool,
    }
}

options! {
    /// The table `zookeeper` of a member's configuration.
    pub struct ZooKeeperConfig in zookeeper {
        "ZooKeeper" {
            /// Admit clients without a user, even while authentication is enabled.
            allow_anonymous: bool = false;
            /// Identity to which no ACL applies: `USER:`, then the SHA-1 of `USER:PASSWORD` in base64.
            super_digest: Option<String> = None, value_name("USER:HASH"), secret;
            /// Shortest timeout that a session gets.
            session_timeout_min: Duration = ZooKeeperService::default().session_timeout_min,
                range(100 * MILLISECOND, DAY);
            /// Longest timeout that a session gets.
            session_timeout_max: Duration = ZooKeeperService::default().session_timeout_max,
                range(100 * MILLISECOND, DAY);
            // The minimum is for Java's client, which restores its watches in parts of 128 KiB and one path.
            /// Maximum size of a request, like ZooKeeper's `jute.maxbuffer`.
            request_size_max: u64 = FRAME_BYTES_MAX as u64,
                size, range(256 * KIB, REQUEST_BYTES_MAX_MAX as u64), see("reference/zookeeper.md#limits");
            /// Maximum size of a new ACL.
            acl_size_max: u64 = synod_zookeeper::Limits::default().acl_bytes_max, size, range(KIB, 64 * KIB);
        }
    }
}

options! {
    /// The table `http-api` of a member's configuration. A request beyond a limit is refused.
    pub struct HttpApiConfig in http_api {
        "Keyspaces, transactions and sagas" {
            /// Number of keyspaces at which this member refuses to create more. Concurrent requests can
            /// exceed it, but not its highest value.
            keyspaces_max: usize = 64, range(1, KEYSPACES_MAX);
            /// Maximum number of registered participants, and of remote clusters that use one keyspace.
            participants_max: usize = 64, range(1, EXTERNAL_PARTICIPANTS_MAX);
            /// Maximum number of operations in a transaction, an action or a compensation. A batch on the log
            /// is a transaction, in which a conditional write counts twice.
            operations_max: usize = KeyspaceLimits::default().operations_max,
                range(2, KeyspaceLimits::HIGHEST.operations_max);
            /// Maximum timeout of a transaction. A longer one is shortened. Above the default, backups of
            /// groups wait longer too.
            timeout_max: Duration = KeyspaceLimits::default().timeout_max,
                range(5 * SECOND, KeyspaceLimits::HIGHEST.timeout_max), see("how-to/groups.md#backups");
            /// Maximum number of requests in each of the leader's queues. They wait for locks, an earlier
            /// request with their idempotency key, the coordinator, or the orchestrator.
            waiting_max: usize = KeyspaceLimits::default().waiting_max,
                range(1, KeyspaceLimits::HIGHEST.waiting_max);
            /// Maximum number of two-phase commits that wait for one participant.
            commits_max: usize = KeyspaceLimits::default().commits_max,
                range(1, KeyspaceLimits::HIGHEST.commits_max);
            /// Maximum number of open sagas with a step at one service.
            sagas_max: usize = KeyspaceLimits::default().sagas_max,
                range(1, KeyspaceLimits::HIGHEST.sagas_max);
            /// Maximum size of the work and outputs of one service's open sagas, which the leader keeps in
            /// memory.
            saga_quota: u64 = KeyspaceLimits::default().saga_bytes_max,
                size, range(KIB, KeyspaceLimits::HIGHEST.saga_bytes_max);
        }
    }
}
