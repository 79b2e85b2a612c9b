//! Connections between members.
//!
//! Each pair of members has one lasting connection. The member with the larger id dials it. In addition, a
//! starting member briefly contacts all others.
//!
//! One connection is better than two: acknowledgements share packets with data, and there are half as many
//! wake-ups. Both directions also end together, so both sides agree on when the link is down. The dialling
//! side is fixed, because simultaneous dialling would need a tie-break.

use super::{Event, Runtime, Service, introduction};
use crate::os::clock;
use crate::task::{spawn_connection, spawn_local};
use crate::transport::{
    Connection, FrameBuffer, FrameError, Kind, PartialFrame, PendingHandshakes, ReadHalf, Refused, accept,
    connect, tune, within,
};
use bytes::Bytes;
use futures_util::future::join_all;
use std::cell::Cell;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::weak::host::WeakPacket;
use synod_protocols::{NodeId, Wire};
use synod_replica::clock::ClockReading;
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::Notify;
use tokio::time::{sleep, timeout};

/// Minimum pause before dialling again. The pause doubles with each attempt.
const DIAL_PAUSE_MIN: Duration = Duration::from_millis(10);
/// Maximum pause before dialling again.
const DIAL_PAUSE_MAX: Duration = Duration::from_millis(500);
/// Pause after a refused connection, which an operator has to fix.
const REFUSED_PAUSE: Duration = Duration::from_secs(2);
/// Pause after a connection could not be accepted.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// Interval between two measurements of the round trip to each peer.
const PING_INTERVAL: Duration = Duration::from_secs(2);
/// Interval between two looks at the TLS files for peers.
const TLS_FILES_POLL: Duration = Duration::from_secs(1);

impl<S: Service> Runtime<S> {
    /// Measures the round trips to the peers and reads their clocks, for as long as the member runs.
    pub(super) async fn measure_round_trips(self: Rc<Self>) {
        while !self.is_stopping() {
            sleep(PING_INTERVAL).await;
            self.compare_clocks(&self.core.borrow());
            for (_, link) in &mut self.core.borrow_mut().links {
                link.ping(clock::now());
            }
            self.wake();
        }
    }

    /// Looks for changed TLS files, forever. Otherwise only a new connection would notice a revocation.
    pub(super) async fn follow_tls_files(self: Rc<Self>) {
        while self.settings.peer_tls().accepting().is_some() {
            sleep(TLS_FILES_POLL).await;
        }
    }

    /// Starts reading from a new connection.
    pub(crate) fn start_reading(self: &Rc<Self>, peer: NodeId, connection: &mut Connection) {
        let Some((read, buffer)) = connection.reader() else { return };
        let number = connection.number;
        let arriving = connection.arriving();
        let presented = connection.presented.clone();
        let member = Rc::clone(self);
        let task = spawn_local(async move {
            let why = tokio::select! {
                biased;
                why = member.settings.peer_tls().revoked(&presented) => {
                    Some(format!("its certificate is no longer accepted: {}", crate::tls::explain(&why)))
                }
                why = member.read_frames(peer, number, &arriving, read, buffer) => why,
            };
            member.tell(Event::LinkDown { peer, connection: number, why });
        });
        connection.keep(task.abort_handle());
    }

    async fn read_frames(
        self: &Rc<Self>,
        peer: NodeId,
        connection: u64,
        arriving: &Cell<Option<PartialFrame>>,
        mut read: ReadHalf,
        mut buffer: FrameBuffer,
    ) -> Option<String> {
        loop {
            loop {
                let (kind, body) = match buffer.next_frame() {
                    Ok(Some(frame)) => frame,
                    Ok(None) => break,
                    Err(error) => return Some(error.to_string()),
                };
                arriving.set(None);
                let shown = match kind {
                    Kind::Message => false,
                    Kind::MessageSummary => true,
                    Kind::Weak | Kind::WeakShown => {
                        let shown = kind == Kind::WeakShown;
                        let bytes = body.len();
                        match WeakPacket(body).decode() {
                            Ok((space, message)) => {
                                self.tell(Event::WeakPeer { peer, connection, shown, bytes, space, message });
                            }
                            Err(error) => return Some(FrameError::Body(error).to_string()),
                        }
                        continue;
                    }
                    Kind::Ping | Kind::Pong => {
                        self.on_probe(peer, kind, body);
                        continue;
                    }
                    Kind::Request | Kind::Response => {
                        self.on_peer_call(peer, connection, kind, body);
                        continue;
                    }
                    Kind::TunnelOpen | Kind::TunnelData => {
                        self.on_tunnel_frame(peer, kind, body);
                        continue;
                    }
                    Kind::Hello | Kind::Refusal | Kind::Verdict | Kind::Application | Kind::Answer => {
                        return Some("it sent a second handshake".to_owned());
                    }
                };
                self.tell(Event::Peer { peer, connection, shown, message: body });
            }
            arriving.set(buffer.has_part().then(|| PartialFrame::part(arriving.get(), clock::now())));
            match read.read_buf(buffer.space()).await {
                Ok(0) | Err(_) => return None,
                Ok(_) => {}
            }
        }
    }

    /// Handles a ping or its response.
    fn on_probe(&self, peer: NodeId, kind: Kind, body: Bytes) {
        let mut core = self.core.borrow_mut();
        let Some(link) = core.links.get_mut(&peer) else { return };
        if kind == Kind::Ping {
            let reading = self.wall_clock().sample().reading;
            link.send(clock::now(), Kind::Pong, |out| reading.encode(out));
        } else {
            link.on_pong(clock::now(), ClockReading::from_bytes(body).ok());
            self.compare_clocks(&core);
        }
        self.wake();
    }

