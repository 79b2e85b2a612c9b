//! The laboratory as a WebAssembly module: the static site's replacement for the server of `synod lab`.
//!
//! `build.sh` builds the module and the site. A web worker (`web/worker.js`) calls the functions below. For
//! each request it calls `request`, writes the request to the returned address, and calls `answer`. Then it
//! reads the answer's text from the address `body`.
//!
//! On other targets the crate is empty, because the worker provides some of its functions.
#![cfg(target_family = "wasm")]

use http::Method;
use std::cell::Cell;
use std::ops::ControlFlow;
use std::sync::{LazyLock, Mutex, MutexGuard, PoisonError};
use std::time::Duration;
use synod_lab::Api;

#[link(wasm_import_module = "page")]
unsafe extern "C" {
    /// Milliseconds since a fixed moment.
    safe fn now() -> f64;
    /// Reports the progress of a simulation in percent.
    safe fn progress(percent: u32);
    /// Reports the message of a panic, as UTF-8. The instance cannot be used afterwards.
    safe fn panicked(message: *const u8, length: usize);
}

static API: LazyLock<Api> = LazyLock::new(|| {
    std::panic::set_hook(Box::new(|panic| {
        let message = panic.to_string();
        panicked(message.as_ptr(), message.len());
    }));
    Api::new(|| Duration::from_secs_f64(now() / 1e3))
});

/// The current request, and later its answer.
static TEXT: Mutex<Vec<u8>> = Mutex::new(Vec::new());

fn text() -> MutexGuard<'static, Vec<u8>> {
    TEXT.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Returns the address for a request of this length in bytes: a line such as `GET /api/events?from=0`, and
/// the body.
#[unsafe(no_mangle)]
pub extern "C" fn request(length: usize) -> *mut u8 {
    let mut text = text();
    *text = vec![0; length];
    text.as_mut_ptr()
}

/// Answers the request. Returns the HTTP status.
#[unsafe(no_mangle)]
pub extern "C" fn answer() -> u32 {
    let mut text = text();
    let end = text.iter().position(|byte| *byte == b'\n').unwrap_or(text.len());
    let line = String::from_utf8_lossy(&text[..end]).into_owned();
    let (method, address) = line.split_once(' ').unwrap_or(("GET", &line));
    let (path, query) = address.split_once('?').unwrap_or((address, ""));
    let method = Method::from_bytes(method.as_bytes()).unwrap_or_default();
    let reported = Cell::new(0);
    let observer = |percent| {
        if reported.replace(percent) != percent {
            progress(percent);
        }
        ControlFlow::Continue(())
    };
    let answer = API.answer(&method, path, query, text.get(end + 1..).unwrap_or_default(), &observer);
    *text = answer.body.into_bytes();
    answer.status.as_u16().into()
}

/// Returns the address of the answer's text.
#[unsafe(no_mangle)]
pub extern "C" fn body() -> *const u8 {
    text().as_ptr()
}

/// Returns the length of the answer's text in bytes.
#[unsafe(no_mangle)]
pub extern "C" fn body_length() -> usize {
    text().len()
}
