//! A real etcd server.

use std::net::{TcpListener, TcpStream};
use std::path::PathBuf;
use std::process::Command;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::{Duration, Instant};
use synod_launcher::{Process, Signal};

/// Number of the last server of this process, for the names of their directories.
static LAST: AtomicU64 = AtomicU64::new(0);

/// Maximum number of starts, each with other ports.
const STARTS_MAX: u32 = 5;

/// An etcd server with one member and its own data directory. Both are removed on drop.
pub struct Etcd {
    /// The running server.
    pub process: Process,
    directory: PathBuf,
    /// Address for clients.
    pub endpoint: String,
}

impl Etcd {
    /// Starts etcd with these options. Its client port has the scheme `http` or `https`.
    pub fn start(scheme: &str, options: &[&str]) -> Self {
        crate::require("etcd");
        let began = Instant::now();
        // Another program may take a port before etcd does. Then etcd ends, and is started with other ports.
        for _ in 0..STARTS_MAX {
            let mut etcd = Self::spawn(scheme, options);
            while etcd.process.try_wait().unwrap().is_none() {
                if TcpStream::connect(&etcd.endpoint).is_ok() {
                    return etcd;
                }
                assert!(began.elapsed() < Duration::from_secs(120), "etcd opens no port");
                std::thread::sleep(Duration::from_millis(50));
            }
        }
        panic!("etcd {options:?} ends at its start");
    }

    fn spawn(scheme: &str, options: &[&str]) -> Self {
        let free_port = || TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap().to_string();
        let client = free_port();
        let peer = free_port();
        let number = LAST.fetch_add(1, Ordering::Relaxed);
        let directory = std::env::temp_dir().join(format!("synod-etcd-{}-{number}", std::process::id()));
        let client_url = format!("{scheme}://{client}");
        let peer_url = format!("http://{peer}");
        let mut command = Command::new("etcd");
        command
            .args(["--name", "one", "--initial-cluster", &format!("one={peer_url}"), "--data-dir"])
            .arg(&directory)
            .args(["--listen-client-urls", &client_url, "--advertise-client-urls", &client_url])
            .args(["--listen-peer-urls", &peer_url, "--initial-advertise-peer-urls", &peer_url])
            .args(options);
        let process = Process::start(&mut command, None).expect("etcd starts");
        Self { process, directory, endpoint: client }
    }
}

impl Drop for Etcd {
    fn drop(&mut self) {
        if matches!(self.process.try_wait(), Ok(None)) {
            let _ = self.process.signal(Signal::KILL);
            let _ = self.process.wait();
        }
        let _ = std::fs::remove_dir_all(&self.directory);
    }
}
