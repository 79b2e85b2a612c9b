//! Options of Consul's API.

use super::{Config, Url};
use ipnet::IpNet;
use std::net::IpAddr;
use std::time::Duration;
use synod_consul::Agent;
use synod_consul::api::{RequestLimits, Site};
use synod_consul::dns::is_host_name;
use synod_runtime::config::Settings;
use synod_runtime::config::check_listen;

/// Time without a heartbeat after which a member is critical. It outlasts a quick restart.
const AGENT_TTL: Duration = Duration::from_secs(10);

impl Config {
    /// Describes a member to Consul's clients.
    pub(crate) fn consul_site(config: &Settings<Config>) -> Site {
        let peers = config.me().map_or(config.peer_address(), |me| &me.peers);
        let (host, port) = peers.rsplit_once(':').unwrap_or_default();
        let agent = Agent {
            member: config.id(),
            node: config.consul_node.clone().unwrap_or_else(|| config.name.clone()),
            address: host.trim_matches(['[', ']']).to_owned(),
            port: port.parse().unwrap_or_default(),
            ttl: AGENT_TTL,
        };
        Site { agent, datacenter: config.consul_datacenter.clone(), limits: config.consul_limits() }
    }

    /// Returns the listen addresses for Consul's HTTP API and for DNS.
    pub(crate) fn consul_urls(&self) -> [Vec<Url>; 2] {
        let has_tls = self.client_transport_security.cert_file.is_some();
        [(&self.consul_listen, has_tls), (&self.consul_dns_listen, false)]
            .map(|(address, has_tls)| address.iter().map(|at| Url { has_tls, address: at.clone() }).collect())
    }

    /// True if health checks may connect to this address.
    pub(crate) fn allows_check_of(&self, address: IpAddr) -> bool {
        let mut networks = self.consul_check_networks.iter().filter_map(|text| text.parse::<IpNet>().ok());
        networks.any(|network| network.contains(&address.to_canonical()))
    }

    pub(crate) fn consul_limits(&self) -> RequestLimits {
        RequestLimits {
            ops_max: self.txn_ops_max,
            value_bytes_max: self.consul_value_size_max as usize,
            record_bytes_max: self.consul_record_size_max as usize,
            ..RequestLimits::default()
        }
    }

    pub(super) fn check_consul(&self, problems: &mut Vec<String>) {
        let option = "consul-value-size-max";
        let bytes = self.consul_value_size_max;
        self.check_request_size(option, bytes, RequestLimits::default().value_bytes_max, problems);
        for (option, urls) in ["consul-listen", "consul-dns-listen"].into_iter().zip(self.consul_urls()) {
            urls.iter().for_each(|url| check_listen(option, &url.address, problems));
        }
        if let Some(node) = self.consul_node.as_ref().filter(|node| !is_host_name(node)) {
            problems.push(format!("consul-node: {node:?} is not a host name: use letters, digits, - and ."));
        }
        let name = &self.consul_datacenter;
        if !is_host_name(name) || name.contains(|c: char| c == '.' || c.is_ascii_uppercase()) {
            problems.push(format!("consul-datacenter: {name:?} is invalid: use small letters, digits and -"));
        }
        for text in self.consul_check_networks.iter().filter(|text| text.parse::<IpNet>().is_err()) {
            problems.push(format!("consul-check-networks: {text:?} is not a network: write 10.0.0.0/8"));
        }
    }
}
