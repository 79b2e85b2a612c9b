//! `synod health`: the health check of a container. It asks the member on this machine.
//!
//! A health check cannot see the member's options, and must work with any of them. So it finds out whether
//! the port uses TLS, and only uses paths that need no login.

use clap::Args;
use http::Method;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::PathBuf;
use std::time::Duration;
use synod_cli::failure::{Done, Failure};
use synod_cli::http::{Answer, HttpClient};
use synod_cli::runtime::block_on;
use synod_server::parse_duration;
use synod_server::tls::{Client, ClientFiles};

pub const EXAMPLE: &str = "\
Examples:
  synod health --listen-clients 127.0.0.1:23791
  synod health --listen-clients 127.0.0.1:23791 --ready

The command reads the same variables as `synod serve`, so it needs no options in
a container. It works with TLS and without a login. It does not verify the
member's certificate, which may not name this machine's address.

Exit codes:
  0  the member answers; with --ready, it can serve clients
  1  it does not";

/// Options of `synod health`.
#[derive(Args, Debug)]
pub struct Health {
    /// Also check that the member can serve clients
    #[arg(long)]
    pub ready: bool,
    /// The member's listen address for clients
    #[arg(long, env = "SYNOD_LISTEN_CLIENTS", value_name = "HOST:PORT", default_value = "127.0.0.1:2379")]
    pub listen_clients: String,
    /// Certificate for --ready, if the member requires one of clients
    #[arg(long, env = "SYNOD_CERT_FILE", value_name = "FILE", requires = "key_file")]
    pub cert_file: Option<PathBuf>,
    /// Private key of --cert-file
    #[arg(long, env = "SYNOD_KEY_FILE", value_name = "FILE", requires = "cert_file")]
    pub key_file: Option<PathBuf>,
    /// Time to wait for the member
    #[arg(long, value_name = "TIME", default_value = "4s", value_parser = parse_duration)]
    pub timeout: Duration,
}

/// Runs the check. Every failure has the exit code 1, the only one that Docker defines as unhealthy.
pub fn run(options: &Health) -> Done {
    let address = reachable(&options.listen_clients);
    let checked = block_on(async { tokio::time::timeout(options.timeout, check(options, &address)).await });
    let checked = checked.unwrap_or_else(|_| Err(format!("does not answer within {:?}", options.timeout)));
    checked.map_err(|why| Failure::No(format!("The member at {address} {why}.")))?;
    println!("The member at {address} {}.", if options.ready { "is ready" } else { "answers" });
    Ok(())
}

async fn check(options: &Health, address: &str) -> Result<(), String> {
    let path = if options.ready { "/readyz" } else { "/livez" };
    let mut answer =
        get(HttpClient::new(address), path).await.map_err(|why| format!("does not answer: {why}"))?;
    if answer.json()["error"]["code"] == "tls-required" {
        // The member's event loop has sent this answer, so it runs.
        if !options.ready {
            return Ok(());
        }
        let identity = options.cert_file.clone().zip(options.key_file.clone());
        let tls = Client::new(&ClientFiles { identity, skip_verification: true, trusted_ca: None });
        answer = get(HttpClient::new(&format!("https://{address}")).with_tls(tls), path)
            .await
            .map_err(|why| format!("cannot be asked with TLS: {why}. Check --cert-file and --key-file"))?;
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
    let loopback: IpAddr =
        if address.is_ipv4() { Ipv4Addr::LOCALHOST.into() } else { Ipv6Addr::LOCALHOST.into() };
    SocketAddr::new(loopback, address.port()).to_string()
}
