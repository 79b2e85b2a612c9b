//! Options of `synod serve` for ZooKeeper's clients.

use clap::Args;
use toml::{Table, Value};

/// Flags for the table `zookeeper` of the configuration.
#[derive(Args, Debug, Default)]
#[command(next_help_heading = "ZooKeeper's clients")]
pub struct ZooKeeper {
    /// Listen address without TLS, such as 127.0.0.1:2181 [default: none]
    #[arg(long, env = "SYNOD_ZOOKEEPER_LISTEN", value_name = "HOST:PORT")]
    pub zookeeper_listen: Option<String>,
    /// Listen address with the TLS options of the client port [default: none]
    #[arg(long, env = "SYNOD_ZOOKEEPER_LISTEN_TLS", value_name = "HOST:PORT")]
    pub zookeeper_listen_tls: Option<String>,
    /// Admit clients without a user, even after `synod auth enable`
    #[arg(long, env = "SYNOD_ZOOKEEPER_ALLOW_ANONYMOUS")]
    pub zookeeper_allow_anonymous: bool,
    /// Digest identity to which no ACL applies
    #[arg(long, env = "SYNOD_ZOOKEEPER_SUPER_DIGEST", hide_env_values = true, value_name = "USER:HASH")]
    pub zookeeper_super_digest: Option<String>,
    /// Shortest timeout that a session gets [default: 4s]
    #[arg(long, env = "SYNOD_ZOOKEEPER_SESSION_TIMEOUT_MIN", value_name = "TIME")]
    pub zookeeper_session_timeout_min: Option<String>,
    /// Longest timeout that a session gets [default: 40s]
    #[arg(long, env = "SYNOD_ZOOKEEPER_SESSION_TIMEOUT_MAX", value_name = "TIME")]
    pub zookeeper_session_timeout_max: Option<String>,
}

impl ZooKeeper {
    /// Returns the given options in the form of the file.
    pub fn to_table(&self) -> Table {
        let texts = [
            ("listen", &self.zookeeper_listen),
            ("listen-tls", &self.zookeeper_listen_tls),
            ("super-digest", &self.zookeeper_super_digest),
            ("session-timeout-min", &self.zookeeper_session_timeout_min),
            ("session-timeout-max", &self.zookeeper_session_timeout_max),
        ];
        let mut keys: Table = texts
            .into_iter()
            .filter_map(|(key, text)| Some((key.to_owned(), Value::String(text.clone()?))))
            .collect();
        keys.extend(self.zookeeper_allow_anonymous.then(|| ("allow-anonymous".to_owned(), true.into())));
        (!keys.is_empty()).then(|| ("zookeeper".to_owned(), Value::Table(keys))).into_iter().collect()
    }
}
