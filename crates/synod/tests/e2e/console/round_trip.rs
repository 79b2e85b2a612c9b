//! A property of all of Synod's own interfaces: what one of them writes, every other one reads unchanged.
//!
//! It is among the tests of the console, because that is one of the interfaces.

use super::*;
use crate::clients::{python, require_python_with};
use crate::support::{Demo, exchange};
use futures_util::TryStreamExt;
use http::Method;
use std::io::{BufRead, BufReader, Lines, Write};
use std::process::{Child, ChildStdout, Stdio};
use synod::common::api::{local_client, segment};
use synod::common::runtime::block_on;
use synod_api::Text;
use synod_protocols::Rng;

const ROUNDS: usize = 6;

/// Text that some shell, URL, terminal, JSON parser or editor treats specially.
const PIECES: &[&str] = &[
    "a",
    "Zürich",
    "я",
    "😀",
    " ",
    "/",
    "//",
    ".",
    "..",
    "-",
    "--json",
    "%",
    "%41",
    "+",
    "?",
    "#",
    "&",
    "=",
    "\"",
    "'",
    "\\",
    "$HOME",
    "\n",
    "\r\n",
    "\t",
    "\x1b[2J",
    "\x7f",
    "\u{9b}",
    "\u{feff}",
    "\u{202e}",
    "\u{fffd}",
    "\u{10ffff}",
    "null",
    "007",
    "9007199254740993",
    r#"{"base64":"QQ=="}"#,
    MARKUP,
];

#[derive(Clone, Copy, Debug)]
enum Interface {
    Command,
    TransactionFile,
    Http,
    Rust,
    Python,
    PythonTransaction,
    Console,
}

const READERS: [Interface; 5] =
    [Interface::Command, Interface::Http, Interface::Rust, Interface::Python, Interface::Console];

#[derive(Debug, PartialEq, serde::Deserialize)]
#[serde(rename_all = "kebab-case")]
struct Content {
    value: Text,
    ttl_ms: Option<u64>,
}

#[test]
fn every_interface_reads_what_another_has_written() {
    let seed = std::env::var("SYNOD_SEED").map_or(0, |seed| seed.parse().expect("a number"));
    eprintln!("replay: SYNOD_SEED={seed} cargo test --workspace --test e2e every_interface_reads");
    let mut rng = Rng::new(seed);
    let browser = Browser::start();
    let mut interfaces = Interfaces::start(&browser);

    for _ in 0..ROUNDS {
        for writer in READERS.into_iter().chain([Interface::TransactionFile, Interface::PythonTransaction]) {
            let key = odd_text(&mut rng);
            let ttl_ms = rng.chance(2, 3).then(|| rng.between(3_600_000, 1 << 40));
            let content = Content { value: odd_value(&mut rng).into(), ttl_ms };
            interfaces.write(writer, &key, &content);
            for reader in READERS {
                assert!(interfaces.read(reader, &key) == content, "{key:?} from {writer:?} to {reader:?}");
            }
        }
    }
}

fn odd_text(rng: &mut Rng) -> String {
    (0..rng.between(1, 3)).map(|_| PIECES[rng.below(PIECES.len() as u64) as usize]).collect()
}

fn odd_value(rng: &mut Rng) -> Vec<u8> {
    match rng.below(8) {
        0 => Vec::new(),
        1 => vec![0; rng.between(1, 9_000) as usize],
        2 => odd_text(rng).repeat(2_000).into(),
        3 | 4 => (0..rng.between(1, 300)).map(|_| rng.next() as u8).collect(),
        _ => odd_text(rng).into(),
    }
}

struct Interfaces {
    python: Child,
    results: Lines<BufReader<ChildStdout>>,
    page: Page,
    demo: Demo,
}

impl Interfaces {
    /// Starts a single member, because it has no elections that would leave an outcome unknown.
    fn start(browser: &Browser) -> Interfaces {
        require_python_with(&["httpcore2", "anyio"]);
        let demo = Demo::with_options("round-trip", &["--nodes", "1"]);
        demo.surely(&["put", "ready", "yes"]);
        let mut page = browser.page(1280, 900);
        page.open(&format!("http://{}/ui/", demo.endpoints));
        shows(&mut page, "#viewer", "n1");

        let mut command = python();
        command.args(["-c", include_str!("round_trip.py")]).env("SYNOD_ENDPOINTS", &demo.endpoints);
        let mut python = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("python3 runs");
        let results = BufReader::new(python.stdout.take().expect("piped")).lines();
        Interfaces { python, results, page, demo }
    }

