//! The console in a browser, on real members with TLS and users.

mod administration;
mod cluster;
mod demo;
mod groups;
mod keys;
mod round_trip;
mod transactions;
mod zookeeper;

use crate::support::TIMEOUT;
use serde_json::{Value, json};
use std::process::Command;
use std::time::{Duration, Instant};
use synod_server::tls::Security;
use synod_server::{Config, Server, local_addresses};
use synod_testkit::browser::{Browser, Page};

/// Text that runs a script if it is parsed as markup.
const MARKUP: &str = "<img src=x onerror=window.hacked=1>";
/// Password of all users.
const PASSWORD: &str = "pässword";

/// Members with the users `root` and `reader`. The latter may read sagas, and the keys below `public/`.
struct Cluster {
    members: Vec<Option<Server>>,
    endpoints: Vec<String>,
    /// Address of the first member for ZooKeeper's clients.
    zookeeper: String,
    folder: tempfile::TempDir,
}

impl Cluster {
    fn start(count: usize) -> Cluster {
        let folder = tempfile::tempdir().expect("a directory");
        let addresses = local_addresses(2 * count).expect("ports");
        let (peers, clients) = addresses.split_at(count);
        let endpoints = clients.iter().map(|address| format!("https://{address}")).collect();
        let zookeeper = local_addresses(1).expect("a port")[0].to_string();
        let mut cluster = Cluster { members: Vec::new(), endpoints, zookeeper: zookeeper.clone(), folder };
        let path = cluster.folder.path().to_owned();
        std::fs::write(path.join("password"), PASSWORD).expect("written");
        assert!(cluster.shell("synod cert --host 127.0.0.1").output().expect("it runs").status.success());
        let config = |i| Config {
            name: format!("n{i}"),
            members: (0..count)
                .map(|i| format!("n{}={},{}", i + 1, peers[i], clients[i]).parse().expect("a member"))
                .collect(),
            data_dir: path.join(format!("n{i}")),
            listen_zookeeper: (i == 1).then(|| zookeeper.clone()),
            election_timeout: Duration::from_secs(3),
            client_transport_security: Security {
                cert_file: Some(path.join("certs/member.pem")),
                key_file: Some(path.join("certs/member.key")),
                ..Security::default()
            },
            ..Config::default()
        };
        cluster.members = (1..=count).map(|i| Some(Server::start(config(i)).expect("it starts"))).collect();
        for command in [
            "put --etcd greeting hello",
            "role create reader",
            "role grant reader store --prefix public/ --read",
            "role grant reader sagas --read",
            "user create reader --password-file password",
            "user grant-role reader reader",
            "user create root --password-file password",
            "user grant-role root root",
            "auth enable",
        ] {
            cluster.synod(command);
        }
        cluster
    }

    fn shell(&self, line: &str) -> Command {
        let mut command = Command::new("bash");
        command
            .args(["-c", &line.replacen("synod", "exec \"$0\"", 1), env!("CARGO_BIN_EXE_synod")])
            .current_dir(&self.folder);
        command
    }

