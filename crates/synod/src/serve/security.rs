//! TLS options of `synod serve`, with the names that etcd's options have.

use clap::Args;
use std::path::PathBuf;
use toml::{Table, Value};

/// TLS options, for the client port and for the connections between members.
#[derive(Args, Debug, Default)]
#[command(next_help_heading = "TLS")]
pub struct Security {
    /// Certificate for the client port, which then accepts only TLS
    #[arg(long, env = "SYNOD_CERT_FILE", value_name = "FILE")]
    pub cert_file: Option<PathBuf>,
    /// Private key of --cert-file
    #[arg(long, env = "SYNOD_KEY_FILE", value_name = "FILE")]
    pub key_file: Option<PathBuf>,
    /// Require certificates of clients, signed by an authority in --trusted-ca-file
    #[arg(long, env = "SYNOD_CLIENT_CERT_AUTH")]
    pub client_cert_auth: bool,
    /// Authorities that sign the certificates of clients; implies --client-cert-auth
    #[arg(long, env = "SYNOD_TRUSTED_CA_FILE", value_name = "FILE")]
    pub trusted_ca_file: Option<PathBuf>,
    /// Revocation list for certificates of clients
    #[arg(long, env = "SYNOD_CLIENT_CRL_FILE", value_name = "FILE")]
    pub client_crl_file: Option<PathBuf>,
    /// Accept only client certificates for this host name; repeat it for more
    #[arg(long, env = "SYNOD_CLIENT_CERT_ALLOWED_HOSTNAME", value_delimiter = ',', value_name = "HOST")]
    pub client_cert_allowed_hostname: Vec<String>,
    /// Certificate for the connections between members
    #[arg(long, env = "SYNOD_PEER_CERT_FILE", value_name = "FILE")]
    pub peer_cert_file: Option<PathBuf>,
    /// Private key of --peer-cert-file
    #[arg(long, env = "SYNOD_PEER_KEY_FILE", value_name = "FILE")]
    pub peer_key_file: Option<PathBuf>,
    /// Require certificates of peers. This is always so with --peer-cert-file
    #[arg(long, env = "SYNOD_PEER_CLIENT_CERT_AUTH")]
    pub peer_client_cert_auth: bool,
    /// Authorities that sign the certificates of peers
    #[arg(long, env = "SYNOD_PEER_TRUSTED_CA_FILE", value_name = "FILE")]
    pub peer_trusted_ca_file: Option<PathBuf>,
    /// Revocation list for certificates of peers
    #[arg(long, env = "SYNOD_PEER_CRL_FILE", value_name = "FILE")]
    pub peer_crl_file: Option<PathBuf>,
    /// Accept only peers with this common name in their certificate; repeat it for more
    #[arg(long, env = "SYNOD_PEER_CERT_ALLOWED_CN", value_delimiter = ',', value_name = "NAME")]
    pub peer_cert_allowed_cn: Vec<String>,
    /// Accept only peers with a certificate for this host name; repeat it for more
    #[arg(long, env = "SYNOD_PEER_CERT_ALLOWED_HOSTNAME", value_delimiter = ',', value_name = "HOST")]
    pub peer_cert_allowed_hostname: Vec<String>,
    /// Secret that all members share, instead of certificates between them
    #[arg(long, env = "SYNOD_PEER_SECRET_FILE", value_name = "FILE")]
    pub peer_secret_file: Option<PathBuf>,
    /// Found a further group of another cluster: refuse clients until `synod group add` proves this secret
    #[arg(long, env = "SYNOD_GROUP_SECRET_FILE", value_name = "FILE")]
    pub group_secret_file: Option<PathBuf>,
}

impl Security {
    /// Writes the options that were given into the table of the configuration file.
    pub fn merge(&self, table: &mut Table) {
        let path = |path: &Option<PathBuf>| path.as_ref().map(|p| Value::String(p.display().to_string()));
        let flag = |is_set: bool| is_set.then_some(Value::Boolean(true));
        let list = |names: &Vec<String>| (!names.is_empty()).then(|| Value::from(names.clone()));
        let clients = "client-transport-security";
        let peers = "peer-transport-security";
        let said = [
            (clients, "cert-file", path(&self.cert_file)),
            (clients, "key-file", path(&self.key_file)),
            (clients, "client-cert-auth", flag(self.client_cert_auth)),
            (clients, "trusted-ca-file", path(&self.trusted_ca_file)),
            (clients, "crl-file", path(&self.client_crl_file)),
            (clients, "allowed-hostname", list(&self.client_cert_allowed_hostname)),
            (peers, "cert-file", path(&self.peer_cert_file)),
            (peers, "key-file", path(&self.peer_key_file)),
            (peers, "client-cert-auth", flag(self.peer_client_cert_auth)),
            (peers, "trusted-ca-file", path(&self.peer_trusted_ca_file)),
            (peers, "crl-file", path(&self.peer_crl_file)),
            (peers, "allowed-cn", list(&self.peer_cert_allowed_cn)),
            (peers, "allowed-hostname", list(&self.peer_cert_allowed_hostname)),
        ];
        for (section, key, value) in said {
            let Some(value) = value else { continue };
            let section = table.entry(section).or_insert_with(|| Value::Table(Table::new()));
            // Anything else than a table is reported when the whole configuration is read.
            if let Value::Table(section) = section {
                section.insert(key.to_owned(), value);
            }
        }
        for (key, file) in
            [("peer-secret-file", &self.peer_secret_file), ("group-secret-file", &self.group_secret_file)]
        {
            table.extend(path(file).map(|file| (key.to_owned(), file)));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[cfg(feature = "tools")]
    fn the_members_of_a_demo_inherit_none_of_these_options() {
        let command = Security::augment_args(clap::Command::new("serve"));
        for option in command.get_arguments() {
            let variable = option.get_env().expect("every option has a variable");
            assert!(synod_tools::is_tls_variable(&variable.to_string_lossy()), "{variable:?}");
        }
    }
    use synod_server::Config;

    #[test]
    fn options_are_added_to_those_of_the_file() {
        let mut table: Table =
            "[client-transport-security]\ncert-file = \"a.pem\"\nkey-file = \"a.key\"".parse().expect("TOML");
        let options = Security {
            key_file: Some("b.key".into()),
            peer_secret_file: Some("secret".into()),
            peer_cert_allowed_cn: vec!["n1".into(), "n2".into()],
            ..Security::default()
        };
        options.merge(&mut table);
        let config: Config = table.try_into().expect("a configuration");
        let clients = config.client_transport_security;
        assert_eq!((clients.cert_file, clients.key_file), (Some("a.pem".into()), Some("b.key".into())));
        assert_eq!(config.peer_transport_security.allowed_cn, ["n1", "n2"]);
        assert_eq!(config.peer_secret_file, Some("secret".into()));
    }
}
