//! The host's part of Consul's service: its settings, its metrics, and the sockets of health checks.

use super::{Runtime, services};
use crate::config::Config;
use crate::probes::{Lookups, Prober};
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use synod_consul::Limits;
use synod_runtime::config::Settings;
use synod_runtime::metrics::Metrics;
use synod_runtime::runtime::Stop;
use synod_service::member::consul;

/// State for the effects of Consul's service.
#[derive(Default)]
pub(crate) struct ConsulState {
    pub(super) stop: Arc<OnceLock<Stop>>,
    lookups: Lookups,
}

impl ConsulState {
    pub(crate) fn new(stop: Arc<OnceLock<Stop>>) -> ConsulState {
        ConsulState { stop, lookups: Lookups::default() }
    }
}

/// Returns the service's settings. Only a member with Consul's HTTP port becomes a node of the catalog.
pub(super) fn settings(config: &Settings<Config>) -> consul::Config {
    consul::Config {
        agent: config.listen_consul.is_some().then(|| Config::consul_site(config).agent),
        address: Config::consul_address(config).unwrap_or_default(),
        datacenter: config.consul_datacenter.clone(),
        dns_user: config.consul_dns_user.clone(),
        limits: Limits {
            records_max: config.txn_keys_max,
            bytes_max: config.result_size_max,
            count_max: config.consul_records_max,
            ..Limits::default()
        },
        list_bytes_max: config.consul_list_bytes(),
        deletion_bytes_max: config.delete_buffer,
        blocking_max: crate::net::Clients::connections_max(config),
        ..consul::Config::default()
    }
}

pub(super) async fn probe(member: Rc<Runtime>, request: consul::ProbeRequest) -> consul::ProbeResult {
    let state = Rc::clone(&member.service().consul);
    let networks = member.config.check_networks();
    let prober =
        Prober { lookups: &state.lookups, networks: &networks, option: "--consul-check-networks", request };
    prober.run().await
}

/// Adds the metrics of this API.
pub(crate) fn write_metrics(member: &Runtime, out: &mut Metrics) {
    let ports = &member.service().clients.consul;
    let service = &services(member).consul;
    let counts = member.state().consul().counts();
    out.counter("synod_consul_requests_total", "Answered requests to Consul's API.", ports.requests.get());
    out.counter("synod_consul_failures_total", "Responses with status 429 or 500.", ports.failures.get());
    out.counter("synod_consul_dns_queries_total", "DNS queries.", ports.dns_queries.get());
    out.counter("synod_consul_probes_total", "Runs of health checks.", service.probes_finished());
    out.gauge("synod_consul_blocking_queries", "Waiting queries.", service.blocking_queries());
    out.gauge("synod_consul_sessions", "Consul's sessions in the cluster.", counts.sessions);
    out.gauge("synod_consul_locks", "Consul's keys with a holder.", counts.locks);
    out.gauge("synod_consul_catalog_records", "Nodes, services and checks.", counts.catalog);
}