    pub(crate) fn wake_when_writable(self: Rc<Self>, peer: NodeId, connection: &mut Connection) {
        let number = connection.number;
        let write = connection.writer();
        let task = spawn_local(async move {
            let _ = write.writable().await;
            self.tell(Event::Writable { peer, connection: number });
        });
        connection.keep(task.abort_handle());
    }

    /// Keeps a connection to a peer with a smaller id, as long as it is a member.
    pub(crate) async fn dial_for_ever(self: Rc<Self>, peer: NodeId) {
        self.wait_to_take_part().await;
        let mut pause = DIAL_PAUSE_MIN;
        let mut tries = 0;
        let limit = self.settings.handshake_timeout();
        let mut down_since = clock::now();
        while self.knows(peer) {
            let addresses = self.core.borrow().members.peer_addresses(peer, &self.settings);
            if !self.is_blocked(peer)
                && !addresses.is_empty()
                && let address = &addresses[tries % addresses.len()]
            {
                tries += 1;
                match within(limit, self.dial(peer, address)).await {
                    Ok(mut connection) => {
                        let closed = connection.closed();
                        self.tell(Event::LinkUp { peer, connection });
                        let _ = closed.await;
                        pause = DIAL_PAUSE_MIN;
                        tries -= 1;
                        down_since = clock::now();
                    }
                    // A peer that is just starting needs no warning.
                    Err(Refused::Closed | Refused::Network(_)) if clock::now().since(down_since) < limit => {}
                    Err(why) => {
                        let name = self.core.borrow().members.name(peer);
                        self.log_once(peer, format!("cannot connect to {name} at {address}: {why}"));
                        if let Refused::Reason(_) = why {
                            pause = REFUSED_PAUSE;
                        }
                    }
                }
            }
            sleep(pause).await;
            pause = (pause * 2).min(DIAL_PAUSE_MAX);
        }
    }

    /// Contacts every reachable member before this one takes part: any of them may have proof that the data
    /// directory lost data. Waits at most one election timeout, so that a restart succeeds while another
    /// member is down.
    pub(crate) async fn introduce_to_all(&self) {
        self.introduce_to(|_| true).await;
    }

    /// Contacts members with larger ids that are not connected. Members with smaller ids are dialled by
    /// [`Runtime::dial_for_ever`].
    pub(crate) async fn call_unconnected(&self) {
        self.introduce_to(|peer| peer > self.id).await;
    }

    async fn introduce_to(&self, is_meant: impl Fn(NodeId) -> bool) {
        let addresses: Vec<(NodeId, Vec<String>)> = {
            let core = self.core.borrow();
            let address = |peer: NodeId| (peer, core.members.peer_addresses(peer, &self.settings));
            let is_met = |peer: &NodeId| core.links.get(peer).is_some_and(|link| link.connection.is_some());
            let peers = self.peers(&core).into_iter().filter(|peer| is_meant(*peer) && !is_met(peer));
            peers.map(address).collect()
        };
        let introduced = addresses.iter().map(|(peer, addresses)| async move {
            for address in addresses {
                // Errors are ignored here. The lasting connection reports them.
                if self.dial(*peer, address).await.is_ok() {
                    return;
                }
            }
        });
        let _ = timeout(self.settings.election_timeout, join_all(introduced)).await;
    }

    async fn dial(&self, peer: NodeId, address: &str) -> Result<Connection, Refused> {
        let stream = TcpStream::connect(address).await?;
        tune(&stream, self.settings.peer_timeout())?;
        let stream = connect(self.settings.peer_tls(), stream, address).await?;
        introduction::dial(self, stream, peer).await.map(Connection::new)
    }

    /// Accepts connections from peers, forever.
    pub(crate) async fn accept_peers(self: Rc<Self>, listener: TcpListener) {
        let mut handshakes = PendingHandshakes::default();
        loop {
            match listener.accept().await {
                Ok((stream, address)) => {
                    spawn_connection(Rc::clone(&self).accept_peer(stream, address.ip(), handshakes.add()));
                }
                Err(error) => {
                    self.log_once(NodeId(0), format!("cannot accept connections from peers: {error}"));
                    sleep(ACCEPT_PAUSE).await;
                }
            }
        }
    }

    /// Performs the handshake on an incoming connection, until a newer one needs its place in `pending`.
    async fn accept_peer(self: Rc<Self>, stream: TcpStream, from: IpAddr, pending: Rc<Notify>) {
        let handshake = async {
            tune(&stream, self.settings.peer_timeout())?;
            let stream = accept(self.settings.peer_tls(), stream).await?;
            introduction::accept_peers(&self, stream, from).await
        };
        let result = tokio::select! {
            result = within(self.settings.handshake_timeout(), handshake) => result,
            () = pending.notified() => Err(Refused::Reason("too many handshakes are in progress".to_owned())),
        };
        drop(pending);

        match result {
            Ok(Some(met)) if met.theirs.from > self.id => {
                self.wait_to_take_part().await;
                self.tell(Event::LinkUp { peer: met.theirs.from, connection: Connection::new(met) });
            }
            // A peer with a smaller id only makes contact, like a blank data directory or a TCP probe.
            Ok(_) | Err(Refused::Closed) => {}
            Err(Refused::Reason(why)) => {
                self.log_once(NodeId(0), format!("refused a connection from {from}: {why}"));
            }
            Err(why) => self.log_once(NodeId(0), format!("a connection from {from} has failed: {why}")),
        }
    }
}
