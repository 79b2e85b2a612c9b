//! The settings and commands in `deploy/`, run as processes. Only hosts, ports and paths are replaced.

use crate::support::{TIMEOUT, exchange};
use http::Method;
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::io::Write;
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use synod_server::local_addresses;

fn shipped(name: &str) -> String {
    std::fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("../../deploy").join(name))
        .expect("a file")
}

/// Returns the command in JSON that follows the last `marker` in a file.
fn command_after(file: &str, marker: &str) -> Vec<String> {
    let text = shipped(file);
    let rest = text.rsplit_once(marker).expect("the marker").1;
    let list = &rest[rest.find('[').expect("a list")..=rest.find(']').expect("its end")];
    serde_json::from_str(list).expect("a list of words")
}

/// The variables of the image, for members with these ports for peers and clients.
struct Container {
    variables: BTreeMap<String, String>,
    process: Option<Child>,
}

impl Container {
    fn new(folder: &Path, member: usize, ports: &[(u16, u16)]) -> Container {
        let image = shipped("Containerfile");
        let (peers, clients) = ports[member];
        let last_stage = image.rsplit("\nFROM ").next().expect("a stage");
        let pairs =
            last_stage.lines().filter_map(|line| line.strip_prefix("ENV ")).flat_map(str::split_whitespace);
        let mut container = Container { variables: BTreeMap::new(), process: None };
        for (name, value) in pairs.map(|pair| pair.split_once('=').expect("a variable")) {
            let value = match value.rsplit_once(':') {
                Some((host, "2379")) => format!("{host}:{clients}"),
                Some((host, "2380")) => format!("{host}:{peers}"),
                _ => format!("{}{value}/{member}", folder.display()),
            };
            container.set(name, &value);
        }
        let secret = folder.join("peer.secret");
        std::fs::write(&secret, "5e".repeat(32)).expect("written");
        let entry = |(i, (peers, clients))| format!("n{i}=127.0.0.1:{peers},localhost:{clients}");
        let members: Vec<String> = ports.iter().copied().enumerate().map(entry).collect();
        container.set("SYNOD_NAME", &format!("n{member}"));
        container.set("SYNOD_MEMBERS", &members.join(" "));
        container.set("SYNOD_PEER_SECRET_FILE", &secret.display().to_string());
        container
    }

    fn set(&mut self, name: &str, value: &str) {
        self.variables.insert(name.to_owned(), value.to_owned());
    }

    fn command(&self, words: &[String]) -> Command {
        assert_eq!(words[0], "/synod");
        let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
        command.args(&words[1..]).env_clear().envs(&self.variables);
        command
    }

    fn start(&mut self) {
        let words = [command_after("Containerfile", "ENTRYPOINT"), command_after("Containerfile", "\nCMD")];
        self.process = Some(self.command(&words.concat()).stderr(Stdio::null()).spawn().expect("it starts"));
    }

    fn stop(&mut self) {
        if let Some(mut process) = self.process.take() {
            process.kill().and_then(|()| process.wait()).expect("it ends");
        }
    }

    /// Runs a check. Returns its exit code and its message.
    fn check(&self, words: &[String]) -> (Option<i32>, String) {
        let output = self.command(words).output().expect("it runs");
        (output.status.code(), String::from_utf8_lossy(&output.stderr).into_owned())
    }

    fn wait_for(&self, words: &[String]) {
        let begun = Instant::now();
        while let (Some(1), printed) = self.check(words) {
            assert!(begun.elapsed() < TIMEOUT, "{words:?}: {printed}");
            std::thread::sleep(Duration::from_millis(50));
        }
        assert_eq!(self.check(words).0, Some(0), "{words:?}");
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        self.stop();
    }
}

fn ports(members: usize) -> Vec<(u16, u16)> {
    let addresses = local_addresses(2 * members).expect("free ports");
    addresses.chunks(2).map(|pair| (pair[0].port(), pair[1].port())).collect()
}

fn liveness() -> Vec<String> {
    command_after("Containerfile", "HEALTHCHECK")
}

fn readiness() -> Vec<String> {
    [liveness(), vec!["--ready".to_owned()]].concat()
}

#[test]
fn containers_advertise_their_addresses_and_not_the_wildcard() {
    let folder = tempfile::tempdir().expect("a directory");
    let ports = ports(3);
    let mut containers: Vec<_> = (0..3).map(|member| Container::new(folder.path(), member, &ports)).collect();
    containers.iter_mut().for_each(Container::start);
    containers.iter().for_each(|container| container.wait_for(&readiness()));
    let hosts: Vec<String> = ports.iter().map(|(_, clients)| format!("localhost:{clients}")).collect();
    let urls: Vec<Value> = hosts.iter().map(|host| json!([format!("http://{host}")])).collect();
    for host in &hosts {
        let list =
            exchange(host, &Method::POST, "/v3/cluster/member/list", &[], "{}").expect("an answer").json();
        let members = list["members"].as_array().expect("a list");
        assert_eq!(members.iter().map(|member| member["clientURLs"].clone()).collect::<Vec<_>>(), urls);
    }
}

