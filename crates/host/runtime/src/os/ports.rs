//! Loopback addresses for members that are stopped and restarted on this machine.
//!
//! Port 0 lets the operating system choose a port from the *ephemeral range*. Outgoing connections get their
//! local ports from the same range. Any connection could therefore take the port of a stopped member, which
//! then cannot restart. The ports returned here are outside that range, and are reserved for this process
//! until it exits.

use std::io;
use std::net::{Ipv4Addr, SocketAddr, TcpListener};
use std::ops::Range;
use std::sync::Mutex;

/// First port to use. Lower ports are left to programs with fixed ports, such as `synod demo`.
const FIRST: u16 = 24_000;
/// First port of Linux's default ephemeral range.
const EPHEMERAL_FIRST: u16 = 32_768;
/// Number of ports that a process reserves at a time. The first port of a block only marks it as reserved.
const BLOCK: u16 = 32;

/// Port blocks reserved by this process.
static RESERVED: Mutex<Reserved> = Mutex::new(Reserved { claims: Vec::new(), left: 0..0 });

struct Reserved {
    /// One listener per block. It tells other processes that the block is taken.
    claims: Vec<TcpListener>,
    /// Unused ports of the last block.
    left: Range<u16>,
}

/// Returns free loopback addresses. This process can bind them repeatedly.
/// Every call returns new addresses, and no two processes get the same ones.
///
/// # Errors
/// Fails if too few ports are free.
pub fn local_addresses(count: usize) -> io::Result<Vec<SocketAddr>> {
    let mut reserved = crate::task::lock(&RESERVED);
    (0..count).map(|_| reserved.next(&usable_ports()).map(on_loopback)).collect()
}

impl Reserved {
    fn next(&mut self, usable: &Range<u16>) -> io::Result<u16> {
        loop {
            if let Some(port) = self.left.by_ref().find(|port| TcpListener::bind(on_loopback(*port)).is_ok())
            {
                return Ok(port);
            }
            let (claim, ports) = claim(usable)?;
            self.claims.push(claim);
            self.left = ports;
        }
    }
}

/// Reserves a block that no other process has reserved.
fn claim(usable: &Range<u16>) -> io::Result<(TcpListener, Range<u16>)> {
    let blocks = u32::from(usable.end.saturating_sub(usable.start) / BLOCK);
    // Each process starts at a different block. This avoids ports still used by programs that an earlier
    // process left running.
    let starts = (0..blocks).map(|i| usable.start + ((std::process::id() + i) % blocks) as u16 * BLOCK);
    let claimed = starts.into_iter().find_map(|first| {
        let claim = TcpListener::bind(on_loopback(first)).ok()?;
        Some((claim, first + 1..first + BLOCK))
    });
    claimed.ok_or_else(|| {
        let why = format!(
            "all ports from {} to {} are in use: stop a program that uses one",
            usable.start, usable.end
        );
        io::Error::new(io::ErrorKind::AddrInUse, why)
    })
}

fn on_loopback(port: u16) -> SocketAddr {
    (Ipv4Addr::LOCALHOST, port).into()
}

/// Returns the ports between [`FIRST`] and the ephemeral range.
fn usable_ports() -> Range<u16> {
    let configured = std::fs::read_to_string("/proc/sys/net/ipv4/ip_local_port_range").unwrap_or_default();
    outside(&configured)
}

/// Returns the ports below an ephemeral range, given as Linux writes it, or above it if there is no room
/// below. Falls back to the default range if there is no room at all.
fn outside(ephemeral: &str) -> Range<u16> {
    let mut ends = ephemeral.split_whitespace().map_while(|end| end.parse::<u16>().ok());
    let first = ends.next().unwrap_or(EPHEMERAL_FIRST);
    let last = ends.next().unwrap_or(u16::MAX);
    match (first.saturating_sub(FIRST), u16::MAX - last) {
        (below, _) if below >= BLOCK => FIRST..first,
        (_, above) if above > BLOCK => last + 1..u16::MAX,
        _ => FIRST..EPHEMERAL_FIRST,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use std::collections::BTreeSet;

    #[test]
    fn every_call_returns_different_free_addresses() {
        let count = usize::from(BLOCK) + 8;
        let more_than_a_block = local_addresses(count).expect("ports are free");
        let others = local_addresses(8).expect("ports are free");
        let all: BTreeSet<SocketAddr> = more_than_a_block.into_iter().chain(others).collect();
        assert_eq!(all.len(), count + 8);
        for address in all {
            drop(TcpListener::bind(address).expect("nobody listens there"));
            assert!(usable_ports().contains(&address.port()), "{address}");
        }
    }

    #[test]
    fn a_block_is_claimed_once() {
        let usable = usable_ports();
        let claims = [(); 3].map(|()| claim(&usable).expect("ports are free"));
        let firsts: BTreeSet<u16> = claims.iter().map(|(_, ports)| ports.start).collect();
        assert_eq!(firsts.len(), claims.len());
    }

    #[test]
    fn ports_are_outside_the_ephemeral_range_if_possible() {
        for (ephemeral, usable) in [
            ("32768\t60999\n", 24_000..32_768),
            ("49152 65535", 24_000..49_152),
            ("1024 60999", 61_000..65_535),
            ("1024 65535", 24_000..32_768),
            ("", 24_000..32_768),
        ] {
            assert_eq!(outside(ephemeral), usable, "{ephemeral:?}");
        }
    }
}
