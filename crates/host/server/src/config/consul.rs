//! Options of Consul's API.

use super::{Config, Url};
use ipnet::IpNet;
use std::net::IpAddr;
use synod_consul::api::{RequestLimits, Site};
use synod_consul::dns::is_host_name;
use synod_consul::{Agent, Role};
use synod_runtime::config::Settings;
use synod_runtime::config::check_listen;

/// Time without a heartbeat after which a member is critical, in milliseconds. It outlasts a quick restart.
const AGENT_TTL_MS: u64 = 10_000;

impl Config {
    /// Describes a member to Consul's clients.
    pub(crate) fn consul_site(config: &Settings<Config>) -> Site {
        let peers = config.me().map_or(config.peer_address(), |me| &me.peers);
        let (host, port) = peers.rsplit_once(':').unwrap_or_default();
        let agent = Agent {
            node: config.consul_node.clone().unwrap_or_else(|| config.name.clone()),
            address: host.trim_matches(['[', ']']).to_owned(),
            role: Role::Member { id: config.id(), port: port.parse().unwrap_or_default() },
            ttl_ms: AGENT_TTL_MS,
        };
        Site { agent, datacenter: config.consul_datacenter.clone(), limits: config.consul_limits() }
    }

    /// Returns the address of Consul's HTTP API for the agents of other machines, if they can reach it.
    pub(crate) fn consul_address(config: &Settings<Config>) -> Option<String> {
        let me = config.me()?;
        advertised(config.listen_consul.as_ref()?, me.clients.as_ref().unwrap_or(&me.peers))
    }

    /// Returns the listen addresses for Consul's HTTP API and for DNS.
    pub(crate) fn consul_urls(&self) -> [Vec<Url>; 2] {
        let has_tls = self.client_transport_security.cert_file.is_some();
        [(&self.listen_consul, has_tls), (&self.listen_dns, false)]
            .map(|(address, has_tls)| address.iter().map(|at| Url { has_tls, address: at.clone() }).collect())
    }

    /// Returns the networks to which health checks may connect.
    pub(crate) fn check_networks(&self) -> Vec<IpNet> {
        self.consul_check_networks.iter().filter_map(|text| text.parse().ok()).collect()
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
        for (option, urls) in ["listen-consul", "listen-dns"].into_iter().zip(self.consul_urls()) {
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

/// Combines a listen address with the address for clients. A name is preferred, because certificates have it.
fn advertised(listen: &str, clients: &str) -> Option<String> {
    let ip = |host: &str| host.trim_matches(['[', ']']).parse::<IpAddr>().ok();
    let is_loopback = |host: &str| host == "localhost" || ip(host).is_some_and(|ip| ip.is_loopback());
    let (bound, port) = listen.rsplit_once(':')?;
    let (host, _) = clients.rsplit_once(':')?;
    if is_loopback(bound) && !is_loopback(host) {
        None
    } else if ip(bound).is_some_and(|ip| ip.is_unspecified()) || (ip(host).is_none() && !is_loopback(host)) {
        Some(format!("{host}:{port}"))
    } else {
        Some(listen.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn agents_learn_an_address_that_other_machines_can_reach() {
        for (listen, clients, expected) in [
            ("0.0.0.0:8500", "10.0.0.1:2379", Some("10.0.0.1:8500")),
            ("[::]:8500", "[fd00::1]:2379", Some("[fd00::1]:8500")),
            ("10.1.0.1:8500", "10.0.0.1:2379", Some("10.1.0.1:8500")),
            ("10.0.0.1:8500", "n1.example:2379", Some("n1.example:8500")),
            ("127.0.0.2:8500", "localhost:2379", Some("127.0.0.2:8500")),
            ("127.0.0.1:8500", "10.0.0.1:2379", None),
        ] {
            assert_eq!(advertised(listen, clients).as_deref(), expected, "{listen}, {clients}");
        }
    }
}