#[test]
fn a_pod_with_an_empty_volume_replaces_its_member() {
    let folder = tempfile::tempdir().expect("a directory");
    let ports = ports(3);
    let mut containers: Vec<_> = (0..3).map(|member| Container::new(folder.path(), member, &ports)).collect();
    containers.iter_mut().for_each(Container::start);
    containers.iter().for_each(|container| container.wait_for(&readiness()));

    let pod = &mut containers[0];
    pod.stop();
    std::fs::remove_dir_all(&pod.variables["SYNOD_DATA_DIR"]).expect("deleted");
    let begun = Instant::now();
    while pod.check(&readiness()).0 != Some(0) {
        assert!(begun.elapsed() < TIMEOUT, "the pod has not joined");
        // Like Kubernetes, restart it if it has given up during the election.
        if pod.process.as_mut().is_none_or(|process| process.try_wait().expect("a status").is_some()) {
            pod.process = Some(pod.command(&as_pod()).stderr(Stdio::null()).spawn().expect("it starts"));
        }
        std::thread::sleep(Duration::from_millis(200));
    }
}

#[test]
fn a_pod_does_not_bootstrap_unless_kubernetes_has_recorded_it() {
    let folder = tempfile::tempdir().expect("a directory");
    let (code, printed) = Container::new(folder.path(), 0, &ports(1)).check(&as_pod());
    assert_eq!(code, Some(3), "{printed}");
}

#[test]
fn the_units_do_not_hide_the_memory_and_the_boot_id_of_the_machine() {
    for unit in ["synod.service", "synod-agent.service"] {
        assert!(!shipped(unit).lines().any(|line| line.starts_with("ProcSubset=")), "{unit}");
    }
}

#[test]
fn a_backup_goes_through_standard_output_and_input_and_an_empty_pod_starts_from_it() {
    let folder = tempfile::tempdir().expect("a directory");
    let ports = ports(1);
    let mut pod = Container::new(folder.path(), 0, &ports);
    let words = |line: &str| Vec::from_iter(line.split(' ').map(String::from));
    pod.start();
    pod.wait_for(&readiness());
    pod.wait_for(&words("/synod put greeting hello"));
    let saved = pod.command(&words("/synod snapshot save -")).output().expect("it runs").stdout;
    pod.stop();

    let data_dir = Path::new(&pod.variables["SYNOD_DATA_DIR"]);
    std::fs::remove_dir_all(data_dir).expect("deleted");
    let restored = data_dir.with_file_name("restored");
    let member = &pod.variables["SYNOD_MEMBERS"];
    let restore =
        words(&format!("/synod snapshot restore - --data-dir {} --member {member}", restored.display()));
    for (input, is_intact) in [(&saved[..saved.len() - 1], false), (&saved, true)] {
        let mut process = pod.command(&restore).stdin(Stdio::piped()).spawn().expect("it starts");
        process.stdin.take().expect("a pipe").write_all(input).expect("written");
        assert_eq!([process.wait().expect("it ends").success(), restored.exists()], [is_intact; 2]);
    }
    pod.process = Some(pod.command(&as_pod()).stderr(Stdio::null()).spawn().expect("it starts"));
    pod.wait_for(&readiness());
    pod.wait_for(&words("/synod get greeting"));
}

fn as_pod() -> [String; 3] {
    ["/synod", "serve", "--bootstrap-config-map=synod-bootstrap"].map(String::from)
}

/// Gives a container a certificate that does not name 127.0.0.1.
fn use_tls(container: &mut Container, folder: &Path, needs_certificates: bool) {
    let certs = folder.join("certs").display().to_string();
    if !Path::new(&certs).exists() {
        let words = ["/synod", "cert", "--host", "n0.example", "--out", &certs].map(String::from);
        assert_eq!(container.check(&words), (Some(0), String::new()));
    }
    container.set("SYNOD_CERT_FILE", &format!("{certs}/member.pem"));
    container.set("SYNOD_KEY_FILE", &format!("{certs}/member.key"));
    if needs_certificates {
        container.set("SYNOD_TRUSTED_CA_FILE", &format!("{certs}/ca.pem"));
    }
}

#[test]
fn the_health_checks_work_with_logins_with_tls_and_with_client_certificates() {
    let folder = tempfile::tempdir().expect("a directory");
    let ports = ports(1);
    let mut container = Container::new(folder.path(), 0, &ports);
    container.start();
    container.wait_for(&readiness());
    for (path, body) in [
        ("user/add", json!({"name": "root", "password": "secret"})),
        ("user/grant", json!({"user": "root", "role": "root"})),
        ("enable", json!({})),
    ] {
        let host = format!("127.0.0.1:{}", ports[0].1);
        let path = format!("/v3/auth/{path}");
        let answer = exchange(&host, &Method::POST, &path, &[], &body.to_string()).expect("an answer");
        assert!(answer.status.is_success(), "{path}: {answer:?}");
    }
    for needs_certificates in [None, Some(false), Some(true)] {
        container.stop();
        if let Some(needs_certificates) = needs_certificates {
            use_tls(&mut container, folder.path(), needs_certificates);
        }
        assert_eq!(container.check(&liveness()).0, Some(1), "a stopped member is not healthy");
        container.start();
        container.wait_for(&readiness());
        container.wait_for(&liveness());
    }
}

#[test]
fn a_member_that_waits_for_others_is_healthy_and_not_ready() {
    for uses_tls in [false, true] {
        let folder = tempfile::tempdir().expect("a directory");
        let mut container = Container::new(folder.path(), 0, &ports(3));
        if uses_tls {
            use_tls(&mut container, folder.path(), true);
        }
        container.start();
        container.wait_for(&liveness());
        let (code, printed) = container.check(&readiness());
        assert!(code == Some(1) && printed.contains("is not ready"), "{code:?} {printed}");
    }
}
