//! The static site in a real browser.
//!
//! These tests need the built site, so `.ci/run site` builds it and then runs them.

use axum::Router;
use axum::http::{Method, StatusCode, Uri, header};
use axum::response::{IntoResponse, Response};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use std::ops::ControlFlow;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use synod_lab::{Api, LESSONS};
use synod_testkit::browser::{Browser, Page};
use tokio::net::TcpListener;
use tokio::runtime::Runtime;

/// The folder that `build.sh` writes.
const SITE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../target/site");

/// The site is not at the root of its host.
const PATH: &str = "/some/folder/";

/// The same site, but one file is of another version.
const MIXED_PATH: &str = "/mixed/";

/// The same site, which gets a new version when [`IS_UPDATED`] is set.
const UPDATED_PATH: &str = "/updated/";
static IS_UPDATED: AtomicBool = AtomicBool::new(false);

/// The same site, but its simulator never arrives.
const STALLED_PATH: &str = "/stalled/";

const READY: &str =
    "document.getElementById('lab').dataset.ready && document.querySelector('[data-node=n1]')";

/// A host of static files. It stops when dropped.
struct Host {
    url: String,
    _runtime: Runtime,
}

impl Host {
    fn start() -> Host {
        let runtime = Runtime::new().expect("a runtime");
        let listener = runtime.block_on(TcpListener::bind("127.0.0.1:0")).expect("a free port");
        let url = format!("http://{}{PATH}", listener.local_addr().expect("an address"));
        runtime.spawn(async move { axum::serve(listener, Router::new().fallback(file)).await });
        Host { url, _runtime: runtime }
    }
}

/// Serves a file as a simple host does: it does not know the content type of WebAssembly.
async fn file(uri: Uri) -> Response {
    let below = |path: &'static str| Some((path, uri.path().strip_prefix(path)?));
    let (path, name) = match [PATH, MIXED_PATH, UPDATED_PATH, STALLED_PATH].into_iter().find_map(below) {
        Some((path, "")) => (path, "index.html"),
        Some(found) => found,
        None => return StatusCode::NOT_FOUND.into_response(),
    };
    if path == STALLED_PATH && name == "synod.wasm" {
        std::future::pending::<()>().await;
    }
    let is_changed = match path {
        MIXED_PATH => name == "style.css",
        UPDATED_PATH => name == "offline.js" && IS_UPDATED.load(Ordering::SeqCst),
        _ => false,
    };
    let kind = match name.rsplit('.').next() {
        Some("html") => "text/html; charset=utf-8",
        Some("css") => "text/css",
        Some("js") => "text/javascript",
        Some("svg") => "image/svg+xml",
        _ => "application/octet-stream",
    };
    match std::fs::read(Path::new(SITE).join(name)) {
        Ok(mut bytes) => {
            if is_changed {
                bytes.push(b'\n');
            }
            ([(header::CONTENT_TYPE, kind)], bytes).into_response()
        }
        Err(_) => StatusCode::NOT_FOUND.into_response(),
    }
}

/// Records the times after which a visitor sees the first picture, and the one after the first click, in
/// milliseconds.
const STOPWATCH: &str = "{
    const when = (selector, then) => new MutationObserver((_, observer) => {
        if (!document.querySelector(selector)) return;
        observer.disconnect();
        requestAnimationFrame(() => then(performance.now()));
    }).observe(document, { subtree: true, childList: true, attributeFilter: ['class'] });
    when('.node .disc', (now) => { window.firstPicture = now; });
    addEventListener('click', () => {
        const clicked = performance.now();
        when('.node.crashed', (now) => { window.nextPicture = now - clicked; });
    }, { capture: true, once: true });
}";

/// Number of frames that the page draws in a second.
const FRAMES: &str = "new Promise((done) => {
    const end = performance.now() + 1000;
    let frames = 0;
    const draw = (now) => {
        if (now >= end) return done(frames);
        frames += 1;
        requestAnimationFrame(draw);
    };
    requestAnimationFrame(draw);
})";

/// Opens the site.
fn open() -> (Host, Browser, Page) {
    assert!(Path::new(SITE).is_dir(), "the site is not built: run `bash crates/page/site/build.sh`");
    let browser = Browser::start();
    let host = Host::start();
    let mut page = browser.page(1440, 900);
    page.call("Page.addScriptToEvaluateOnNewDocument", json!({ "source": STOPWATCH }));
    page.open(&host.url);
    page.wait_for("the first run", READY);
    (host, browser, page)
}

