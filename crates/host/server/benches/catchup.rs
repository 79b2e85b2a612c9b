//! Measures how long a blank member takes to catch up with a large state while clients write, and how much
//! that slows down the writes:
//!
//! ```text
//! cargo bench -p synod-server --bench catchup -- [MEGABYTES] [WRITES-A-SECOND]
//! ```
//!
//! Two of three initial members store the given number of megabytes (default 1000) in values of 64 KiB. Each
//! member is a process on this machine. Then clients write values of 1 KiB at a constant rate (default 200
//! per second), without waiting for responses. A latency therefore counts from the time at which the write
//! was due. After a while, the third member starts with an empty directory and fetches the state. The disk
//! needs about five times the size of the state. All files are removed at the end.

use bytes::Bytes;
use std::error::Error;
use std::io::{Read, Write};
use std::net::TcpStream;
use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};
use synod_etcd::proto::etcdserverpb::{PutRequest, PutResponse};
use synod_http_client::grpc::{Connection, Limits};
use synod_launcher::Process;
use synod_server::{Config, MemberAddress, Server, local_addresses};
use tokio::task::{JoinSet, LocalSet};
use tokio::time::{sleep, sleep_until, timeout};

type Done<T> = Result<T, Box<dyn Error>>;

const VALUE_BYTES: usize = 64 << 10;
const WRITE_BYTES: usize = 1 << 10;
/// Number of concurrent calls while the state is filled.
const FILLERS: usize = 8;
/// Duration of the measurement before the third member starts, and after it has caught up.
const QUIET: Duration = Duration::from_secs(15);
/// Maximum time until the third member has caught up.
const TIMEOUT: Duration = Duration::from_secs(900);
const CALL: Duration = Duration::from_secs(30);

fn main() -> Done<()> {
    let arguments: Vec<String> = std::env::args().skip(1).filter(|word| word != "--bench").collect();
    if let [command, name, data_dir, members @ ..] = &arguments[..]
        && command == "member"
    {
        return member(name, data_dir, members);
    }
    let number = |i: usize, default: u64| arguments.get(i).map_or(Ok(default), |text| text.parse());
    let megabytes = number(0, 1000)?;
    let rate = number(1, 200)?;
    let directory = std::env::current_dir()?.join(format!("catchup-{}.tmp", std::process::id()));
    std::fs::create_dir_all(&directory)?;
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build()?;
    let result = LocalSet::new().block_on(&runtime, measure(&directory, megabytes, rate));
    std::fs::remove_dir_all(&directory)?;
    result
}

fn member(name: &str, data_dir: &str, members: &[String]) -> Done<()> {
    let members = members.iter().map(|member| member.parse()).collect::<Result<Vec<MemberAddress>, _>>()?;
    let config = Config { name: name.to_owned(), data_dir: data_dir.into(), members, ..Config::default() };
    let server = Server::start(config)?;
    // Wait until the parent process closes the pipe.
    std::io::stdin().read_to_end(&mut Vec::new())?;
    Ok(server.stop()?)
}

async fn measure(directory: &Path, megabytes: u64, rate: u64) -> Done<()> {
    let mut cluster = Members::new(directory)?;
    cluster.start(0)?;
    cluster.start(1)?;
    let leader = loop {
        match status(&cluster.clients[0]).and_then(|status| status["leader"].as_str().map(str::to_owned)) {
            Some(leader) => break usize::from(leader == "n2"),
            None => sleep(Duration::from_millis(50)).await,
        }
    };
    let client = connect(&cluster.clients[leader]).await?;
    let begun = Instant::now();
    fill(&client, megabytes * 1_000_000 / VALUE_BYTES as u64).await?;
    println!("{megabytes} MB were written in {:.1} s", begun.elapsed().as_secs_f64());
    // Wait until deferred work is done.
    sleep(Duration::from_secs(5)).await;
    let at_rest = cluster.memory_mb();

    let before = write(&client, rate, QUIET, || false).await?;
    cluster.start(2)?;
    let begun = Instant::now();
    let caught_up = Arc::new(OnceLock::new());
    // Poll in a separate thread, so that this does not delay the writes.
    let told = Arc::clone(&caught_up);
    let addresses = [cluster.clients[2].clone(), cluster.clients[leader].clone()];
    std::thread::spawn(move || {
        while begun.elapsed() < TIMEOUT {
            let applied = |address: &String| status(address)?["applied"].as_u64();
            // Writes of the last fifth of a second may still be on their way.
            if applied(&addresses[0])
                .zip(applied(&addresses[1]))
                .is_some_and(|(its, all)| its + rate / 5 + 1 >= all)
            {
                let _ = told.set(begun.elapsed());
                return;
            }
            std::thread::sleep(Duration::from_millis(50));
        }
    });
    let during = write(&client, rate, TIMEOUT, || caught_up.get().is_some()).await?;
    let took = caught_up.get().ok_or("the third member has not caught up in time")?;
    let peak = cluster.memory_mb();
    let after = write(&client, rate, QUIET, || false).await?;
    println!("a blank member has caught up after {:.1} s", took.as_secs_f64());
    println!(
        "memory at its highest, MB: n1 and n2 {:?} when the state was in, all three {:?} at the end",
        &at_rest[..2],
        peak
    );
    println!(
        "\n| {rate} writes of 1 KiB a second | count | p50 ms | p99 ms | highest ms |\n|---|---:|---:|---:|---:|"
    );
    for (when, latencies) in [("before", before), ("while it catches up", during), ("after", after)] {
        let at = |share: f64| latencies[((latencies.len() - 1) as f64 * share) as usize].as_secs_f64() * 1e3;
        println!("| {when} | {} | {:.1} | {:.1} | {:.1} |", latencies.len(), at(0.5), at(0.99), at(1.0));
    }
    Ok(())
}

