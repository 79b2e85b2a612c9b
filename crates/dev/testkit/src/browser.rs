//! Client for a headless Chromium, controlled through the DevTools protocol, for tests of web pages.
//!
//! All waits have a time limit; a timeout reports the text of the page. Errors of the page, such as uncaught
//! exceptions and requests to other machines, are collected. [`Page::assert_clean`] fails if there are any.

use serde_json::{Value, json};
use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use tungstenite::protocol::Role;
use tungstenite::{Message, WebSocket};

/// Maximum time for Chromium to answer a command.
const ANSWER_MAX: Duration = Duration::from_secs(120);
/// Maximum time for a condition in [`Page::wait_for`].
pub const TIMEOUT: Duration = Duration::from_secs(120);
/// Time between two looks at the page in [`Page::wait_for`]: the first one, and the longest.
const POLL_MIN: Duration = Duration::from_millis(4);
const POLL_MAX: Duration = Duration::from_millis(64);
/// Parts of Chromium that no test uses. They take a third of the processor time of a short test. Chromium
/// ignores names that it does not know.
const UNUSED_FEATURES: &str = "InitialWebUI,MediaRouter,OptimizationHints,PreloadTopChromeWebUI,\
    SpareRendererForSitePerProcess,WebUIOmniboxAimPopup,WebUIOmniboxFullPopup,WebUIOmniboxPopup,\
    WebUIReloadButton";

/// A browser with empty storage and cache. Dropping it closes its pages.
pub struct Browser {
    chromium: Chromium,
    /// The connection that owns the context.
    _owner: Page,
    context: Value,
}

impl Browser {
    /// Opens a browser. Fails the test if Chromium is not installed.
    ///
    /// `SYNOD_CHROMIUM` sets the path of the program.
    pub fn start() -> Browser {
        let chromium = Chromium::start();
        let mut owner = chromium.connect();
        let mut created = owner.call("Target.createBrowserContext", json!({ "disposeOnDetach": true }));
        Browser { chromium, _owner: owner, context: created["browserContextId"].take() }
    }

    /// Opens a new page of this size in CSS pixels.
    pub fn page(&self, width: u32, height: u32) -> Page {
        let mut page = self.chromium.connect();
        let target = page
            .call("Target.createTarget", json!({ "url": "about:blank", "browserContextId": self.context }));
        let target = target["targetId"].as_str().expect("a target").to_owned();
        let attached = page.call("Target.attachToTarget", json!({ "targetId": target, "flatten": true }));
        page.session = Some(attached["sessionId"].as_str().expect("a session").to_owned());
        for domain in ["Page.enable", "Runtime.enable", "Log.enable", "Network.enable"] {
            page.call(domain, json!({}));
        }
        // One page must not take the focus from another.
        page.call("Emulation.setFocusEmulationEnabled", json!({ "enabled": true }));
        page.resize(width, height);
        page
    }
}

/// A running Chromium with a temporary profile. Dropping it ends the process and deletes the profile.
struct Chromium {
    child: Child,
    profile: PathBuf,
    address: String,
}