/// The site, and the native code that must give the same answers.
struct Pair {
    page: Page,
    native: Api,
}

/// Returns the status and the text of the native answer.
fn expected(native: &Api, method: &str, address: &str, body: &str) -> (u64, String) {
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let method: Method = method.parse().expect("a method");
    let answer = native.answer(&method, path, query, body.as_bytes(), &|_| ControlFlow::Continue(()));
    (answer.status.as_u16().into(), answer.body)
}

impl Pair {
    /// Sends a request to both, and compares the answers. Returns the status and the text.
    fn ask(&mut self, method: &str, address: &str, body: &str) -> (u64, String) {
        let answer = ask(&mut self.page, method, address, body);
        assert_eq!(answer, expected(&self.native, method, address, body), "{address} {body}");
        answer
    }

    /// Compares a run. Equal hashes mean that every event is the same, and so is the state of every member.
    fn run(&mut self, script: &str) {
        let (status, header) = self.ask("POST", "/api/run", script);
        assert_eq!(status, 200, "{script}{header}");
        let header: Value = serde_json::from_str(&header).expect("a header");
        let hash = header["hash"].as_str().expect("a hash");
        self.ask("GET", &format!("/api/events?run={hash}&from=500000000&to=1000000000"), "");
        self.ask("POST", "/api/history/run", &json!({ "run": hash }).to_string());
    }
}

/// Asks the site's worker. Returns the status and the text of the answer.
fn ask(page: &mut Page, method: &str, address: &str, body: &str) -> (u64, String) {
    let options = if method == "GET" { json!({}) } else { json!({ "method": method, "body": body }) };
    let answer = page.evaluate(&format!(
        "import(new URL('data/ask.js', document.baseURI)).then(({{ ask }}) => ask({}, {options})) \
         .then(async (answer) => [answer.status, await answer.text()])",
        json!(address)
    ));
    let text = answer[1].as_str().expect("a text").to_owned();
    (answer[0].as_u64().expect("a status"), text)
}