type Client = Rc<Connection>;

async fn connect(address: &str) -> Done<Client> {
    let stream = tokio::net::TcpStream::connect(address).await?;
    stream.set_nodelay(true)?;
    Ok(Rc::new(Connection::new(stream, format!("http://{address}"), Limits::default()).await?))
}

async fn put(client: Client, key: String, value: Bytes) -> Result<(), String> {
    let request = PutRequest { key: key.into(), value, ..Default::default() };
    match timeout(CALL, client.call::<_, PutResponse>("/etcdserverpb.KV/Put", &request)).await {
        Ok(Ok(Ok(_))) => Ok(()),
        Ok(Ok(Err(refused))) => Err(format!("a write was refused: {refused:?}")),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err(format!("a write took longer than {CALL:?}")),
    }
}

/// Returns an incompressible value.
fn noise(seed: u64, bytes: usize) -> Bytes {
    let mut state = seed.wrapping_mul(0x9e37_79b9_7f4a_7c15) | 1;
    let mut words = Vec::with_capacity(bytes);
    while words.len() < bytes {
        state ^= state << 13;
        state ^= state >> 7;
        state ^= state << 17;
        words.extend_from_slice(&state.to_le_bytes());
    }
    words.into()
}

async fn fill(client: &Client, values: u64) -> Done<()> {
    let mut calls = JoinSet::new();
    for i in 0..values {
        if calls.len() >= FILLERS {
            calls.join_next().await.ok_or("calls are under way")???;
        }
        calls.spawn_local(put(client.clone(), format!("state/{i:08}"), noise(i, VALUE_BYTES)));
    }
    while let Some(call) = calls.join_next().await {
        call??;
    }
    Ok(())
}

/// Writes at a constant rate, until `enough` returns true or `at_most` has passed. Returns the sorted
/// latencies.
async fn write(
    client: &Client,
    rate: u64,
    at_most: Duration,
    mut enough: impl FnMut() -> bool,
) -> Done<Vec<Duration>> {
    let mut calls = JoinSet::new();
    let begun = tokio::time::Instant::now();
    for i in 0.. {
        let due = begun + Duration::from_secs(1) * i as u32 / rate as u32;
        if due - begun > at_most || (i % rate == 0 && i > 0 && enough()) {
            break;
        }
        sleep_until(due).await;
        let call = put(client.clone(), format!("writes/{:04}", i % 1000), noise(i, WRITE_BYTES));
        calls.spawn_local(async move { call.await.map(|()| due.elapsed()) });
    }
    let mut latencies = Vec::new();
    while let Some(call) = calls.join_next().await {
        latencies.push(call??);
    }
    latencies.sort_unstable();
    Ok(latencies)
}

/// Processes of the members.
struct Members {
    directory: std::path::PathBuf,
    members: Vec<String>,
    clients: Vec<String>,
    children: Vec<Option<Process>>,
}

impl Members {
    fn new(directory: &Path) -> Done<Members> {
        let addresses = local_addresses(6)?;
        let mut members = Vec::new();
        let mut clients = Vec::new();
        for i in 0..3 {
            members.push(format!("n{}={},{}", i + 1, addresses[2 * i], addresses[2 * i + 1]));
            clients.push(addresses[2 * i + 1].to_string());
        }
        Ok(Members { directory: directory.to_owned(), members, clients, children: vec![] })
    }

    fn start(&mut self, i: usize) -> Done<()> {
        let name = format!("n{}", i + 1);
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["member", &name]).arg(self.directory.join(&name)).args(&self.members);
        let child = Process::start(&mut command, Some(&self.directory.join(format!("{name}.log"))))?;
        self.children.resize_with(i.max(self.children.len()), || None);
        self.children.push(Some(child));
        Ok(())
    }

    /// Returns the peak memory of each member.
    fn memory_mb(&self) -> Vec<u64> {
        let of = |child: &Process| {
            let status = std::fs::read_to_string(format!("/proc/{}/status", child.id())).ok()?;
            let line = status.lines().find(|line| line.starts_with("VmHWM:"))?;
            line.split_whitespace().nth(1)?.parse::<u64>().ok().map(|kib| kib / 1000)
        };
        self.children.iter().flatten().map(|child| of(child).unwrap_or(0)).collect()
    }
}

/// Returns the status of a member, or `None` if it does not respond.
fn status(address: &str) -> Option<serde_json::Value> {
    let mut stream = TcpStream::connect(address).ok()?;
    stream.set_read_timeout(Some(Duration::from_secs(2))).ok()?;
    stream.write_all(b"GET /status HTTP/1.0\r\n\r\n").ok()?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).ok()?;
    serde_json::from_str(answer.split_once("\r\n\r\n")?.1).ok()
}