impl Chromium {
    fn start() -> Chromium {
        let program = find().unwrap_or_else(|| crate::not_installed("Chromium"));
        let profile =
            std::env::temp_dir().join(format!("synod-chromium-{}-{}", std::process::id(), unique()));
        std::fs::create_dir_all(&profile).expect("a folder for the profile");
        let mut child = Command::new(program)
            .args(["--headless=new", "--no-sandbox", "--disable-gpu", "--disable-quic", "--no-first-run"])
            .args(["--disable-background-networking", "--disable-component-update", "--disable-sync"])
            .args(["--hide-scrollbars", "--remote-debugging-port=0", "--no-startup-window"])
            .args(["--disable-extensions", "--disable-default-apps", "--disable-breakpad"])
            .arg(format!("--disable-features={UNUSED_FEATURES}"))
            .arg(format!("--user-data-dir={}", profile.display()))
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::piped())
            .spawn()
            .expect("Chromium starts");
        let mut lines = BufReader::new(child.stderr.take().expect("its standard error")).lines();
        let address = lines
            .by_ref()
            .map_while(Result::ok)
            .find_map(|line| line.strip_prefix("DevTools listening on ").map(str::to_owned))
            .expect("Chromium says where its DevTools listen");
        // Keep reading: Chromium would block once the pipe is full.
        std::thread::spawn(move || lines.for_each(drop));
        Chromium { child, profile, address }
    }

    /// Opens a connection that is not attached to a page yet.
    fn connect(&self) -> Page {
        let address = self.address.strip_prefix("ws://").expect("DevTools use a WebSocket");
        let (host, path) = address.split_once('/').expect("the address has a path");
        let mut stream = TcpStream::connect(host).expect("DevTools listen");
        stream.set_read_timeout(Some(ANSWER_MAX)).expect("a time limit");

        // The handshake of `tungstenite` enables features in dependencies of the server, which `cargo test`
        // would then have to build a second time.
        let request = format!(
            "GET /{path} HTTP/1.1\r\nHost: {host}\r\nConnection: Upgrade\r\nUpgrade: websocket\r\n\
             Sec-WebSocket-Version: 13\r\nSec-WebSocket-Key: AAAAAAAAAAAAAAAAAAAAAA==\r\n\r\n"
        );
        stream.write_all(request.as_bytes()).expect("DevTools read");
        // Chromium sends no message before the first command, so the buffer holds only the response.
        let lines = BufReader::new(&stream).lines().map(|line| line.expect("DevTools answer"));
        let response: Vec<String> = lines.take_while(|line| !line.is_empty()).collect();
        assert!(response.first().is_some_and(|status| status.contains(" 101 ")), "{response:?}");

        let socket = WebSocket::from_raw_socket(stream, Role::Client, None);
        Page { socket, session: None, next: 0, faults: Vec::new() }
    }
}

impl Drop for Chromium {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        // Chromium's child processes may keep the profile open for a moment.
        for _ in 0..20 {
            if std::fs::remove_dir_all(&self.profile).is_ok() {
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    }
}

fn find() -> Option<PathBuf> {
    if let Some(named) = std::env::var_os("SYNOD_CHROMIUM") {
        return Some(named.into());
    }
    let names = ["chromium", "chromium-browser", "google-chrome", "google-chrome-stable"];
    names.into_iter().find_map(crate::find)
}

fn unique() -> u128 {
    std::time::UNIX_EPOCH.elapsed().expect("a clock after 1970").as_nanos()
}

/// A browser page.
pub struct Page {
    socket: WebSocket<TcpStream>,
    session: Option<String>,
    next: u64,
    faults: Vec<String>,
}

impl Page {
    /// Sends a DevTools command and returns its result.
    pub fn call(&mut self, method: &str, params: Value) -> Value {
        self.try_call(method, params).unwrap_or_else(|error| panic!("{method}: {error}"))
    }

    fn try_call(&mut self, method: &str, params: Value) -> Result<Value, Value> {
        self.next += 1;
        let id = self.next;
        let mut command = json!({ "id": id, "method": method, "params": params });
        if let Some(session) = &self.session {
            command["sessionId"] = json!(session);
        }
        self.socket.send(Message::text(command.to_string())).expect("DevTools listen");
        loop {
            let message =
                self.socket.read().unwrap_or_else(|error| panic!("{method} is not answered: {error}"));
            let Message::Text(text) = message else { continue };
            let mut message: Value = serde_json::from_str(&text).expect("JSON");
            if message["id"] == json!(id) {
                let error = message["error"].take();
                return if error.is_null() { Ok(message["result"].take()) } else { Err(error) };
            }
            self.note(&message);
        }
    }

