//! The program in the place of etcd: its unit, its data directory and its certificates.

mod runbooks;

use crate::support::TIMEOUT;
use std::fs::File;
use std::os::unix::fs::symlink;
use std::os::unix::net::UnixDatagram;
use std::path::PathBuf;
use std::process::{Child, Command};
use std::time::{Duration, Instant};
use synod_server::local_addresses;
use tempfile::TempDir;

/// A folder in which `etcd` and `synod` are this program. Commands find free ports in `$P0` to `$P8`.
struct Machine {
    folder: TempDir,
    ports: Vec<(String, String)>,
    members: Vec<Child>,
}

impl Machine {
    fn new() -> Machine {
        let addresses = local_addresses(9).expect("free ports").into_iter().enumerate();
        let ports = addresses.map(|(i, address)| (format!("P{i}"), address.port().to_string())).collect();
        let machine = Machine { folder: TempDir::new().expect("a directory"), ports, members: Vec::new() };
        for name in ["etcd", "synod"] {
            symlink(env!("CARGO_BIN_EXE_synod"), machine.path(name)).expect("a link");
        }
        machine
    }

    fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("sh");
        command.args(["-ec", &format!("exec 2>&1; PATH=$PWD:$PATH; {script}")]);
        command.current_dir(&self.folder).envs(self.ports.clone());
        command
    }

    /// Runs a script that must end with this exit code. Returns its output.
    fn run(&self, code: i32, script: &str) -> String {
        let output = self.shell(script).output().expect("a shell");
        let text = String::from_utf8_lossy(&output.stdout).into_owned();
        assert_eq!(output.status.code(), Some(code), "{script}: {text}");
        text
    }

    /// Repeats a script until it succeeds.
    fn eventually(&self, script: &str) {
        let begun = Instant::now();
        while !self.shell(script).output().expect("a shell").status.success() {
            assert!(begun.elapsed() < TIMEOUT, "{script}: {}", self.run(0, "cat log"));
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    fn start(&mut self, command: &str) {
        let log = File::options().create(true).append(true).open(self.path("log")).expect("a file");
        self.members.push(self.shell(&format!("exec env {command}")).stdout(log).spawn().expect("a shell"));
    }

    /// Creates an authority and some certificates.
    fn with_certificates() -> Machine {
        synod_testkit::require("openssl");
        synod_testkit::require("curl");
        let machine = Machine::new();
        let fixtures = concat!(env!("CARGO_MANIFEST_DIR"), "/tests/e2e/certificates.sh");
        machine.run(0, &format!("sh '{fixtures}'"));
        machine
    }
}

impl Drop for Machine {
    fn drop(&mut self) {
        for member in &mut self.members {
            let _ = member.kill().and_then(|()| member.wait());
        }
    }
}

/// Returns the command of a member as a unit has it. Peers have no TLS, and clients have two ports.
fn unit(member: usize) -> String {
    format!(
        "ETCD_NAME=n{member} ETCD_DATA_DIR=d{member} ETCD_LISTEN_PEER_URLS=http://0.0.0.0:$P{member} \
         ETCD_LISTEN_CLIENT_URLS=http://127.0.0.1:$P{},http://localhost:$P{} NOTIFY_SOCKET=notify \
         ETCD_INITIAL_CLUSTER=n0=http://127.0.0.1:$P0,n1=http://127.0.0.1:$P1,n2=http://127.0.0.1:$P2 \
         etcd --snapshot-count 10000",
        member + 3,
        member + 6
    )
}

#[test]
fn every_flag_of_the_installed_etcd_is_known_and_takes_a_value_as_in_etcd() {
    synod_testkit::require("etcd");
    let help = Command::new("etcd").arg("--help").output().expect("etcd runs");
    let help = String::from_utf8([help.stdout, help.stderr].concat()).expect("text");
    let flags: Vec<_> = help.lines().filter_map(|line| line.strip_prefix("  --")?.split_once(' ')).collect();
    assert!(flags.len() > 50, "{help}");

    let machine = Machine::new();
    for (name, default) in flags {
        // A switch takes no value, so the word after it is the first one that is refused.
        let is_switch = ["'true'", "'false'"].contains(&default);
        let refused = if is_switch { "first" } else { "second" };
        let text = machine.run(2, &format!("etcd --{name} first second"));
        assert!(text.contains(&format!("\"{refused}\" is not a flag")), "{name}: {text}");
    }
}

#[test]
fn units_of_etcd_work_after_the_import_that_the_error_names() {
    let mut machine = Machine::new();
    let snapshot = concat!(env!("CARGO_MANIFEST_DIR"), "/../host/server/tests/e2e/etcd/bumped.snapshot");
    symlink(snapshot, machine.path("etcd.snapshot")).expect("a link");
    let before = machine.run(0, "mkdir -p d0/member/snap; cp etcd.snapshot d0/member/snap/db; ls -lR d0");
    let serve = "synod serve --data-dir d0 --member n1=127.0.0.1:$P0,127.0.0.1:$P3";
    assert!(machine.run(4, serve).contains("--from-etcd"));
    let advice = machine.run(4, &unit(0));
    assert_eq!(machine.run(0, "ls -lR d0"), before);

    let import = advice.lines().find(|line| line.starts_with("  synod ")).expect("a command");
    let incomplete = import.replace("imported", "other").replace("n1=", "n7=");
    assert!(machine.run(0, &incomplete).contains("\"n1\" was a member of etcd"));
    assert!(machine.run(0, import).contains("Authentication is enabled"));
    machine.run(0, "mv d0 old; for i in 0 1 2; do mv imported/n$i d$i; done");
    let systemd = UnixDatagram::bind(machine.path("notify")).expect("a socket");
    systemd.set_read_timeout(Some(TIMEOUT)).expect("a timeout");
    (0..3).for_each(|member| machine.start(&unit(member)));
    for _ in 0..3 {
        let mut message = [0; 7];
        while let Err(error) = systemd.recv(&mut message) {
            assert_eq!(error.kind(), std::io::ErrorKind::Interrupted, "{}", machine.run(0, "cat log"));
        }
        assert_eq!(&message, b"READY=1");
    }
    for port in 3..9 {
        machine.eventually(&format!(
            "synod get --etcd a --user app:secret --endpoints 127.0.0.1:$P{port} | grep -x 3"
        ));
    }
    machine.eventually("grep 'snapshot-count is ignored' log; grep 'peer port, which has no TLS' log");
}

#[test]
fn etcd_cannot_start_on_any_directory_of_synod() {
    let mut machine = Machine::new();
    let member = "--member n1=127.0.0.1:$P0,127.0.0.1:$P1";
    let snapshot = concat!(env!("CARGO_MANIFEST_DIR"), "/../host/server/tests/e2e/etcd/bumped.snapshot");
    machine.run(0, "mkdir -p served/member");
    machine.start(&format!("synod serve --data-dir served {member}"));
    machine.eventually("export SYNOD_ENDPOINTS=127.0.0.1:$P1; synod put a 1; synod snapshot save backup");
    let server = &mut machine.members[0];
    server.kill().and_then(|()| server.wait()).expect("it ends");
    machine.run(0, "synod recover served --to recovered --yes");
    machine.run(0, &format!("synod snapshot restore backup --data-dir restored {member}"));
    let all = "--initial-cluster n1=http://127.0.0.1:$P0,n2=http://127.0.0.1:$P2";
    machine.run(0, &format!("synod snapshot restore --from-etcd '{snapshot}' --data-dir imported {all}"));
    for directory in ["served", "recovered", "restored", "imported/n1", "imported/n2"] {
        assert!(machine.path(directory).join("member").is_file(), "{directory}");
    }

    synod_testkit::require("etcd");
    let etcd = "rm etcd; ! etcd --data-dir served --listen-peer-urls http://127.0.0.1:$P0 \
            --listen-client-urls http://127.0.0.1:$P1 --advertise-client-urls http://127.0.0.1:$P1";
    let text = machine.run(0, etcd);
    assert!(text.contains("not a directory"), "{text}");
    machine.run(0, "test -f served/member; synod verify served");

    // Without the file, etcd has started. An import of its empty store would be the wrong advice.
    machine.run(0, "rm served/member; mkdir -p served/member/wal");
    assert!(
        machine
            .run(
                4,
                "synod etcd --data-dir served --listen-peer-urls http://127.0.0.1:$P0 \
        --listen-client-urls http://127.0.0.1:$P1"
            )
            .contains("both Synod and etcd")
    );
}

fn with_tls(name: &str) -> String {
    format!(
        "etcd --listen-peer-urls http://127.0.0.1:$P0 --listen-client-urls https://127.0.0.1:$P1 \
         --cert-file {name}.crt --key-file {name}.key --trusted-ca-file ca.crt --client-cert-auth"
    )
}

fn curl(name: &str) -> String {
    format!("curl -f --cacert ca.crt --cert {name}.crt --key {name}.key https://127.0.0.1:$P1/readyz")
}

#[test]
fn unsupported_certificates_are_named() {
    let mut machine = Machine::with_certificates();
    // One self-signed certificate can serve all purposes.
    machine.start(&with_tls("ca"));
    ["usual", "ca"].iter().for_each(|name| machine.eventually(&curl(name)));
    for (name, message) in [("p521", "the curve P-521"), ("v1", "the certificate has X.509 version 1")] {
        if name == "v1" && !machine.run(0, "openssl x509 -in v1.crt -text").contains("Version: 1") {
            return synod_testkit::skip("this OpenSSL cannot issue X.509 version 1. Use 3.0");
        }
        let text = machine.run(2, &format!("{} --data-dir other", with_tls(name)));
        assert!(text.contains(&format!("{name}.crt: {message}")), "{text}");
        machine.eventually(&format!("! {} && grep '{message}' log", curl(name)));
    }
}

#[test]
fn versions_and_cipher_suites_of_tls_are_restricted() {
    let suite = |bits: &str| format!("--tls-max 1.2 --ciphers ECDHE-ECDSA-AES{bits}");
    for (option, accepted, refused) in [
        ("--tls-min-version TLS1.3", "", "--tls-max 1.2"),
        ("--tls-max-version TLS1.2", "", "--tlsv1.3"),
        (
            "--cipher-suites TLS_ECDHE_ECDSA_WITH_AES_256_GCM_SHA384",
            &suite("256-GCM-SHA384"),
            &suite("128-GCM-SHA256"),
        ),
    ] {
        let mut machine = Machine::with_certificates();
        machine.start(&format!("{} {option}", with_tls("usual")));
        machine.eventually(&format!("{} {accepted}", curl("usual")));
        machine.run(0, &format!("! {} {refused}", curl("usual")));
    }
}
