//! Serves a laboratory on a free port from its own thread, and sends plain requests to it.
#![allow(dead_code, reason = "each test program uses its part")]

mod puppet;

pub(crate) use puppet::with_puppet;

use axum::http::Method;
use serde_json::Value;
use std::net::{Ipv4Addr, SocketAddr};
use std::time::Duration;
use synod_http_client::http1::{Connection, Request};
use synod_lab::Lab;
use tokio::net::TcpStream;
use tokio::time::timeout;

/// Timeout of an answer.
const TIMEOUT: Duration = Duration::from_secs(120);

/// A running laboratory, stopped when dropped.
pub(crate) struct Served {
    pub(crate) url: String,
    pub(crate) addr: SocketAddr,
    stop: Option<tokio::sync::oneshot::Sender<()>>,
    thread: Option<std::thread::JoinHandle<()>>,
}

impl Served {
    /// Starts a laboratory with simulated clusters only.
    pub(crate) fn start() -> Served {
        Served::with(|lab| lab)
    }

    /// Starts a laboratory that `fill` has configured.
    pub(crate) fn with(fill: impl FnOnce(Lab) -> Lab + Send + 'static) -> Served {
        let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
        let (ready, bound) = std::sync::mpsc::channel();
        let thread = std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_multi_thread()
                .worker_threads(2)
                .enable_all()
                .build()
                .expect("a runtime");
            runtime.block_on(async move {
                let lab = fill(Lab::new((Ipv4Addr::LOCALHOST, 0).into())).bind().await.expect("a free port");
                ready.send((lab.url(), lab.local_addr())).expect("the test waits");
                lab.serve(async { drop(stopped.await) }).await.expect("the laboratory serves");
            });
        });
        let (url, addr) = bound.recv().expect("the laboratory is bound");
        Served { url, addr, stop: Some(stop), thread: Some(thread) }
    }

    /// Sends a request with these headers. Returns the answer.
    pub(crate) fn request(&self, method: &str, path: &str, headers: &[(&str, &str)], body: &str) -> Answer {
        self.request_to(&self.addr.to_string(), method, path, headers, body)
    }

    /// Same as [`Served::request`], for another host name at the same address.
    pub(crate) fn request_to(
        &self,
        host: &str,
        method: &str,
        path: &str,
        headers: &[(&str, &str)],
        body: &str,
    ) -> Answer {
        let method = &method.parse::<Method>().expect("a method");
        let request = Request { method, path, headers, body: &body.to_owned().into() };
        let answered = async {
            let stream = TcpStream::connect(self.addr).await.expect("the laboratory listens");
            let connection = Connection::new(stream, host).await.expect("a connection");
            connection.ask(&request, usize::MAX).await.expect("an answer").0
        };
        let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build().expect("a runtime");
        let answer = runtime.block_on(async { timeout(TIMEOUT, answered).await.expect("in time") });
        let headers =
            answer.headers.iter().map(|(name, value)| format!("{name}: {}\n", value.to_str().expect("text")));
        Answer {
            status: answer.status.as_u16(),
            head: headers.collect(),
            body: String::from_utf8(answer.body.into()).expect("text"),
        }
    }

    pub(crate) fn get(&self, path: &str) -> Answer {
        self.request("GET", path, &[], "")
    }

    pub(crate) fn post(&self, path: &str, body: &str) -> Answer {
        self.request("POST", path, &[], body)
    }
}

impl Drop for Served {
    fn drop(&mut self) {
        drop(self.stop.take());
        if let Some(thread) = self.thread.take() {
            let _ = thread.join();
        }
    }
}

/// An HTTP answer.
pub(crate) struct Answer {
    pub(crate) status: u16,
    /// Headers, one per line, with names in lower case.
    pub(crate) head: String,
    pub(crate) body: String,
}

impl Answer {
    pub(crate) fn json(&self) -> Value {
        serde_json::from_str(&self.body).unwrap_or_else(|error| panic!("{error}: {}", self.body))
    }
}
