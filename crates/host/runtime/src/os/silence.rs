//! Detection of peers and clients whose machine or network has failed.

use rustix::net::sockopt;
use std::io;
use std::time::Duration;
use tokio::net::TcpStream;

/// Number of unanswered keep-alives after which the kernel closes a connection.
const PROBES: u32 = 3;

/// Makes the kernel close the connection if the other side is silent: it sends keep-alives after `idle`
/// without traffic, one per `interval`. Data that is not acknowledged for the same total time also closes it.
///
/// # Errors
/// Fails if the kernel rejects a socket option.
pub fn close_when_silent(stream: &TcpStream, idle: Duration, interval: Duration) -> io::Result<()> {
    sockopt::set_socket_keepalive(stream, true)?;
    sockopt::set_tcp_keepidle(stream, idle)?;
    sockopt::set_tcp_keepintvl(stream, interval)?;
    sockopt::set_tcp_keepcnt(stream, PROBES)?;
    close_when_stuck(stream, Some(idle + interval * PROBES))
}

/// Sets or removes the time limit for data that the other side does not acknowledge, or has no room for.
///
/// Linux sends no keep-alives in that case. Apple's systems have no such limit, but do send them.
#[cfg_attr(not(target_os = "linux"), expect(unused_variables))]
pub(crate) fn close_when_stuck(stream: &TcpStream, limit: Option<Duration>) -> io::Result<()> {
    #[cfg(target_os = "linux")]
    {
        let millis = limit.map_or(0, |limit| u32::try_from(limit.as_millis()).unwrap_or(u32::MAX));
        sockopt::set_tcp_user_timeout(stream, millis)?;
    }
    Ok(())
}
