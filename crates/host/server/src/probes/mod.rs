//! Runs health checks, for a member and for `synod agent`.
//!
//! A check lets a client make this process connect somewhere. So it resolves each name once, compares the
//! address with the allowed networks, and connects to that address. Redirects are treated alike. It never
//! shows its own certificate.

mod grpc;
mod lookups;
mod web;

pub(crate) use lookups::Lookups;

use ipnet::IpNet;
use std::error::Error;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use synod_consul::agent::{ProbeRequest, ProbeResult};
use synod_consul::{Status, TlsProbe, Transport};
use synod_http_client::tcp::connect_any;
use synod_runtime::tls::{Client, ClientFiles, Protocol, Stream, outgoing};
use tokio::net::TcpStream;

type Attempt<T> = Result<T, Box<dyn Error>>;

/// One run of a check.
pub(crate) struct Prober<'a> {
    pub lookups: &'a Lookups,
    /// The allowed networks, and the option that sets them.
    pub networks: &'a [IpNet],
    pub option: &'static str,
    pub request: ProbeRequest,
}

impl Prober<'_> {
    /// Runs the check, without a timeout.
    pub(crate) async fn run(self) -> ProbeResult {
        let target = &self.request.target;
        let result = match &self.request.transport {
            Transport::Tcp => {
                self.dial(target).await.map(|_| (Status::Passing, format!("TCP connect {target}: Success")))
            }
            Transport::Http { request } => web::attempt(&self, request.clone()).await,
            Transport::Grpc { tls } => grpc::attempt(&self, tls.as_ref()).await,
        };
        let (status, output) = result.unwrap_or_else(|why| (Status::Critical, why.to_string()));
        ProbeResult { status, output }
    }

    async fn connect(&self, target: &str, tls: Option<&TlsProbe>, protocol: Protocol) -> Attempt<Stream> {
        let socket = self.dial(target).await?;
        let Some(tls) = tls else { return Ok(Stream::Plain(socket)) };
        let client = match tls.skips_verification {
            true => Client::new(&ClientFiles { skip_verification: true, ..ClientFiles::default() })?.into(),
            false => outgoing::client(false)?,
        };
        let (host, _) = target.rsplit_once(':').unwrap_or_default();
        let name = if tls.server_name.is_empty() { host } else { &tls.server_name };
        Ok(client.connect(name, socket, protocol).await?)
    }

    async fn dial(&self, target: &str) -> Attempt<TcpStream> {
        let failed = |why: String| format!("cannot connect to {target}: {why}");
        let mut addresses = self.lookups.addresses(target, self.request.was_healthy).await.map_err(failed)?;
        addresses.iter_mut().for_each(|address| address.set_ip(destination(address.ip())));
        addresses.retain(|address| self.networks.iter().any(|it| it.contains(&address.ip())));
        if addresses.is_empty() {
            return Err(format!("{target} is outside the allowed networks: see {}", self.option).into());
        }
        Ok(connect_any(&addresses).await.map_err(|error| failed(error.to_string()))?)
    }
}

/// Returns the address that a connection reaches. As in Go, the wildcard address is this machine.
fn destination(address: IpAddr) -> IpAddr {
    match address.to_canonical() {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        other => other,
    }
}