    fn note(&mut self, event: &Value) {
        let params = &event["params"];
        match event["method"].as_str() {
            Some("Runtime.exceptionThrown") => {
                self.faults
                    .push(format!("uncaught: {}", params["exceptionDetails"]["exception"]["description"]));
            }
            Some("Log.entryAdded") if params["entry"]["level"] == "error" => {
                self.faults.push(format!("{} {}", params["entry"]["text"], params["entry"]["url"]));
            }
            Some("Network.requestWillBeSent") => {
                let url = params["request"]["url"].as_str().unwrap_or_default();
                if ![
                    "http://127.0.0.1:",
                    "https://127.0.0.1:",
                    "http://localhost:",
                    "file:",
                    "data:",
                    "about:",
                ]
                .iter()
                .any(|own| url.starts_with(own))
                {
                    self.faults.push(format!("a request to another machine: {url}"));
                }
            }
            _ => {}
        }
    }

    /// Sets the size of the page in CSS pixels. A width below 500 emulates a mobile device.
    pub fn resize(&mut self, width: u32, height: u32) {
        let mobile = width < 500;
        let metrics = json!({ "width": width, "height": height, "deviceScaleFactor": 1, "mobile": mobile });
        self.call("Emulation.setDeviceMetricsOverride", metrics);
    }

    /// Emulates a media feature, such as `prefers-color-scheme` with the value `dark`.
    pub fn prefer(&mut self, feature: &str, value: &str) {
        self.call("Emulation.setEmulatedMedia", json!({ "features": [{ "name": feature, "value": value }] }));
    }

    /// Navigates to a URL. If only the fragment differs, the page is not reloaded.
    pub fn open(&mut self, url: &str) {
        self.call("Page.navigate", json!({ "url": url }));
    }

    /// Reloads the page.
    pub fn reload(&mut self) {
        self.evaluate("delete document.getElementById('lab')?.dataset.ready");
        self.call("Page.reload", json!({}));
    }

    /// Evaluates a JavaScript expression and returns its value. A promise is awaited.
    pub fn evaluate(&mut self, expression: &str) -> Value {
        self.try_evaluate(expression).unwrap_or_else(|error| panic!("{expression}: {error}"))
    }

    fn try_evaluate(&mut self, expression: &str) -> Result<Value, Value> {
        let params = json!({ "expression": expression, "awaitPromise": true, "returnByValue": true });
        let mut answer = self.try_call("Runtime.evaluate", params)?;
        assert!(answer["exceptionDetails"].is_null(), "{expression}: {}", answer["exceptionDetails"]);
        Ok(answer["result"]["value"].take())
    }

    /// Waits until an expression is truthy, and returns its value. `what` describes it in the error.
    pub fn wait_for(&mut self, what: &str, expression: &str) -> Value {
        let start = Instant::now();
        let mut pause = POLL_MIN;
        loop {
            // While the page loads, the expression may refer to missing elements.
            let guarded = format!("(() => {{ try {{ return {expression} }} catch {{ return null }} }})()");
            // A navigation interrupts the evaluation.
            let value = self.try_evaluate(&guarded).unwrap_or_default();
            if !(value.is_null() || value == json!(false) || value == json!("") || value == json!(0)) {
                return value;
            }
            if start.elapsed() > TIMEOUT {
                let text = self.evaluate("document.body.innerText.slice(0, 3000)");
                panic!(
                    "timed out while waiting for {what} ({expression}); the page shows:\n{}",
                    text.as_str().unwrap_or_default()
                );
            }
            std::thread::sleep(pause);
            pause = (2 * pause).min(POLL_MAX);
        }
    }

    /// Returns the text of an element.
    pub fn text(&mut self, selector: &str) -> String {
        let value = self.evaluate(&format!("document.querySelector({})?.textContent ?? ''", json!(selector)));
        value.as_str().unwrap_or_default().to_owned()
    }

    /// Clicks the center of an element, once it has stopped moving. As with a real mouse, an element that
    /// covers it gets the click.
    pub fn click(&mut self, selector: &str) {
        let place = self.wait_for(
            selector,
            &format!(
                "(async () => {{ \
                 const place = () => {{ const e = document.querySelector({}); if (!e) return null; \
                 e.scrollIntoView({{ block: 'nearest' }}); const r = e.getBoundingClientRect(); \
                 return r.width + r.height > 0 ? {{ x: r.x + r.width / 2, y: r.y + r.height / 2 }} : null }}; \
                 const before = place(); \
                 await new Promise((next) => requestAnimationFrame(() => requestAnimationFrame(next))); \
                 const now = place(); \
                 return now && before && Math.abs(now.x - before.x) + Math.abs(now.y - before.y) < 2 && now }})()",
                json!(selector)
            ),
        );
        for (kind, buttons) in [("mouseMoved", 0), ("mousePressed", 1), ("mouseReleased", 0)] {
            let event = json!({
                "type": kind, "x": place["x"], "y": place["y"], "button": if kind == "mouseMoved" { "none" } else { "left" },
                "buttons": buttons, "clickCount": 1,
            });
            self.call("Input.dispatchMouseEvent", event);
        }
    }

