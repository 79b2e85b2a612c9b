//! TCP proxies in front of the nodes, which partition and delay their traffic.
//!
//! A partition holds bytes back until it ends, as TCP's retransmissions do. No byte is lost or reordered.
//!
//! A proxy must know which node has opened a connection. Either each node has its own proxy for each peer, or
//! the first bytes contain the node's signature. Any other connection comes from outside the cluster.

use super::wait::BACKOFF;
use std::cell::Cell;
use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::time::Duration;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::tcp::{ReadHalf, WriteHalf};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::{mpsc, watch};
use tokio::task::JoinSet;
use tokio::time::Instant;

/// Maximum size of one read in bytes.
const CHUNK_BYTES_MAX: usize = 16 << 10;
/// Maximum number of reads that wait in one direction. After that, the sender's socket fills.
const CHUNKS_MAX: usize = 256;
/// Number of bytes after which the search for a signature ends.
const GREETING_BYTES_MAX: usize = 4096;

/// State of the links between some nodes and everybody else. The default affects no link.
#[derive(Clone, Default)]
pub struct Condition {
    pub nodes: Vec<usize>,
    /// Delay in each direction. `None`: a partition.
    pub delay: Option<Duration>,
}

/// Source of the connections to a proxy.
#[derive(Clone)]
pub enum Source {
    Clients,
    Node(usize),
    /// The node whose signature comes first in the connection.
    Signed(Rc<[Vec<u8>]>),
}

/// All proxies. Dropping it closes them and their connections.
#[derive(Default)]
pub struct Network {
    condition: watch::Sender<Condition>,
    proxies: JoinSet<()>,
    affected_bytes: Rc<Cell<u64>>,
}

impl Network {
    pub fn set(&self, condition: Condition) {
        self.condition.send_replace(condition);
    }

    /// Returns the number of bytes that have arrived at a cut or delayed link so far.
    pub fn affected_bytes(&self) -> u64 {
        self.affected_bytes.get()
    }

    /// Forwards the connections of a listener to the `address` of the node `to`.
    pub fn forward(&mut self, listener: TcpListener, source: Source, to: usize, address: SocketAddr) {
        let condition = self.condition.subscribe();
        let affected_bytes = self.affected_bytes.clone();
        self.proxies.spawn_local(async move {
            let mut connections = JoinSet::new();
            loop {
                let Ok((stream, _)) = listener.accept().await else {
                    tokio::time::sleep(BACKOFF).await;
                    continue;
                };
                while connections.try_join_next().is_some() {}
                let from = Cell::new(if let Source::Node(node) = source { Some(node) } else { None });
                let link =
                    Link { from, to, condition: condition.clone(), affected_bytes: affected_bytes.clone() };
                connections.spawn_local(link.serve(stream, source.clone(), address));
            }
        });
    }
}

struct Link {
    from: Cell<Option<usize>>,
    to: usize,
    condition: watch::Receiver<Condition>,
    affected_bytes: Rc<Cell<u64>>,
}

impl Link {
    async fn serve(self, mut near: TcpStream, source: Source, address: SocketAddr) -> io::Result<()> {
        let mut far = TcpStream::connect(address).await?;
        near.set_nodelay(true)?;
        far.set_nodelay(true)?;
        let signatures = if let Source::Signed(signatures) = &source { &signatures[..] } else { &[] };
        let near = near.split();
        let far = far.split();
        tokio::try_join!(self.carry(near.0, far.1, signatures), self.carry(far.0, near.1, &[])).map(drop)
    }

