//! Connections to a name that may have several addresses, such as one for each member.

use std::hash::{BuildHasher, RandomState};
use std::io;
use std::net::SocketAddr;
use std::sync::LazyLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;
use tokio::net::{TcpStream, lookup_host};
use tokio::task::JoinSet;
use tokio::time::timeout;

/// Time after which the next address is tried beside the earlier ones (RFC 8305, section 5).
const ATTEMPT_DELAY: Duration = Duration::from_millis(250);

/// Numbers of connections so far. Names with the same hash share one.
static TURNS: [AtomicUsize; 251] = [const { AtomicUsize::new(0) }; 251];
static HASHER: LazyLock<RandomState> = LazyLock::new(RandomState::new);

/// Connects to a host and a port. It has no timeout.
///
/// Each connection to a name begins with its next address, so a client that retries reaches all servers,
/// even if some accept connections without serving them.
///
/// # Errors
/// The name cannot be resolved, or all of its addresses have failed.
pub async fn connect(address: &str) -> io::Result<TcpStream> {
    let mut addresses = Vec::from_iter(lookup_host(address).await?);
    take_turn(address, &mut addresses);
    connect_any(&addresses).await
}

/// Returns the first connection that any of these addresses accepts. One that drops packets causes only a
/// short delay.
///
/// # Errors
/// All have failed. The error is that of the first one that has.
pub async fn connect_any(addresses: &[SocketAddr]) -> io::Result<TcpStream> {
    if let [only] = addresses {
        return TcpStream::connect(only).await;
    }
    let mut untried = addresses.iter().copied();
    let mut attempts = JoinSet::new();
    let mut failure = None;
    loop {
        if let Some(address) = untried.next() {
            attempts.spawn(TcpStream::connect(address));
        }
        match timeout(ATTEMPT_DELAY, attempts.join_next()).await {
            Ok(Some(result)) => match result? {
                Ok(socket) => return Ok(socket),
                Err(error) => failure = failure.or(Some(error)),
            },
            Ok(None) => return Err(failure.unwrap_or_else(|| io::Error::other("the name has no address"))),
            Err(_) => {}
        }
    }
}

/// Returns the number of connections after which [`connect`] has tried all servers of a host and a port.
pub async fn servers_of(address: &str) -> usize {
    let mut addresses = Vec::from_iter(lookup_host(address).await.into_iter().flatten());
    sort(&mut addresses)
}

/// Rotates the preferred addresses. Processes begin at different ones, so that they share the load.
fn take_turn(name: &str, addresses: &mut Vec<SocketAddr>) {
    let servers = sort(addresses);
    if servers > 1 {
        let hash = HASHER.hash_one(name) as usize >> 1;
        let turn = TURNS[hash % TURNS.len()].fetch_add(1, Ordering::Relaxed);
        addresses[..servers].rotate_left(hash.wrapping_add(turn) % servers);
    }
}

/// Sorts addresses, because DNS shuffles them. Those of the IP version that the system prefers come first.
/// Returns their number: the others usually belong to the same servers.
fn sort(addresses: &mut Vec<SocketAddr>) -> usize {
    let prefers_v4 = addresses.first().is_some_and(SocketAddr::is_ipv4);
    addresses.sort_by_key(|address| (address.is_ipv4() != prefers_v4, *address));
    addresses.dedup();
    addresses.partition_point(|address| address.is_ipv4() == prefers_v4)
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;
    use tokio::net::{TcpListener, TcpSocket};

    #[test]
    fn consecutive_connections_begin_at_all_addresses_in_whatever_order_dns_has_them() {
        let mut resolved = ["10.0.0.1:1", "10.0.0.2:1", "10.0.0.3:1"].map(|it| it.parse().expect("valid"));
        let mut first = BTreeSet::new();
        for _ in 0..3 {
            let mut addresses = resolved.to_vec();
            take_turn("members:1", &mut addresses);
            first.insert(addresses[0]);
            resolved.rotate_right(1);
        }
        assert_eq!(first.len(), 3);
    }

    #[tokio::test]
    async fn an_address_that_drops_packets_or_refuses_does_not_hide_the_next() {
        let socket = TcpSocket::new_v4().expect("a socket");
        socket.bind(([127, 0, 0, 1], 0).into()).expect("a port");
        let full = socket.listen(1).expect("it listens");
        let silent = full.local_addr().expect("an address");
        // A listener with a full backlog drops packets.
        let mut backlog = Vec::new();
        while let Ok(Ok(connection)) = timeout(ATTEMPT_DELAY, TcpStream::connect(silent)).await {
            backlog.push(connection);
        }
        let open = TcpListener::bind("127.0.0.1:0").await.expect("a port");
        let good = open.local_addr().expect("an address");

        let addresses = [silent, ([127, 0, 0, 1], 1).into(), good];
        let connected = timeout(Duration::from_secs(60), connect_any(&addresses)).await;
        assert_eq!(connected.expect("in time").and_then(|it| it.peer_addr()).ok(), Some(good));
    }
}
