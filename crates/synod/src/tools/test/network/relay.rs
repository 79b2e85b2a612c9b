//! TCP relays, which delay traffic, and partition nodes that have no namespaces.
//!
//! A partition holds bytes back until it ends, as TCP's retransmissions do. No byte is lost or reordered.

use super::{Condition, Link, Party, namespaces};
use crate::tools::test::wait::{BACKOFF, retry_for};
use std::cell::Cell;
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpSocket, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum size of one read in bytes.
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// Maximum number of reads that wait in one direction. After that, the sender's socket fills.
const CHUNKS_MAX: usize = 256;
/// Time for which a relay retries a node's refused connection. The node cannot do so itself, because the
/// relay has accepted it, and ZooKeeper would fail each election whose leader opens its port a moment late.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(1);

/// Source of the connections to a relay.
#[derive(Clone, Copy)]
pub enum Source {
    Fixed(Party),
    /// The node that has the connection's source address.
    Namespace,
}

/// All relays. Dropping it closes them and their connections.
#[derive(Default)]
pub struct Relays {
    state: Rc<State>,
    listeners: JoinSet<()>,
}

#[derive(Default)]
struct State {
    condition: watch::Sender<Condition>,
    has_held_bytes: Cell<bool>,
}

impl Relays {
    pub fn set(&self, condition: Condition) {
        self.state.condition.send_replace(condition);
    }

    /// Ends a fault. Returns true if any byte has arrived at one of its links.
    pub fn heal(&self) -> bool {
        self.set(Condition::default());
        self.state.has_held_bytes.take()
    }

    /// Forwards the connections of a listener to the `address` of the node `to`.
    pub fn forward(&mut self, listener: TcpListener, source: Source, to: usize, address: SocketAddr) {
        let state = self.state.clone();
        self.listeners.spawn_local(async move {
            let mut connections = JoinSet::new();
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(BACKOFF).await;
                    continue;
                };
                while connections.try_join_next().is_some() {}
                connections.spawn_local(state.clone().serve(stream, source, Party::Node(to), address));
            }
        });
    }
}

impl State {
    async fn serve(
        self: Rc<Self>,
        mut near: TcpStream,
        source: Source,
        to: Party,
        address: SocketAddr,
    ) -> io::Result<()> {
        let (from, host) = match source {
            Source::Fixed(party) => (party, Ipv4Addr::UNSPECIFIED),
            Source::Namespace => {
                let node = namespaces::node_at(near.peer_addr()?.ip()).ok_or(io::ErrorKind::NotFound)?;
                (Party::Node(node), namespaces::gateway(node))
            }
        };
        let connect = async || {
            let socket = TcpSocket::new_v4()?;
            socket.bind((host, 0).into())?;
            socket.connect(address).await
        };
        let timeout = if from == Party::Unidentified { Duration::ZERO } else { CONNECT_TIMEOUT };
        let mut far = retry_for(timeout, connect).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;

        let (near_input, near_output) = near.split();
        let (far_input, far_output) = far.split();
        let requests = self.carry(Link { from, to }, near_input, far_output);
        let responses = self.carry(Link { from: to, to: from }, far_input, near_output);
        tokio::try_join!(requests, responses).map(drop)
    }

    /// Carries one direction of a connection, including its end.
    async fn carry(&self, link: Link, mut input: ReadHalf<'_>, mut output: WriteHalf<'_>) -> io::Result<()> {
        let (queue, mut queued) = mpsc::channel(CHUNKS_MAX);
        let receive = async move {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            loop {
                let length = input.read(&mut buffer).await.unwrap_or(0);
                if length > 0 && self.condition.borrow().links.contains(&link) {
                    self.has_held_bytes.set(true);
                }
                if queue.send((Instant::now(), buffer[..length].to_vec())).await.is_err() || length == 0 {
                    return Ok(());
                }
            }
        };
        let deliver = async {
            let mut condition = self.condition.subscribe();
            while let Some((received, bytes)) = queued.recv().await {
                let open = condition.wait_for(|condition| delay(condition, link).is_some()).await;
                let delay = open.ok().and_then(|condition| delay(&condition, link)).unwrap_or_default();
                if !delay.is_zero() {
                    tokio::time::sleep_until(received + delay).await;
                }
                output.write_all(&bytes).await?;
            }
            output.shutdown().await
        };
        tokio::try_join!(receive, deliver).map(drop)
    }
}

/// Returns the delay of a link, or `None` if it is cut.
fn delay(condition: &Condition, link: Link) -> Option<Duration> {
    if condition.links.contains(&link) { condition.delay } else { Some(Duration::ZERO) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::LocalSet;

    const FORWARD: Link = Link { from: Party::Node(0), to: Party::Node(1) };
    const BACK: Link = Link { from: FORWARD.to, to: FORWARD.from };

    /// Sends a byte from node 0 to node 1 through a relay. Returns both ends of the connection.
    async fn greet(relays: &mut Relays) -> io::Result<(TcpStream, TcpStream)> {
        let relay = TcpListener::bind("127.0.0.1:0").await?;
        let node = TcpListener::bind("127.0.0.1:0").await?;
        let mut near = TcpStream::connect(relay.local_addr()?).await?;
        relays.forward(relay, Source::Fixed(FORWARD.from), 1, node.local_addr()?);
        near.write_u8(b'a').await?;
        Ok((near, node.accept().await?.0))
    }

    #[tokio::test]
    async fn a_partition_holds_the_bytes_of_its_links_until_it_ends() -> io::Result<()> {
        let test = async {
            let mut relays = Relays::default();
            relays.set(Condition { links: vec![FORWARD], delay: None });
            let (mut near, mut far) = greet(&mut relays).await?;
            far.write_u8(b'b').await?;
            assert_eq!(near.read_u8().await?, b'b');
            assert!(tokio::time::timeout(BACKOFF, far.read_u8()).await.is_err());
            assert!(relays.heal());
            assert_eq!(far.read_u8().await?, b'a');
            assert!(!relays.heal());
            Ok(())
        };
        LocalSet::new().run_until(test).await
    }

    #[tokio::test]
    async fn a_delay_applies_to_both_directions() -> io::Result<()> {
        let test = async {
            let mut relays = Relays::default();
            let begun = Instant::now();
            relays.set(Condition { links: vec![FORWARD, BACK], delay: Some(BACKOFF) });
            let (mut near, mut far) = greet(&mut relays).await?;
            let byte = far.read_u8().await?;
            far.write_u8(byte).await?;
            assert_eq!(near.read_u8().await?, b'a');
            assert!(begun.elapsed() >= 2 * BACKOFF);
            Ok(())
        };
        LocalSet::new().run_until(test).await
    }
}
