//! The event loop of a command, and the signals that end it.

use tokio::signal::unix::{SignalKind, signal};

/// Runs a future on an event loop with one thread.
pub fn block_on<F: Future>(work: F) -> F::Output {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    runtime.expect("the operating system gives us an event loop").block_on(work)
}

/// Waits for SIGINT (Ctrl-C) or SIGTERM.
pub async fn asked_to_stop() {
    let mut terminate = signal(SignalKind::terminate()).expect("SIGTERM can be handled");
    tokio::select! {
        _ = tokio::signal::ctrl_c() => {}
        _ = terminate.recv() => {}
    }
}

/// Calls a function on another thread at each SIGHUP. That signal no longer ends the process.
pub fn on_hangup(handle: impl Fn() + Send + 'static) {
    let (registered, wait) = std::sync::mpsc::channel();
    std::thread::spawn(move || {
        block_on(async {
            let mut hangups = signal(SignalKind::hangup()).expect("SIGHUP can be handled");
            registered.send(()).expect("the caller waits");
            while hangups.recv().await.is_some() {
                handle();
            }
        })
    });
    wait.recv().expect("the thread has its handler");
}
