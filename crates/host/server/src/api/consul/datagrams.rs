//! The UDP socket of DNS, for members and agents.
//!
//! Resolvers accept an answer only from the address that they have asked (RFC 2181, section 4.1). On a socket
//! for all addresses, the system would choose another one.

use hickory_proto::op::Message;
use quinn_udp::{RecvMeta, Transmit, UdpSocketState};
use std::io::{self, IoSliceMut};
use std::net::{IpAddr, SocketAddr};
use tokio::io::Interest;
use tokio::net::UdpSocket;

/// Size of the buffer for [`Datagrams::receive`], in bytes. The system may combine packets up to this size.
pub(crate) const BUFFER_BYTES: usize = 64 << 10;

/// A socket that belongs to no event loop yet.
pub(crate) struct Bound {
    socket: std::net::UdpSocket,
    state: UdpSocketState,
}

pub(crate) struct Datagrams {
    socket: UdpSocket,
    state: UdpSocketState,
}

/// The addresses of a query.
#[derive(Clone, Copy)]
pub(crate) struct Route {
    pub(crate) client: SocketAddr,
    asked: Option<IpAddr>,
}

impl Bound {
    pub(crate) fn new(address: SocketAddr) -> io::Result<Bound> {
        let socket = std::net::UdpSocket::bind(address)?;
        let state = UdpSocketState::new((&socket).into())?;
        // The library forbids fragments, but HAProxy needs large answers, because it does not retry over TCP.
        #[cfg(target_os = "linux")]
        {
            use rustix::net::sockopt::{Ipv4PathMtuDiscovery, set_ip_mtu_discover};
            set_ip_mtu_discover(&socket, Ipv4PathMtuDiscovery::WANT)?;
        }
        Ok(Bound { socket, state })
    }
}

impl Datagrams {
    pub(crate) fn new(Bound { socket, state }: Bound) -> Datagrams {
        let socket = UdpSocket::from_std(socket).expect("a new event loop has room for a socket");
        Datagrams { socket, state }
    }

    /// Waits for the next packets of one client.
    pub(crate) async fn receive<'a>(
        &self,
        buffer: &'a mut [u8],
    ) -> io::Result<(Route, impl Iterator<Item = &'a [u8]> + use<'a>)> {
        let mut received = [RecvMeta::default()];
        let read = || self.state.recv((&self.socket).into(), &mut [IoSliceMut::new(buffer)], &mut received);
        self.socket.async_io(Interest::READABLE, read).await?;
        let [RecvMeta { addr, len, stride, dst_ip, .. }] = received;
        Ok((Route { client: addr, asked: dst_ip }, buffer[..len].chunks(stride.max(1))))
    }

    /// Sends an answer. If the route has no room for it, tells the client to use TCP.
    pub(crate) async fn answer(&self, route: Route, answer: &[u8]) {
        if self.send(route, answer).await.is_err()
            && let Ok(truncated) = Message::from_vec(answer).map(|message| message.truncate())
            && let Ok(truncated) = truncated.to_vec()
        {
            // Ignore send errors: the client retries.
            let _ = self.send(route, &truncated).await;
        }
    }

    async fn send(&self, Route { client, asked }: Route, contents: &[u8]) -> io::Result<()> {
        let packet = Transmit { destination: client, ecn: None, contents, segment_size: None, src_ip: asked };
        self.socket.async_io(Interest::WRITABLE, || self.state.try_send((&self.socket).into(), &packet)).await
    }
}
