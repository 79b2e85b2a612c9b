//! `synod health`: the health check of a container. By default, it asks the member on this machine.
//!
//! A health check cannot see the member's options, and must work with any of them. So it finds out whether
//! the port uses TLS, and only uses paths that need no login.

use crate::common::failure::{Done, Failure};
use crate::common::http::{Answer, HttpClient, authority};
use crate::common::kubernetes::holds_up_later_pod;
use crate::common::running_demos;
use crate::common::runtime::block_on;
use clap::Args;
use http::Method;
use serde_json::json;
use std::env;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use synod_server::parse_duration;
use synod_server::tls::{Client, ClientFiles};

pub const EXAMPLE: &str = "\
Examples:
  synod health
  synod health --endpoints 127.0.0.1:23791 --ready

Without --endpoints, the command uses the first of these that exists:
SYNOD_LISTEN_CLIENTS, SYNOD_ENDPOINTS, the running demo, and 127.0.0.1:2379. So
in a member's container it checks that member, and needs no options.

It detects TLS and needs no login. It does not verify the member's certificate,
which may not include the loopback address.

Exit codes:
  0  every endpoint responds, and with --ready can also serve clients
  1  at least one does not";

/// Options of `synod health`.
#[derive(Args, Debug)]
pub struct Health {
    /// Also check that the members can serve clients
    #[arg(long)]
    pub ready: bool,
    /// Also succeed while the StatefulSet of the pod SYNOD_NAME waits to create a later pod. The Helm chart
    /// sets this
    #[arg(long, requires = "ready", hide_short_help = true)]
    pub pod: bool,
    /// Client addresses to check, separated by commas [default: see below]
    #[arg(long, value_name = "HOST:PORT", value_delimiter = ',')]
    pub endpoints: Vec<String>,
    /// Client certificate for --ready with mTLS [default: the member's own, from SYNOD_CERT_FILE]
    #[arg(long, env = "SYNOD_CERT", value_name = "FILE", requires = "key")]
    pub cert: Option<PathBuf>,
    /// Private key of --cert [default: the member's own, from SYNOD_KEY_FILE]
    #[arg(long, env = "SYNOD_KEY", value_name = "FILE", requires = "cert")]
    pub key: Option<PathBuf>,
    /// Timeout for each member
    #[arg(long, value_name = "TIME", default_value = "4s", value_parser = parse_duration)]
    pub timeout: Duration,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Runs the check. Every failure has the exit code 1, the only one that Docker defines as unhealthy.
pub fn run(options: &Health) -> Done {
    let mut problems = Vec::new();
    for endpoint in endpoints(options) {
        let address = reachable(authority(&endpoint));
        let checked =
            block_on(async { tokio::time::timeout(options.timeout, check(options, &address)).await });
        let checked =
            checked.unwrap_or_else(|_| Err(format!("does not respond within {:?}", options.timeout)));
        let problem = checked.err().map(|why| format!("The member at {address} {why}."));

        if options.json {
            println!("{}", json!({"endpoint": address, "healthy": problem.is_none(), "reason": problem}));
        } else if problem.is_none() {
            println!("The member at {address} is {}.", if options.ready { "ready" } else { "alive" });
        }
        problems.extend(problem);
    }
    if problems.is_empty() {
        return Ok(());
    }
    match options.pod.then(|| holds_up_later_pod(&env::var("SYNOD_NAME")?)) {
        Some(Ok(true)) => return Ok(()),
        Some(Err(why)) => problems.push(format!("Cannot ask Kubernetes for the later pods: {why}.")),
        _ => {}
    }
    Err(Failure::No(problems.join("\n")))
}

/// Returns the addresses to check. A member's own variable comes before SYNOD_ENDPOINTS, because a container
/// must not be restarted when another member is down.
fn endpoints(options: &Health) -> Vec<String> {
    if !options.endpoints.is_empty() {
        return options.endpoints.clone();
    }
    let configured = env::var("SYNOD_LISTEN_CLIENTS").or_else(|_| env::var("SYNOD_ENDPOINTS")).ok();
    let found = configured.or_else(|| Some(running_demos::latest()?.endpoints));
    found.as_deref().unwrap_or("127.0.0.1:2379").split(',').map(String::from).collect()
}

/// Returns the certificate and the key of the member whose variables this process has inherited.
fn member_identity() -> Option<(PathBuf, PathBuf)> {
    Some((env::var_os("SYNOD_CERT_FILE")?.into(), env::var_os("SYNOD_KEY_FILE")?.into()))
}

async fn check(options: &Health, address: &str) -> Result<(), String> {
    let path = if options.ready { "/readyz" } else { "/livez" };
    let mut answer =
        get(HttpClient::new(address), path).await.map_err(|why| format!("does not respond: {why}"))?;
    if answer.json()["error"]["code"] == "tls-required" {
        // The member's event loop has sent this answer, so it runs.
        if !options.ready {
            return Ok(());
        }
        let identity = options.cert.clone().zip(options.key.clone()).or_else(member_identity);
        let tls = Client::new(&ClientFiles { identity, skip_verification: true, trusted_ca: None });
        answer = get(HttpClient::new(&format!("https://{address}")).with_tls(tls), path)
            .await
            .map_err(|why| format!("cannot be asked with TLS: {why}. Check --cert and --key"))?;
    }
    if answer.status.is_success() {
        return Ok(());
    }
    let json = answer.json();
    let text = String::from_utf8_lossy(&answer.body);
    let failed: Vec<&str> = text.lines().filter_map(|line| line.strip_prefix("[-]")).collect();
    Err(format!("is not ready: {}", json["error"]["message"].as_str().unwrap_or(&failed.join("; "))))
}

async fn get(mut client: HttpClient, path: &str) -> Result<Answer, String> {
    client.ask(&Method::GET, path, &[], String::new()).await.map_err(|why| why.to_string())
}

/// Returns an address at which this machine reaches a listen address.
fn reachable(listen: &str) -> String {
    let Some(address) = listen.parse::<SocketAddr>().ok().filter(|address| address.ip().is_unspecified())
    else {
        return listen.to_owned();
    };
    // `[::]` also accepts IPv4, and many containers have no address of IPv6.
    let is_ipv6 = address.is_ipv6() && std::net::UdpSocket::bind((Ipv6Addr::LOCALHOST, 0)).is_ok();
    let loopback: IpAddr = if is_ipv6 { Ipv6Addr::LOCALHOST.into() } else { Ipv4Addr::LOCALHOST.into() };
    SocketAddr::new(loopback, address.port()).to_string()
}
