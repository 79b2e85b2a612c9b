//! Commands at a member of the second group, with TLS, certificates and users.

use crate::support::TIMEOUT;
use std::process::Command;
use std::time::{Duration, Instant};
use synod_server::tls::Security;
use synod_server::{Config, Server, local_addresses};

const ROOT: &str = "--user root:secret";

/// Two groups of one member, which require certificates.
struct Groups {
    servers: Vec<Server>,
    /// For each member: its addresses for peers and for clients.
    addresses: [[String; 2]; 2],
    folder: tempfile::TempDir,
}

impl Groups {
    fn start() -> Groups {
        let free = local_addresses(4).expect("ports");
        let addresses = [0, 2].map(|first| [0, 1].map(|at| free[first + at].to_string()));
        let mut groups =
            Groups { servers: Vec::new(), addresses, folder: tempfile::tempdir().expect("a folder") };
        let path = groups.folder.path().to_owned();
        std::fs::write(path.join("password"), "secret").expect("written");
        std::fs::write(path.join("group.secret"), "5e".repeat(32)).expect("written");
        groups.expect(0, "cert --host 127.0.0.1", (0, ""));
        for (number, [peers, clients]) in groups.addresses.clone().into_iter().enumerate() {
            let config = Config {
                name: "n1".into(),
                members: vec![format!("n1={peers},{clients}").parse().expect("a member")],
                data_dir: path.join(number.to_string()),
                group_secret_file: (number > 0).then(|| path.join("group.secret")),
                client_transport_security: Security {
                    cert_file: Some(path.join("certs/member.pem")),
                    key_file: Some(path.join("certs/member.key")),
                    trusted_ca_file: Some(path.join("certs/ca.pem")),
                    ..Security::default()
                },
                ..Config::default()
            };
            groups.servers.push(Server::start(config).expect("it starts"));
        }
        groups.expect(
            0,
            &format!(
                "group add https://{} --secret-file group.secret --clock-error-max 1ms",
                groups.addresses[1][1]
            ),
            (0, ""),
        );
        groups.expect(1, "put --etcd greeting hello", (0, ""));
        groups
    }

    /// Runs a command with the certificate `client`, until it ends with this code and prints these words.
    fn expect(&self, member: usize, arguments: &str, (code, words): (i32, &str)) {
        let begun = Instant::now();
        let mut command = Command::new("sh");
        command.args(["-c", &format!("\"$0\" {arguments} 2>&1"), env!("CARGO_BIN_EXE_synod")]);
        command.current_dir(&self.folder).envs([
            ("SYNOD_ENDPOINTS", &*format!("https://{}", self.addresses[member][1])),
            ("SYNOD_CACERT", "certs/ca.pem"),
            ("SYNOD_CERT", "certs/client.pem"),
            ("SYNOD_KEY", "certs/client.key"),
        ]);
        loop {
            let output = command.output().expect("it runs");
            let printed = String::from_utf8_lossy(&output.stdout);
            if output.status.code() == Some(code) && printed.contains(words)
                || printed.contains("already exists")
            {
                return;
            }
            let may_change = matches!(output.status.code(), Some(1 | 3)) && begun.elapsed() < TIMEOUT;
            assert!(may_change, "{arguments}: {printed}");
            std::thread::sleep(Duration::from_millis(200));
        }
    }
}

#[test]
fn commands_work_at_another_group_with_the_permissions_of_their_own_user() {
    let groups = Groups::start();
    for (arguments, words) in [
        ("role create reader", ""),
        ("role grant reader store --prefix greeting --read", ""),
        ("user create client --password-file password", ""),
        ("user grant-role client reader", ""),
        ("user create root --password-file password", ""),
        ("user grant-role root root", ""),
        ("auth enable", ""),
        ("user list", "client"),
        ("keyspace create bank --consistency linearizable", ""),
        ("keyspace create notes --consistency causal", ""),
        ("put a 1 --keyspace notes", ""),
        ("range split bank m", ""),
        ("range move bank z --to 2", ""),
        ("txn run --at bank 'put a 1; put z 2'", "two-phase"),
        ("get z --keyspace bank", "2"),
        ("txn list", ""),
        ("saga list", ""),
        ("participant list", ""),
        ("put mode fast --ttl 1h", ""),
        ("watch mode --limit 1", "put mode fast"),
        ("group list", &groups.addresses[0][1]),
        ("member list", &groups.addresses[1][1]),
        ("status", "leader"),
        ("snapshot save backup", ""),
    ] {
        groups.expect(1, &format!("{arguments} {ROOT}"), (0, words));
    }
    groups.expect(1, &format!("lock run job {ROOT} -- echo held"), (0, "held"));
    groups.expect(1, &format!("lock run job --value me {ROOT} -- \"$0\" lock show job {ROOT}"), (0, "me"));
    groups.expect(1, "get --etcd greeting", (0, "hello"));
    groups.expect(1, "put --etcd greeting forged", (1, "permission denied"));
    groups.expect(1, "snapshot save stolen", (1, "permission denied"));
    groups.expect(1, &format!("group remove 2 {ROOT}"), (0, "Removed"));
}