    /// Runs `synod` as `root` until it has taken effect. Returns its output.
    fn synod(&self, arguments: &str) -> String {
        let begun = Instant::now();
        loop {
            let mut command = self.shell(&format!("synod {arguments}"));
            command.env("SYNOD_ENDPOINTS", self.endpoints.join(","));
            command.envs([("SYNOD_CACERT", "certs/ca.pem"), ("SYNOD_USER", &format!("root:{PASSWORD}"))]);
            let output = command.output().expect("it runs");
            let error = String::from_utf8_lossy(&output.stderr);
            let has_findings = arguments.starts_with("status") && error.contains("critical findings");
            if output.status.success() || has_findings || error.contains("already exists") {
                return String::from_utf8_lossy(&output.stdout).into_owned();
            }
            assert!(output.status.code() != Some(2) && begun.elapsed() < TIMEOUT, "{arguments}: {error}");
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    /// Returns the position of a member that does not lead.
    fn follower(&self) -> usize {
        self.synod("status --json")
            .lines()
            .position(|line| !line.contains(r#""role":"leader""#))
            .expect("one")
    }

    /// Opens a member's address, and logs in.
    fn open(&self, browser: &Browser, member: usize, user: &str) -> Page {
        let mut page = browser.page(1280, 900);
        page.call("Security.setIgnoreCertificateErrors", json!({"ignore": true}));
        page.open(&self.endpoints[member]);
        log_in(&mut page, user, PASSWORD);
        shows(&mut page, "#viewer", &format!("View of n{}", member + 1));
        page
    }
}

fn log_in(page: &mut Page, user: &str, password: &str) {
    fill(page, ".login", &[("user", user), ("password", password)]);
    page.click(".login button");
}

fn go(page: &mut Page, address: &str) {
    page.evaluate(&format!("location.hash = {}", json!(address)));
}

/// Waits until an element contains a text.
fn shows(page: &mut Page, selector: &str, text: &str) {
    let all = format!("[...document.querySelectorAll({})]", json!(selector));
    page.wait_for(text, &format!("{all}.some((one) => one.textContent.includes({}))", json!(text)));
}

fn count(page: &mut Page, selector: &str) -> Value {
    page.evaluate(&format!("document.querySelectorAll({}).length", json!(selector)))
}

/// Activates a button. A mouse could miss it, because a notice about the cluster may move it at any time.
fn press(page: &mut Page, within: &str, button: &str) {
    let selector = json!(format!("{within} [data-action='{button}']"));
    page.wait_for(button, &format!("(document.querySelector({selector}).click(), true)"));
}

fn fill(page: &mut Page, form: &str, values: &[(&str, &str)]) {
    for (name, value) in values {
        let set =
            format!("f.value = {}, f.dispatchEvent(new Event('input', {{ bubbles: true }}))", json!(value));
        page.wait_for(name, &format!("((f) => ({set}))(document.querySelector('{form} [name={name}]'))"));
    }
}

/// Fills in the open dialog and submits it. Repeats that while the cluster is unavailable. Returns the error
/// that the dialog has shown, if any. That can be the result of a repetition, so tests check the effect.
fn submit(page: &mut Page, values: &[(&str, &str)]) -> String {
    fill(page, "dialog[open]", values);
    let begun = Instant::now();
    loop {
        page.click("dialog[open] [type=submit]");
        page.wait_for("a result", "!document.querySelector('dialog[open] [type=submit]:disabled')");
        let error = page.text("dialog[open] [role=alert]");
        if !["may or may not", "ry again"].iter().any(|words| error.contains(words)) {
            eprintln!("{error}");
            page.evaluate("document.querySelector('dialog[open] [data-action=Cancel]')?.click()");
            return error;
        }
        assert!(begun.elapsed() < TIMEOUT, "{error}");
        std::thread::sleep(Duration::from_millis(200));
    }
}

/// Calls a function of `api.js` until there is a result. Returns it, or the status of a refusal.
fn api(page: &mut Page, call: &str) -> Value {
    page.wait_for(
        call,
        &format!(
            "import('./api.js').then((api) => api.{call})\
             .catch((e) => e.status >= 400 && e.status < 500 && e.status)"
        ),
    )
}

fn add_examples(page: &mut Page) {
    page.wait_for(
        "examples",
        "import('./examples.js').then((m) => m.addExamples()).then(() => true, () => false)",
    );
}

fn assert_unharmed(page: &mut Page) {
    assert_eq!((page.evaluate("window.hacked"), count(page, "img[src=x]")), (Value::Null, json!(0)));
    page.assert_clean_except_requests();
}

#[test]
#[ignore = "needs axe-core, which `.ci/nightly` installs"]
fn axe_reports_nothing_serious_and_no_view_is_wider_than_the_screen() {
    const AXE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../node_modules/axe-core/axe.min.js");
    const SERIOUS: &str = "axe.run({ preload: false }).then(({ violations }) => violations \
        .filter(({ impact }) => /serious|critical/.test(impact)) \
        .map(({ id, nodes }) => `${location.hash} ${id}: ${nodes[0].html.slice(0, 200)}\\n`).join(''))";
    let axe = std::fs::read_to_string(AXE).expect("run `npm ci`");
    let browser = Browser::start();
    let cluster = Cluster::start(3);
    let mut page = cluster.open(&browser, 0, "root");
    add_examples(&mut page);
    transactions::leave_in_doubt(&mut page, "bank1");
    synod::common::runtime::block_on(zookeeper::add_nodes(&cluster));
    page.evaluate(&format!("{axe}; 0"));
    let views = [
        ("cluster", "#health"),
        ("top", "progress"),
        ("charts", "canvas"),
        ("elections", ".spacetime"),
        ("keys?key=example/config/shop", "del"),
        ("keys?show=sizes", "progress"),
        ("keys?space=:zookeeper&prefix=/app/&key=/app", ".facts"),
        ("zookeeper?show=sessions", "h2"),
        ("leases", "[data-action=Revoke]"),
        ("locks", "[data-action=Break]"),
        ("services", ".empty"),
        ("transactions", "[data-action=Abort]"),
        ("sagas", "[data-row=s3]"),
        ("sagas?id=s3", ".timeline"),
        ("admin", ".chip"),
        ("admin", "dialog"),
    ];
    let mut found = String::new();
    for (number, (address, element)) in views.into_iter().enumerate() {
        go(&mut page, address);
        if element == "dialog" {
            press(&mut page, "", "Remove");
        }
        shows(&mut page, element, "");
        for (scheme, width) in [("light", 1280), ("dark", 390)] {
            page.resize(width, 900);
            page.prefer("prefers-color-scheme", scheme);
            page.wait_for(address, &format!("document.documentElement.scrollWidth === {width}"));
            found += page.evaluate(SERIOUS).as_str().expect("a text");
            page.picture(&format!("console-{number:02}-{scheme}"));
        }
    }
    assert!(found.is_empty(), "{found}");
}
