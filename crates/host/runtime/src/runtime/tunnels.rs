//! Tunnels: byte streams between the front ends of two members, inside the connection between them.
//!
//! A tunnel ends with its connection, so it never has a gap. Its frames are bulk frames, which heartbeats
//! overtake. It has no flow control, so the protocol inside must bound the bytes that are on their way.

use super::{Runtime, Service, add};
use crate::os::clock;
use crate::task::spawn_local;
use crate::transport::Kind;
use bytes::{Buf, Bytes};
use std::cell::{Cell, RefCell};
use std::rc::Rc;
use synod_protocols::NodeId;
use tokio::io::{AsyncReadExt, AsyncWriteExt, DuplexStream, duplex, split};
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Maximum size of a frame's content, and of each buffer between a tunnel and its user, in bytes. A writer
/// waits while its buffer is full.
const PIECE_BYTES_MAX: usize = 64 << 10;

#[derive(Default)]
pub(super) struct Tunnels {
    opened: Cell<u64>,
    /// Each peer needs one tunnel at a time, which bounds this queue.
    front_end: RefCell<Option<UnboundedSender<DuplexStream>>>,
}

impl<S: Service> Runtime<S> {
    /// Opens a tunnel to another member. Returns `None` if that is not connected.
    pub fn open_tunnel(self: &Rc<Self>, peer: NodeId) -> Option<DuplexStream> {
        add(&self.tunnels.opened, 1);
        // The two sides use different numbers.
        let number = 2 * self.tunnels.opened.get() + u64::from(self.id < peer);
        let stream = self.begin_tunnel(peer, number)?;
        self.send_in_tunnel(peer, Kind::TunnelOpen, number, &[]);
        Some(stream)
    }

    /// Returns the tunnels that other members open from now on. Without a receiver, they are closed.
    pub fn accept_tunnels(&self) -> UnboundedReceiver<DuplexStream> {
        let (sender, receiver) = unbounded_channel();
        self.tunnels.front_end.replace(Some(sender));
        receiver
    }

    pub(super) fn on_tunnel_frame(self: &Rc<Self>, peer: NodeId, kind: Kind, mut body: Bytes) {
        let Ok(number) = body.try_get_u64_le() else { return };
        // The end of this fault closes the connection.
        if self.links().get(&peer).is_none_or(|link| link.fault().block_in) {
            return;
        }

        // Ignore send errors: the tunnel has ended, and tells the peer.
        if kind == Kind::TunnelOpen {
            if let Some(stream) = self.begin_tunnel(peer, number)
                && let Some(front_end) = &*self.tunnels.front_end.borrow()
            {
                let _ = front_end.send(stream);
            }
        } else if let Some(link) = self.links().get(&peer)
            && let Some(tunnel) = link.connection.as_ref().and_then(|it| it.tunnels.get(&number))
        {
            let _ = tunnel.send(body);
        }
    }

    fn begin_tunnel(self: &Rc<Self>, peer: NodeId, number: u64) -> Option<DuplexStream> {
        let mut core = self.core.borrow_mut();
        let link = core.links.get_mut(&peer).filter(|link| !link.fault().block_out)?;
        let connection = link.connection.as_mut()?;
        let (sender, arrivals) = unbounded_channel();
        connection.tunnels.retain(|_, tunnel| !tunnel.is_closed());
        connection.tunnels.insert(number, sender);

        let (inner, outer) = duplex(PIECE_BYTES_MAX);
        connection.keep(spawn_local(Rc::clone(self).carry(peer, number, inner, arrivals)).abort_handle());
        Some(outer)
    }

    /// Copies bytes in both directions, until one side closes the tunnel.
    async fn carry(
        self: Rc<Self>,
        peer: NodeId,
        number: u64,
        stream: DuplexStream,
        mut arrivals: UnboundedReceiver<Bytes>,
    ) {
        let (mut reader, mut writer) = split(stream);
        let outgoing = async {
            let mut piece = vec![0; PIECE_BYTES_MAX];
            while let Ok(length @ 1..) = reader.read(&mut piece).await {
                self.send_in_tunnel(peer, Kind::TunnelData, number, &piece[..length]);
            }
        };
        let incoming = async {
            while let Some(piece) = arrivals.recv().await {
                if piece.is_empty() || writer.write_all(&piece).await.is_err() {
                    break;
                }
            }
        };
        tokio::select! {
            () = outgoing => {}
            () = incoming => {}
        }
        self.send_in_tunnel(peer, Kind::TunnelData, number, &[]);
    }

    fn send_in_tunnel(&self, peer: NodeId, kind: Kind, number: u64, piece: &[u8]) {
        if let Some(link) = self.core.borrow_mut().links.get_mut(&peer) {
            link.send_as(clock::now(), kind, true, |out| {
                out.extend_from_slice(&number.to_le_bytes());
                out.extend_from_slice(piece);
            });
        }
        self.wake();
    }
}