#[test]
fn the_site_answers_as_the_server_does() {
    const HISTORY: &str = r#"{"synod-history":1,"object":"kv"}
{"event":"invoke","id":0,"client":"a","time":0,"op":"put","key":"x","value":"1"}
{"event":"ok","id":0,"time":10}
{"event":"invoke","id":1,"client":"b","time":20,"op":"get","key":"x"}
{"event":"ok","id":1,"time":30,"value":null}
"#;
    let (_host, _browser, page) = open();
    let mut pair = Pair { page, native: Api::new(|| Duration::ZERO) };

    let until = 5_000_000_000_u64;
    for protocol in ["raft", "multi-paxos", "zab", "viewstamped"].iter().chain(LESSONS) {
        let cell = json!({"protocol": protocol, "fault": "storm", "seed": 7, "nodes": 5, "until": until});
        let (_, script) = pair.ask("POST", "/api/swarm", &cell.to_string());
        pair.run(&script);
    }
    // A random number selects the damaged record.
    let damage = "at 1s disk n2 rot\nat 1100ms crash n2\nat 1200ms restart n2\n";
    pair.run(&format!("synod-script 1\nprotocol single-paxos\nnodes 5\nfor 2s\n{damage}"));
    pair.run("synod-script 1\nprotocol eventual\nnodes 2\nfor 2s\nat 300ms propose 1 on n1\n");

    pair.ask("POST", "/api/history", HISTORY);
    pair.ask("POST", "/api/flp", r#"{"steps":[]}"#);
    let crash = json!({ "at": 70_000_000, "kind": "crash", "whom": "c" });
    let transfer = json!({ "faults": [crash], "until": 2_000_000_000 });
    pair.ask("POST", "/api/transfer", &transfer.to_string());
    pair.ask("GET", "/api/cap", "");
    pair.ask("GET", "/api/about", "");
    // Errors.
    pair.ask("POST", "/api/run", "synod-script 1\nprotocol raft\nnodes many\n");
    pair.ask("GET", "/api/live", "");
    pair.page.assert_clean();
}

#[test]
fn a_visitor_crashes_the_leader_and_the_others_elect_a_new_one() {
    let (_host, _browser, mut page) = open();
    // The first picture does not need the simulator. This answer does.
    ask(&mut page, "GET", "/api/live", "");
    page.click(".node.leader .disc");
    let mut number = |name: &str| page.wait_for(name, name).as_f64().expect("a number");
    let first = number("window.firstPicture");
    let next = number("window.nextPicture");
    let frames = page.evaluate(FRAMES);
    println!(
        "first picture after {first:.0} ms, next one {next:.0} ms after a click, {frames} frames a second"
    );
    page.wait_for(
        "the new leader",
        "document.querySelector('.landing-todo').textContent.includes('survived')",
    );
    page.assert_clean();
}

#[test]
fn the_first_picture_does_not_wait_for_the_simulator() {
    let (_host, _browser, mut page) = open_below(STALLED_PATH);
    page.click(".node.leader .disc");
    page.wait_for("the notice", "document.querySelector('.run-says').textContent.startsWith('Simulating')");
    page.assert_clean();
}

#[test]
fn the_recorded_answers_are_those_of_the_simulator() {
    let file = std::fs::read(Path::new(SITE).join("data/recorded.json")).expect("the site is built");
    let recorded: BTreeMap<String, String> = serde_json::from_slice(&file).expect("answers by request");
    assert_eq!(recorded.len(), 3, "built without Node.js");
    let native = Api::new(|| Duration::ZERO);
    // In reverse, the run comes before its events.
    for (request, text) in recorded.into_iter().rev() {
        let (line, body) = request.split_once('\n').expect("a line and a body");
        let (method, address) = line.split_once(' ').expect("a method and an address");
        assert_eq!((200, text), expected(&native, method, address, body), "{request}");
    }
}

#[test]
fn every_view_of_the_site_opens() {
    const VIEWS: [(&str, &str); 8] = [
        ("sim", "#spacetime canvas"),
        ("compare", "#compare .lane[data-leader^=n]"),
        ("matrix", "#matrix [data-cell]"),
        ("verdicts&e=late", "#verdicts[data-judged]"),
        ("transfer&e=death", "#transfer [data-rung='2pc']"),
        ("challenge/undecided", "#playground [data-step][data-mark=bivalent]"),
        ("challenge", "#playground .node.leader"),
        ("live", "#playground [href='install.html']"),
    ];
    let (_host, _browser, mut page) = open();
    for (address, element) in VIEWS {
        page.evaluate(&format!("location.hash = '{address}'"));
        page.wait_for(address, &format!("document.querySelector({})?.checkVisibility()", json!(element)));
        let toast = page.evaluate("document.querySelector('#toast:not([hidden])')?.textContent ?? ''");
        assert_eq!(toast, "", "{address}");
        page.picture(&format!("site-{}", address.replace(['/', '&', '='], "-")));
    }
    page.assert_clean();
}

#[test]
fn the_essay_draws_all_its_figures() {
    let (_host, _browser, mut page) = open();
    page.evaluate("location.hash = 'chapter'");
    let figures = page.wait_for("the text", "document.querySelectorAll('.chapter .figure').length");
    // Each figure has a timeout of its own.
    for count in 1..=figures.as_u64().expect("a number") {
        let opened = "document.querySelectorAll('.figure[data-opened]').length";
        page.wait_for("the next figure", &format!("{opened} >= {count}"));
    }
    assert_eq!(page.text("#toast"), "");
    page.assert_clean();
}

#[test]
fn a_compressed_history_is_checked_and_survives_a_reload() {
    const DROP: &str = r#"(async () => {
        const text = new Blob([
            '{:process 0, :type :invoke, :f :read}\n',
            '{:process 0, :type :ok, :f :read, :value 4}\n',
        ]);
        const file = await new Response(text.stream().pipeThrough(new CompressionStream('gzip'))).blob();
        const dataTransfer = new DataTransfer();
        dataTransfer.items.add(new File([file], 'history.edn.gz'));
        document.getElementById('verdicts').dispatchEvent(new DragEvent('drop', { dataTransfer }));
    })()"#;
    const IS_VIOLATED: &str =
        "document.getElementById('verdicts').dataset.judged.startsWith('linearizable: no')";
    let (_host, _browser, mut page) = open();
    page.evaluate("location.hash = 'verdicts'");
    page.wait_for("the example", "document.getElementById('verdicts').dataset.judged");
    page.evaluate(DROP);
    page.wait_for("the link", &format!("{IS_VIOLATED} && location.hash.includes('&z=')"));
    page.reload();
    page.wait_for(
        "the same verdict",
        &format!("document.getElementById('lab').dataset.ready && {IS_VIOLATED}"),
    );
    page.assert_clean();
}

