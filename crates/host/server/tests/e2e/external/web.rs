//! Small HTTP server whose answers the test defines.

#![allow(dead_code, unreachable_pub, reason = "each test file uses its part")]

use bytes::Bytes;
use http::{HeaderMap, Request, Response};
use http_body_util::{BodyExt, Full};
use hyper::body::Incoming;
use hyper::service::service_fn;
use hyper_util::rt::TokioIo;
use std::future::Future;
use std::pin::Pin;
use std::sync::Arc;
use tokio::net::TcpListener;
use tokio::sync::oneshot;

/// A request.
pub struct WebRequest {
    pub path: String,
    pub headers: HeaderMap,
    pub body: Bytes,
}

/// An answer: status, redirect location and body. `None` closes the connection without an answer.
pub type Answered = Option<(u16, Option<String>, String)>;

type Handler = dyn Fn(WebRequest) -> Pin<Box<dyn Future<Output = Answered> + Send>> + Send + Sync;

pub struct Web {
    port: u16,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Web {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Web {
    pub fn start<F>(handler: impl Fn(WebRequest) -> F + Send + Sync + 'static) -> Web
    where
        F: Future<Output = Answered> + Send + 'static,
    {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let port = listener.local_addr().expect("an address").port();
        let listener = TcpListener::from_std(listener).expect("a socket");
        let handler: Arc<Handler> = Arc::new(move |asked| Box::pin(handler(asked)));
        let task = tokio::spawn(async move {
            while let Ok((stream, _)) = listener.accept().await {
                let handler = Arc::clone(&handler);
                tokio::spawn(async move {
                    let service = service_fn(|request| answer(Arc::clone(&handler), request));
                    let connection = hyper::server::conn::http1::Builder::new();
                    let _ = connection.serve_connection(TokioIo::new(stream), service).await;
                });
            }
        });
        Web { port, task }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }
}

/// A [`Web`] on its own thread, until it is dropped.
pub struct Served {
    pub url: String,
    _end: oneshot::Sender<()>,
}

impl Served {
    pub fn start<F>(handler: impl Fn(WebRequest) -> F + Send + Sync + 'static) -> Served
    where
        F: Future<Output = Answered> + Send + 'static,
    {
        let (end, ended) = oneshot::channel();
        let (say, url) = std::sync::mpsc::channel();
        std::thread::spawn(move || {
            let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
            runtime.expect("a runtime").block_on(async {
                let web = Web::start(handler);
                say.send(web.url()).expect("the test waits for it");
                let _ = ended.await;
            });
        });
        Served { url: url.recv().expect("it has started"), _end: end }
    }
}

async fn answer(
    handler: Arc<Handler>,
    request: Request<Incoming>,
) -> Result<Response<Full<Bytes>>, std::io::Error> {
    let (head, body) = request.into_parts();
    let body = body.collect().await.map_err(std::io::Error::other)?.to_bytes();
    let asked = WebRequest { path: head.uri.path().to_owned(), headers: head.headers, body };
    let (status, location, body) =
        handler(asked).await.ok_or_else(|| std::io::Error::other("no answer is wanted"))?;
    let mut response = Response::builder().status(status);
    if let Some(location) = location {
        response = response.header("location", location);
    }
    Ok(response.body(Full::new(body.into())).expect("a response"))
}