    /// Carries one direction of a connection, including its end.
    async fn carry(
        &self,
        mut input: ReadHalf<'_>,
        mut output: WriteHalf<'_>,
        signatures: &[Vec<u8>],
    ) -> io::Result<()> {
        let (queue, mut queued) = mpsc::channel(CHUNKS_MAX);
        let receive = async move {
            let mut buffer = vec![0; CHUNK_BYTES_MAX];
            let mut greeting = Vec::new();
            loop {
                let length = input.read(&mut buffer).await.unwrap_or(0);
                if self.from.get().is_none() && greeting.len() < GREETING_BYTES_MAX {
                    greeting.extend(&buffer[..length]);
                    self.from.set(signer(&greeting, signatures));
                }
                if self.delay(&self.condition.borrow()) != Some(Duration::ZERO) {
                    self.affected_bytes.set(self.affected_bytes.get() + length as u64);
                }
                if queue.send((Instant::now(), buffer[..length].to_vec())).await.is_err() || length == 0 {
                    return Ok(());
                }
            }
        };
        let deliver = async {
            let mut condition = self.condition.clone();
            while let Some((received, bytes)) = queued.recv().await {
                let open = condition.wait_for(|condition| self.delay(condition).is_some()).await;
                let delay = open.ok().and_then(|condition| self.delay(&condition)).unwrap_or_default();
                if !delay.is_zero() {
                    tokio::time::sleep_until(received + delay).await;
                }
                output.write_all(&bytes).await?;
            }
            output.shutdown().await
        };
        tokio::try_join!(receive, deliver).map(drop)
    }

    /// Returns the delay of this link, or `None` if it is cut.
    fn delay(&self, Condition { nodes, delay }: &Condition) -> Option<Duration> {
        let crosses = self.from.get().is_some_and(|from| nodes.contains(&from)) != nodes.contains(&self.to);
        if crosses { *delay } else { Some(Duration::ZERO) }
    }
}

fn signer(greeting: &[u8], signatures: &[Vec<u8>]) -> Option<usize> {
    let place = |signature: &Vec<u8>| greeting.windows(signature.len()).position(|bytes| bytes == signature);
    let found = signatures.iter().enumerate().filter_map(|(node, signature)| Some((place(signature)?, node)));
    found.min().map(|(_, node)| node)
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::task::LocalSet;

    /// Sends a greeting to node 2 through a proxy. Returns both ends of the connection.
    async fn greet(network: &mut Network, greeting: &str) -> io::Result<(TcpStream, TcpStream)> {
        let proxy = TcpListener::bind("127.0.0.1:0").await?;
        let node = TcpListener::bind("127.0.0.1:0").await?;
        let mut near = TcpStream::connect(proxy.local_addr()?).await?;
        network.forward(proxy, Source::Signed(["zero".into(), "one".into()].into()), 2, node.local_addr()?);
        near.write_all(greeting.as_bytes()).await?;
        Ok((near, node.accept().await?.0))
    }

    #[tokio::test]
    async fn a_partition_holds_the_bytes_of_its_nodes_until_it_ends() -> io::Result<()> {
        let test = async {
            let mut network = Network::default();
            network.set(Condition { nodes: vec![1], delay: None });
            let (_near, mut cut) = greet(&mut network, "one knows zero").await?;
            let (_near, mut open) = greet(&mut network, "zero knows one").await?;
            assert_eq!(open.read_u8().await?, b'z');
            assert!(tokio::time::timeout(BACKOFF, cut.read_u8()).await.is_err());
            network.set(Condition::default());
            assert_eq!(cut.read_u8().await?, b'o');
            Ok(())
        };
        LocalSet::new().run_until(test).await
    }

    #[tokio::test]
    async fn a_delay_applies_to_both_directions() -> io::Result<()> {
        let test = async {
            let mut network = Network::default();
            let begun = Instant::now();
            network.set(Condition { nodes: vec![2], delay: Some(BACKOFF) });
            let (mut near, mut far) = greet(&mut network, "a").await?;
            let byte = far.read_u8().await?;
            far.write_u8(byte).await?;
            assert_eq!(near.read_u8().await?, b'a');
            assert!(begun.elapsed() >= 2 * BACKOFF);
            Ok(())
        };
        LocalSet::new().run_until(test).await
    }
}
