//! The addresses of the nodes, and the faults of the links between them.
//!
//! With [`namespaces`], each node has an IP address, and a partition drops packets. Otherwise all nodes share
//! the loopback address, and are given the addresses of [relays](relay) in place of their peers' own. Delays
//! always use relays, because many kernels lack `netem`.

mod namespaces;
mod relay;

use super::sandbox::Sandbox;
use namespaces::Namespaces;
use relay::{Relays, Source};
use std::io;
use std::net::{Ipv4Addr, SocketAddr};
use std::process::Command;
use std::time::Duration;
use synod_server::local_addresses;
use tokio::net::TcpListener;

/// Ports of every node in its own namespace: for clients, for peers, and the additional one.
const PORTS: [u16; 3] = [7001, 7002, 7003];

/// The way in which nodes learn their peers' addresses, which limits the faults without namespaces.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Peering {
    /// Each node accepts its own address for each peer, so a relay knows both ends of a connection.
    PerNode,
    /// All nodes know a peer by the same address. A relay can delay its connections, but not partition them.
    Shared,
    /// Nodes advertise the addresses on which they listen, and so bypass relays.
    Advertised,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Party {
    Node(usize),
    /// The clients of a single node, or any peer under [`Peering::Shared`].
    Unidentified,
}

/// One direction of the traffic between two parties.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Link {
    pub from: Party,
    pub to: Party,
}

/// A fault of some links. The default affects none.
#[derive(Clone, Default)]
pub struct Condition {
    pub links: Vec<Link>,
    /// `None` if the links are cut.
    pub delay: Option<Duration>,
}

/// Addresses on which a node listens.
#[derive(Clone, Copy)]
pub struct Addresses {
    pub client: SocketAddr,
    pub peer: SocketAddr,
    pub extra: SocketAddr,
}

pub struct Network {
    pub addresses: Vec<Addresses>,
    namespaces: Option<Namespaces>,
    relays: Relays,
    has_delays: bool,
}

impl Network {
    /// Creates the network of `count` nodes, with a namespace for each if there is a sandbox.
    ///
    /// # Errors
    /// No port is free, or a tool has failed.
    pub async fn new(count: usize, sandbox: Option<Sandbox>, has_delays: bool) -> io::Result<Network> {
        let mut network =
            Network { addresses: Vec::new(), namespaces: None, relays: Relays::default(), has_delays };
        if let Some(sandbox) = sandbox {
            network.namespaces = Some(Namespaces::create(sandbox, count).await?);
        }
        for node in 0..count {
            let own = match sandbox {
                Some(_) => PORTS.map(|port| SocketAddr::from((namespaces::address(node), port))).into(),
                None => local_addresses(PORTS.len())?,
            };
            network.addresses.push(Addresses { client: own[0], peer: own[1], extra: own[2] });
        }
        if has_delays {
            network.intercept().await?;
        }
        Ok(network)
    }

    /// Returns, for each node, the addresses at which it reaches all nodes.
    ///
    /// # Errors
    /// No port is free.
    pub async fn connect_peers(&mut self, peering: Peering) -> io::Result<Vec<Vec<SocketAddr>>> {
        let count = self.addresses.len();
        if self.namespaces.is_some() || peering == Peering::Advertised || count == 1 {
            return Ok(vec![self.addresses.iter().map(|node| node.peer).collect(); count]);
        }
        if peering == Peering::Shared {
            return Ok(vec![self.relay_to_all(Party::Unidentified).await?; count]);
        }

        let mut peers = Vec::new();
        for from in 0..count {
            peers.push(self.relay_to_all(Party::Node(from)).await?);
        }
        Ok(peers)
    }

    /// Returns the address at which clients reach a node's listener.
    ///
    /// # Errors
    /// No port is free.
    pub async fn connect_clients(&mut self, listener: SocketAddr) -> io::Result<SocketAddr> {
        // A single node has no peers, so the faults of the network are between it and its clients.
        if self.addresses.len() == 1 && (self.namespaces.is_none() || self.has_delays) {
            return self.relay(Party::Unidentified, 0, listener).await;
        }
        Ok(listener)
    }

    /// Makes a command run in a node's namespace, if it has one.
    ///
    /// # Errors
    /// `nsenter` is not installed.
    pub fn enter(&self, node: usize, command: Command) -> io::Result<Command> {
        match &self.namespaces {
            Some(namespaces) => namespaces.enter(node, &command),
            None => Ok(command),
        }
    }

    /// Begins a fault.
    ///
    /// # Errors
    /// `nft` has failed.
    pub async fn impair(&self, condition: Condition) -> io::Result<()> {
        match &self.namespaces {
            Some(namespaces) if condition.delay.is_none() => namespaces.cut(&condition.links).await?,
            _ => self.relays.set(condition),
        }
        Ok(())
    }

    /// Ends the fault. Returns true if it has blocked or delayed any traffic.
    ///
    /// # Errors
    /// `nft` has failed.
    pub async fn heal(&self) -> io::Result<bool> {
        let has_held = self.relays.heal();
        match &self.namespaces {
            Some(namespaces) => Ok(namespaces.heal().await? || has_held),
            None => Ok(has_held),
        }
    }

    /// Diverts the connections between namespaces to relays, without the nodes noticing.
    async fn intercept(&mut self) -> io::Result<()> {
        let Some(namespaces) = &self.namespaces else { return Ok(()) };
        for (node, own) in self.addresses.iter().enumerate() {
            for address in [own.client, own.peer, own.extra] {
                let listener = TcpListener::bind((Ipv4Addr::UNSPECIFIED, 0)).await?;
                namespaces.redirect(address, listener.local_addr()?.port()).await?;
                self.relays.forward(listener, Source::Namespace, node, address);
            }
        }
        Ok(())
    }

    async fn relay_to_all(&mut self, from: Party) -> io::Result<Vec<SocketAddr>> {
        let mut relays = Vec::new();
        for to in 0..self.addresses.len() {
            relays.push(self.relay(from, to, self.addresses[to].peer).await?);
        }
        Ok(relays)
    }

    async fn relay(&mut self, from: Party, to: usize, address: SocketAddr) -> io::Result<SocketAddr> {
        let relay = local_addresses(1)?[0];
        self.relays.forward(TcpListener::bind(relay).await?, Source::Fixed(from), to, address);
        Ok(relay)
    }
}
