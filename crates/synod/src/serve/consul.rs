//! Options of `synod serve` for Consul's API.

use clap::Args;
use toml::Table;

/// Options for Consul's API.
#[derive(Args, Debug, Default)]
#[command(next_help_heading = "Consul's API (docs/consul.md)")]
pub struct ConsulOptions {
    /// Listen address for Consul's HTTP API, such as 127.0.0.1:8500. With --cert-file, it uses TLS
    #[arg(long, env = "SYNOD_CONSUL_LISTEN", value_name = "HOST:PORT")]
    consul_listen: Option<String>,
    /// Listen address for DNS over UDP and TCP, such as 127.0.0.1:8600
    #[arg(long, env = "SYNOD_CONSUL_DNS_LISTEN", value_name = "HOST:PORT")]
    consul_dns_listen: Option<String>,
    /// Name of this member in the catalog [default: --name]
    #[arg(long, env = "SYNOD_CONSUL_NODE", value_name = "NAME")]
    consul_node: Option<String>,
    /// Name of the datacenter, the same on all members [default: dc1]
    #[arg(long, env = "SYNOD_CONSUL_DATACENTER", value_name = "NAME")]
    consul_datacenter: Option<String>,
    /// Networks to which HTTP and TCP checks may connect [default: 127.0.0.0/8,::1/128]
    #[arg(long, env = "SYNOD_CONSUL_CHECK_NETWORKS", value_delimiter = ',', value_name = "CIDRS")]
    consul_check_networks: Option<Vec<String>>,
    /// User whose permissions DNS queries have. Without one, they are refused while authentication is enabled
    #[arg(long, env = "SYNOD_CONSUL_DNS_USER", value_name = "NAME")]
    consul_dns_user: Option<String>,
}

impl ConsulOptions {
    /// Adds the options that were given to the table of the configuration file.
    pub fn merge(&self, table: &mut Table) {
        for (key, value) in [
            ("consul-listen", &self.consul_listen),
            ("consul-dns-listen", &self.consul_dns_listen),
            ("consul-node", &self.consul_node),
            ("consul-datacenter", &self.consul_datacenter),
            ("consul-dns-user", &self.consul_dns_user),
        ] {
            table.extend(value.clone().map(|text| (key.to_owned(), text.into())));
        }
        let networks = self.consul_check_networks.clone();
        table.extend(networks.map(|list| ("consul-check-networks".to_owned(), list.into())));
    }
}