#[test]
fn a_run_reports_its_progress_and_ends_with_its_worker_when_cancelled() {
    let (_host, _browser, mut page) = open();
    let (status, header) = ask(&mut page, "POST", "/api/run", "synod-script 1\nprotocol raft\nfor 1s\n");
    assert_eq!(status, 200, "{header}");
    let header: Value = serde_json::from_str(&header).expect("a header");
    let events = format!("/api/events?run={}&from=0&to=1", header["hash"].as_str().expect("a hash"));
    assert_eq!(ask(&mut page, "GET", &events, "").0, 200);

    // Almost as many events as a run may have. Nearly all of them are still to come at a progress of 1%.
    let long = "synod-script 1\nprotocol raft\nnodes 15\nfor 200s\n";
    let ended = page.evaluate(&format!(
        "import(new URL('data/ask.js', document.baseURI)).then(({{ ask }}) => {{
            const control = new AbortController();
            const run = ask('/api/run', {{ method: 'POST', body: {0}, signal: control.signal }});
            const poll = () => ask('/api/run/progress', {{ method: 'POST', body: {0} }})
                .then((answer) => answer.json())
                .then((percent) => percent > 0 ? control.abort() : setTimeout(poll, 10));
            poll();
            return run;
        }}).catch((error) => error.name)",
        json!(long)
    ));
    assert_eq!(ended, "AbortError");
    assert_eq!(ask(&mut page, "GET", &events, "").0, 404, "a new worker has no runs");
    page.assert_clean();
}

#[test]
fn the_site_opens_without_a_network_and_says_how_to_install_synod() {
    let (host, _browser, mut page) = open();
    page.wait_for("the service worker", "navigator.serviceWorker.ready.then(() => true)");
    drop(host);
    page.reload();
    page.wait_for("the first run without a network", READY);
    page.click("#place-live");
    page.wait_for(
        "the link to the guide",
        "document.querySelector('#playground [href=\"install.html\"]')?.href",
    );
    page.click("#playground [href='install.html']");
    page.wait_for("the guide", "document.body.textContent.includes('cargo install')");
    page.assert_clean();
}

#[test]
fn the_landing_view_leads_to_the_manual_and_its_search_finds_common_terms() {
    let (host, _browser, mut page) = open();
    page.click(".landing-manual");
    page.wait_for("the manual", "document.title.includes('Synod manual')");
    for term in ["bootstrap", "mTLS", "RBAC", "troubleshooting"] {
        page.open(&format!("{}manual/index.html?search={term}", host.url));
        page.wait_for(term, &format!("!!document.querySelector('#mdbook-searchresults a[href*={term}]')"));
    }
}

/// Opens the site at another path of the host.
fn open_below(path: &str) -> (Host, Browser, Page) {
    let (host, browser, mut page) = open();
    page.open(&host.url.replace(PATH, path));
    page.wait_for(path, &format!("location.pathname === '{path}' && {READY}"));
    (host, browser, page)
}

#[test]
fn files_of_different_versions_are_not_stored_together() {
    const INSTALLED: &str = "navigator.serviceWorker.register('offline.js').then(({ installing, active }) =>
        new Promise((done) => {
            if (!installing) done(active ? 'activated' : 'redundant');
            else installing.onstatechange = () => done(installing.state);
        }))";
    let (_host, _browser, mut page) = open_below(MIXED_PATH);
    assert_eq!(page.evaluate(INSTALLED), "redundant");
}

#[test]
fn a_reload_shows_the_new_version() {
    const REGISTRATION: &str = "navigator.serviceWorker.getRegistration()";
    let (_host, _browser, mut page) = open_below(UPDATED_PATH);
    page.wait_for("the first version", "navigator.serviceWorker.ready.then(() => true)");
    page.reload();
    page.wait_for(
        "a page of the service worker",
        &format!("{READY} && navigator.serviceWorker.controller?.state"),
    );
    IS_UPDATED.store(true, Ordering::SeqCst);
    page.evaluate(&format!("{REGISTRATION}.then((found) => found.update()).then(() => null)"));
    page.wait_for("the new version", &format!("{REGISTRATION}.then((found) => !!found.waiting)"));
    page.reload();
    page.wait_for("the page", READY);
    page.wait_for("its start", &format!("{REGISTRATION}.then((found) => !found.waiting)"));
}
