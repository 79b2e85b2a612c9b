//! A network namespace for each node. The sandbox's own namespace has the clients, and is the router.
//!
//! Node `nK` has the address 10.77.K.2, on a veth pair whose other end is 10.77.K.1. So every packet between
//! nodes passes the router's nftables rules, and one transaction begins or ends a whole partition.

use super::{Link, Party};
use crate::tools::test::programs::{IP, NFT, NSENTER, UNSHARE, output, wrap};
use crate::tools::test::sandbox::Sandbox;
use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::process::Command;
use std::{fs, io};
use synod_launcher::{Pipes, Process};
use tokio::io::AsyncReadExt;

/// Packets are dropped before their addresses are translated, so partitions also cut relayed connections.
const RULES: &str = "table ip synod {
    counter dropped {}
    chain cuts {}
    chain from_nodes { type filter hook prerouting priority -300; jump cuts; }
    chain from_clients { type filter hook output priority -300; jump cuts; }
    chain to_relays { type nat hook prerouting priority -100; }
    chain from_relays { type nat hook postrouting priority 100; }
}";

pub fn address(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, node as u8 + 1, 2)
}

/// Returns the router's address on a node's link. To other nodes, connections from there appear to come from
/// that node, which hides the relays.
pub fn gateway(node: usize) -> Ipv4Addr {
    Ipv4Addr::new(10, 77, node as u8 + 1, 1)
}

pub fn node_at(address: IpAddr) -> Option<usize> {
    let IpAddr::V4(address) = address else { return None };
    usize::from(address.octets()[2]).checked_sub(1)
}

pub struct Namespaces {
    holders: Vec<Holder>,
}

/// An idle process that keeps a namespace alive while its node is down.
struct Holder {
    process: Process,
    _pipes: Pipes,
}

/// All methods fail if their tool does.
impl Namespaces {
    pub(super) async fn create(_: Sandbox, count: usize) -> io::Result<Namespaces> {
        fs::write("/proc/sys/net/ipv4/ip_forward", "1")?;
        nft(RULES).await?;
        let mut namespaces = Namespaces { holders: Vec::new() };
        for node in 0..count {
            namespaces.add(node).await?;
        }
        Ok(namespaces)
    }

    pub(super) fn enter(&self, node: usize, command: &Command) -> io::Result<Command> {
        let holder = self.holders[node].process.id().to_string();
        Ok(wrap(NSENTER.command(&["--net", "--target", &holder, "--"])?, command))
    }

    /// Sends other nodes' connections to `address` to a port of the router instead.
    pub(super) async fn redirect(&self, address: SocketAddr, relay: u16) -> io::Result<()> {
        let host = address.ip();
        let port = address.port();
        nft(&format!("add rule ip synod to_relays ip daddr {host} tcp dport {port} redirect to :{relay}"))
            .await?;
        Ok(())
    }

    pub(super) async fn cut(&self, links: &[Link]) -> io::Result<()> {
        let host = |party| match party {
            Party::Node(node) => address(node),
            Party::Unidentified => gateway(0),
        };
        let rule = |link: &Link| {
            let from = host(link.from);
            let to = host(link.to);
            format!("add rule ip synod cuts ip saddr {from} ip daddr {to} counter name dropped drop")
        };
        nft(&links.iter().map(rule).collect::<Vec<_>>().join("\n")).await.map(drop)
    }

    /// Ends a partition. Returns true if it has dropped a packet.
    pub(super) async fn heal(&self) -> io::Result<bool> {
        nft("flush chain ip synod cuts").await?;
        let counter = nft("reset counter ip synod dropped").await?;
        let packets = counter.split_whitespace().skip_while(|word| *word != "packets").nth(1);
        Ok(packets.is_some_and(|packets| packets != "0"))
    }

    async fn add(&mut self, node: usize) -> io::Result<()> {
        let (process, mut pipes) =
            Process::start_piped(&mut UNSHARE.command(&["--net", "sh", "-c", "echo; read _"])?)?;
        // The namespace exists once the shell runs.
        pipes.output.read_u8().await?;
        let holder = process.id();
        self.holders.push(Holder { process, _pipes: pipes });

        let address = address(node);
        let gateway = gateway(node);
        let ip = |line: &str| IP.command(&line.split(' ').collect::<Vec<_>>());
        output(ip(&format!("link add veth{node} up type veth peer name eth0 netns {holder}"))?).await?;
        output(ip(&format!("address add {gateway}/24 dev veth{node}"))?).await?;
        for line in [
            "link set lo up",
            "link set eth0 up",
            &format!("address add {address}/24 dev eth0"),
            &format!("route add 10.77.0.0/16 via {gateway}"),
        ] {
            output(self.enter(node, &ip(line)?)?).await?;
        }
        let is_relayed = format!("ip saddr {gateway} ip daddr != {address}");
        nft(&format!("add rule ip synod from_relays {is_relayed} snat to {address}")).await.map(drop)
    }
}

async fn nft(script: &str) -> io::Result<String> {
    output(NFT.command(&[script])?).await
}
