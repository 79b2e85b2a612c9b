//! Proxy between an adapter and its database. It breaks the connection on request.

#![allow(dead_code, unreachable_pub, reason = "each test file uses its part")]

use std::sync::{Arc, Mutex};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::oneshot;

/// Point at which the connection breaks, relative to the chosen statement.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Cut {
    /// Before the database receives the statement.
    Before,
    /// After the database has answered, before the adapter receives the answer.
    AfterAnswer,
}

struct Break {
    cut: Cut,
    at: &'static str,
    /// Notified when the statement arrives. The connection then stays open until the test decides.
    witness: Option<(std::sync::mpsc::Sender<()>, oneshot::Receiver<()>)>,
}

impl Break {
    /// Waits for the test's decision. Returns true if the database must receive the statement.
    async fn stand_still(self) -> bool {
        let Some((stands, word)) = self.witness else { return false };
        stands.send(()).is_ok() && word.await.is_ok()
    }
}

/// A connection that is held open at its breaking point. It breaks when this is dropped.
pub struct Still {
    pub stands: std::sync::mpsc::Receiver<()>,
    word: oneshot::Sender<()>,
}

impl Still {
    /// Forwards the statement to the database. Its answer is lost.
    pub fn let_through(self) {
        let _ = self.word.send(());
    }
}

type Order = Arc<Mutex<Option<Break>>>;

pub struct Proxy {
    port: u16,
    order: Order,
    task: tokio::task::JoinHandle<()>,
}

impl Drop for Proxy {
    fn drop(&mut self) {
        self.task.abort();
    }
}

impl Proxy {
    /// Starts a proxy to this port.
    pub fn start(to: u16) -> Proxy {
        let listener = std::net::TcpListener::bind("127.0.0.1:0").expect("a free port");
        listener.set_nonblocking(true).expect("a socket");
        let port = listener.local_addr().expect("an address").port();
        let listener = TcpListener::from_std(listener).expect("a socket");
        let order = Order::default();
        let orders = Arc::clone(&order);
        let task = tokio::spawn(async move {
            while let Ok((adapter, _)) = listener.accept().await {
                let orders = Arc::clone(&orders);
                tokio::spawn(async move {
                    if let Ok(database) = TcpStream::connect(("127.0.0.1", to)).await {
                        carry(adapter, database, &orders).await;
                    }
                });
            }
        });
        Proxy { port, order, task }
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    /// Breaks the connection once, at the next statement that contains `at`.
    pub fn cut(&self, cut: Cut, at: &'static str) {
        *self.order.lock().expect("no panic") = Some(Break { cut, at, witness: None });
    }

    /// Like [`Proxy::cut`], but the connection breaks only when the returned value is dropped.
    pub fn stop(&self, cut: Cut, at: &'static str) -> Still {
        let (tell, stands) = std::sync::mpsc::channel();
        let (word, words) = oneshot::channel();
        *self.order.lock().expect("no panic") = Some(Break { cut, at, witness: Some((tell, words)) });
        Still { stands, word }
    }
}

async fn carry(mut adapter: TcpStream, mut database: TcpStream, order: &Order) {
    let mut up = vec![0; 64 << 10];
    let mut down = vec![0; 64 << 10];
    loop {
        tokio::select! {
            read = adapter.read(&mut up) => {
                let Some(bytes) = read.ok().filter(|read| *read > 0).map(|read| &up[..read]) else { return };
                // The statement comes after the type and the length of its message.
                let due = |due: &mut Break| bytes.windows(due.at.len()).any(|part| part == due.at.as_bytes());
                let due = order.lock().expect("no panic").take_if(due);
                let cut = due.as_ref().map(|due| due.cut);
                if cut != Some(Cut::Before) && database.write_all(bytes).await.is_err() {
                    return;
                }
                if cut == Some(Cut::AfterAnswer) {
                    // The statement is complete once the database has answered.
                    let _ = database.read(&mut down).await;
                }
                if let Some(due) = due {
                    let is_heard = due.stand_still().await;
                    if is_heard && cut == Some(Cut::Before) && database.write_all(bytes).await.is_ok() {
                        let _ = database.read(&mut down).await;
                    }
                    return;
                }
            }
            read = database.read(&mut down) => {
                let Some(read) = read.ok().filter(|read| *read > 0) else { return };
                if adapter.write_all(&down[..read]).await.is_err() {
                    return;
                }
            }
        }
    }
}