    /// Drags the mouse between two points of the page, in CSS pixels.
    pub fn drag(&mut self, from: (f64, f64), to: (f64, f64)) {
        const MOVES: u32 = 8;
        let mut mouse = |kind: &str, buttons: u8, (x, y): (f64, f64)| {
            let button = if kind == "mouseMoved" { "none" } else { "left" };
            let event = json!({ "type": kind, "x": x, "y": y, "button": button, "buttons": buttons, "clickCount": 1 });
            self.call("Input.dispatchMouseEvent", event);
        };
        mouse("mouseMoved", 0, from);
        mouse("mousePressed", 1, from);
        for step in 1..=MOVES {
            let part = f64::from(step) / f64::from(MOVES);
            mouse("mouseMoved", 1, (from.0 + (to.0 - from.0) * part, from.1 + (to.1 - from.1) * part));
        }
        mouse("mouseReleased", 0, to);
    }

    /// Presses and releases a key, named as in `KeyboardEvent.key`, or with Shift as in `Shift+ArrowLeft`.
    pub fn press(&mut self, key: &str) {
        const SHIFT: u8 = 8;
        let (key, modifiers) = key.strip_prefix("Shift+").map_or((key, 0), |key| (key, SHIFT));
        let text = if key.chars().count() == 1 {
            key
        } else if key == "Enter" {
            "\r"
        } else {
            ""
        };
        for kind in ["keyDown", "keyUp"] {
            let text = if kind == "keyDown" { text } else { "" };
            let event = json!({ "type": kind, "key": key, "text": text, "modifiers": modifiers });
            self.call("Input.dispatchKeyEvent", event);
        }
    }

    /// Saves a screenshot in the folder `SYNOD_SCREENSHOTS`, if it is set.
    pub fn picture(&mut self, name: &str) {
        let Some(folder) = std::env::var_os("SYNOD_SCREENSHOTS") else { return };
        let answer = self.call("Page.captureScreenshot", json!({}));
        let bytes = base64(answer["data"].as_str().expect("a picture"));
        std::fs::create_dir_all(&folder).expect("the folder for pictures");
        std::fs::write(Path::new(&folder).join(format!("{name}.png")), bytes).expect("the picture is kept");
    }

    /// Same as [`Page::assert_clean`], for a page whose requests may be refused or fail.
    pub fn assert_clean_except_requests(&mut self) {
        self.evaluate("0");
        self.faults.retain(|fault| !fault.contains("Failed to load resource"));
        self.assert_clean();
    }

    /// Panics if the page had errors or sent requests to other machines.
    pub fn assert_clean(&mut self) {
        self.evaluate("0");
        assert!(self.faults.is_empty(), "the page misbehaved:\n{}", self.faults.join("\n"));
    }
}

/// Decodes standard Base64, the encoding of screenshots.
fn base64(text: &str) -> Vec<u8> {
    let mut out = Vec::with_capacity(text.len() * 3 / 4);
    let mut bits = 0u32;
    let mut count = 0;
    for byte in text.bytes() {
        let value = match byte {
            b'A'..=b'Z' => byte - b'A',
            b'a'..=b'z' => byte - b'a' + 26,
            b'0'..=b'9' => byte - b'0' + 52,
            b'+' => 62,
            b'/' => 63,
            _ => continue,
        };
        bits = bits << 6 | u32::from(value);
        count += 6;
        if count >= 8 {
            count -= 8;
            out.push((bits >> count) as u8);
        }
    }
    out
}
