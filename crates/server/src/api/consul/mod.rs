//! Consul's API on a member: sockets and timers for [`synod_consul`], which makes the decisions.

mod agent;
mod checks;
pub(crate) mod dns;
mod driver;
mod lookups;
mod requests;

pub(crate) use requests::answer;

use crate::host::{ConsulState, Member, joining};
use std::rc::Rc;
use synod_consul::api::Site;
use synod_runtime::metrics::Metrics;
use synod_runtime::task::spawn_local;

/// A member, as this front end uses it.
#[derive(Clone)]
struct Host {
    member: Rc<Member>,
    shared: Rc<ConsulState>,
}

impl Host {
    fn of(member: &Rc<Member>) -> Host {
        Host { member: Rc::clone(member), shared: Rc::clone(&member.service().consul) }
    }

    fn site(&self) -> &Site {
        self.shared.site.get_or_init(|| Site {
            agent: agent::of(&self.member),
            datacenter: self.member.config.consul_datacenter.clone(),
            limits: self.member.config.consul_limits(),
        })
    }
}

/// Starts the background tasks. Only a member with Consul's HTTP port becomes a node of the catalog.
pub(crate) fn start(member: &Rc<Member>) {
    if member.config.consul_listen.is_some() && !joining::is_further_group(&member.config) {
        spawn_local(agent::run(Host::of(member)));
        spawn_local(checks::run(Host::of(member)));
    }
}

/// Adds the metrics of this API.
pub(crate) fn write_metrics(member: &Member, out: &mut Metrics) {
    let shared = &member.service().consul;
    let counts = member.state().consul().counts();
    out.counter("synod_consul_requests_total", "Answered requests to Consul's API.", shared.requests.get());
    out.counter("synod_consul_failures_total", "Responses with status 429 or 500.", shared.failures.get());
    out.counter("synod_consul_dns_queries_total", "DNS queries.", shared.dns_queries.get());
    out.counter("synod_consul_probes_total", "Runs of HTTP and TCP checks.", shared.probes.get());
    out.gauge(
        "synod_consul_blocking_queries",
        "Waiting queries, including one of the member for its checks.",
        shared.waiters.borrow().len(),
    );
    out.gauge("synod_consul_sessions", "Consul's sessions in the cluster.", counts.sessions);
    out.gauge("synod_consul_locks", "Consul's keys with a holder.", counts.locks);
    out.gauge("synod_consul_catalog_records", "Nodes, services and checks.", counts.catalog);
}