    fn write(&mut self, interface: Interface, key: &str, Content { value, ttl_ms }: &Content) {
        let hex: String = value.0.iter().map(|byte| format!("{byte:02x}")).collect();
        let ttl = ttl_ms.map(|ms| format!("{ms}ms"));
        match interface {
            Interface::Command => {
                let ttl = ttl.iter().flat_map(|ttl| ["--ttl", ttl]);
                self.synod(&Vec::from_iter(["put"].into_iter().chain(ttl).chain(["--", key])), &value.0);
            }
            Interface::TransactionFile => {
                let work = json!([{"put": {"key": key, "value": value, "ttl-ms": ttl_ms}}]);
                let file = json!({"branches": [{"participant": "default", "work": work}]});
                self.synod(&["txn", "run", "--file", "-"], file.to_string().as_bytes());
            }
            Interface::Http => {
                _ = self.http(&Method::PUT, key, &json!({"value": value, "ttl-ms": ttl_ms}).to_string())
            }
            Interface::Rust => block_on(async {
                let mut keyspace = self.keyspace();
                match ttl_ms.map(Duration::from_millis) {
                    Some(ttl) => keyspace.put_with_ttl(key, value.clone(), ttl).await.expect("written"),
                    None => keyspace.put(key, value.clone()).await.expect("written"),
                }
            }),
            Interface::Python | Interface::PythonTransaction => {
                let is_transaction = matches!(interface, Interface::PythonTransaction);
                self.python(
                    &json!({"key": key, "hex": hex, "ttl-ms": ttl_ms, "in-transaction": is_transaction}),
                );
            }
            Interface::Console => {
                let fields = json!({"value": hex, "encoding": "hex", "ttl": ttl});
                self.console(key, &format!("await edit(source, version).run({fields}), 0"));
            }
        }
    }

    fn read(&mut self, interface: Interface, key: &str) -> Content {
        let found = match interface {
            Interface::Command | Interface::TransactionFile => {
                let found: Content =
                    serde_json::from_slice(&self.synod(&["get", "--json", "--", key], b"")).expect("JSON");
                let is_line =
                    found.value.as_str().is_some_and(|it| !it.is_empty() && !it.contains(char::is_control));
                let expected = [&found.value.0[..], if is_line { b"\n" } else { b"" }].concat();
                assert!(self.synod(&["get", "--", key], b"") == expected, "{key:?}");
                let row = [key.as_bytes(), b" = ", &found.value.0, b"\n"].concat();
                assert!(self.synod(&["get", "--prefix", "--limit", "1", "--", key], b"") == row, "{key:?}");
                return found;
            }
            Interface::Http => self.http(&Method::GET, key, ""),
            Interface::Rust => block_on(async {
                let mut keyspace = self.keyspace();
                let value = keyspace.get(key).await.expect("read").expect("it exists");
                let first = keyspace.scan(key).try_next().await.expect("read");
                assert!(first == Some((key.into(), value.clone())), "{key:?}");
                let ttl = keyspace.ttl(key).await.expect("read");
                json!({"value": value, "ttl-ms": ttl.map(|ttl| ttl.as_millis())})
            }),
            Interface::Python | Interface::PythonTransaction => self.python(&json!({"key": key})),
            Interface::Console => {
                self.console(key, "{ value: { base64: btoa(version.values[0]) }, 'ttl-ms': version.ttlMs }")
            }
        };
        serde_json::from_value(found).expect("a value")
    }

    fn synod(&self, arguments: &[&str], input: &[u8]) -> Vec<u8> {
        let mut command = Command::new(env!("CARGO_BIN_EXE_synod"));
        command.args(arguments).env("SYNOD_ENDPOINTS", &self.demo.endpoints);
        let mut child = command.stdin(Stdio::piped()).stdout(Stdio::piped()).spawn().expect("synod runs");
        child.stdin.take().expect("piped").write_all(input).expect("it reads");
        let output = child.wait_with_output().expect("it ends");
        assert!(output.status.success(), "{arguments:?}");
        output.stdout
    }

    fn http(&self, method: &Method, key: &str, body: &str) -> Value {
        let path = format!("/v1/keyspaces/default/keys/{}", segment(key));
        let answer = exchange(&self.demo.endpoints, method, &path, &[], body).expect("a response");
        assert!(answer.status.is_success(), "{answer:?}");
        answer.json()
    }

    fn keyspace(&self) -> synod_client::Keyspace {
        local_client(std::slice::from_ref(&self.demo.endpoints), TIMEOUT).default_keyspace()
    }

    fn python(&mut self, request: &Value) -> Value {
        writeln!(self.python.stdin.as_ref().expect("piped"), "{request}").expect("it reads");
        serde_json::from_str(&self.results.next().expect("a result").expect("text")).expect("JSON")
    }

    /// Evaluates an expression with the console's `source`, the `version` of a key, and its action `edit`.
    fn console(&mut self, key: &str, expression: &str) -> Value {
        self.page.evaluate(&format!(
            "(async () => {{
               const {{ edit }} = await import('./keys/edit.js');
               const [source] = (await import('./keys/sources.js')).sources();
               const version = await source.read((await import('./bytes.js')).utf8({}), 'register');
               return ({expression});
             }})()",
            json!(key)
        ))
    }
}

impl Drop for Interfaces {
    fn drop(&mut self) {
        // This closes its input, which ends it.
        let _ = self.python.wait();
    }
}
