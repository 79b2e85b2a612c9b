//! Linux namespaces around a whole run.
//!
//! The command starts itself again in a user namespace, where it may configure a network without being root.
//! That network has no route out. The sandbox also has its own processes, mounts and shared memory, so the
//! kernel removes everything when the inner process ends, even a node that has turned itself into a daemon.
//!
//! The outer process only passes on interruptions, as bytes on the inner one's standard input. If that pipe
//! closes, the outer process was killed, and the inner one exits at once.

use super::programs::{IP, MOUNT, NFT, NSENTER, UNSHARE, output, wrap};
use crate::common::runtime::block_on;
use crate::tools::check::{UNKNOWN, UNUSABLE};
use rustix::process::{Signal, getpid, getppid, kill_process};
use std::io::{self, IsTerminal, Read};
use std::path::Path;
use std::process::{Command, Stdio};
use std::{env, fs};
use tokio::io::AsyncWriteExt;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::mpsc;

/// Id of the user and the group `nobody`.
pub const NOBODY: u32 = 65_534;
/// Variable that marks the inner process.
const MARKER: &str = "_SYNOD_SANDBOX";
const NAMESPACES: [&str; 7] =
    ["--user", "--map-root-user", "--net", "--ipc", "--pid", "--kill-child", "--mount-proc"];
/// Script that uses each kernel feature that a run needs. Its arguments are `ip`, `nft` and `unshare`.
const PROBE: &str = r#""$1" link add veth0 type veth peer name veth1
echo 1 >/proc/sys/net/ipv4/ip_forward
"$2" 'table ip t { chain c { type nat hook prerouting priority -100; tcp dport 1 counter redirect; }; }'
"$3" --net --map-user=1 true"#;
/// Number that is added to the inner exit code, so that a failure of `unshare` does not look like a verdict.
const CODE_OFFSET: i32 = 64;
const SHARED_MEMORY: &str = "/dev/shm";

/// Proof that this process runs in the sandbox, so that it cannot change the machine's own network.
#[derive(Clone, Copy)]
pub struct Sandbox {
    /// User id under which the nodes run: that of the real user, or `nobody` instead of root.
    user: u32,
}

impl Sandbox {
    /// Returns the sandbox if this is the inner process.
    pub fn current() -> Option<Sandbox> {
        env::var_os(MARKER).and(getppid().filter(|parent| parent.is_init()))?;
        match fs::read_to_string("/proc/self/uid_map").ok()?.split_whitespace().collect::<Vec<_>>()[..] {
            ["0", "0", "1"] => Some(Sandbox { user: NOBODY }),
            ["0", user, "1"] => Some(Sandbox { user: user.parse().ok()? }),
            _ => None,
        }
    }

    /// Sets up the loopback interface and the shared memory, and follows the outer process from now on.
    ///
    /// # Errors
    /// `ip` or `mount` has failed.
    pub fn prepare(self) -> io::Result<()> {
        std::thread::spawn(|| {
            while io::stdin().read_exact(&mut [0]).is_ok() && kill_process(getpid(), Signal::TERM).is_ok() {}
            std::process::exit(UNKNOWN.into());
        });
        block_on(output(IP.command(&["link", "set", "lo", "up"])?))?;

        // The mount must not hide files that the user keeps there.
        let implied = [env::temp_dir(), env::current_dir()?].map(Into::into);
        let is_in_use = env::args_os().chain(implied).any(|it| it.to_string_lossy().contains(SHARED_MEMORY));
        if !is_in_use && Path::new(SHARED_MEMORY).exists() {
            block_on(output(MOUNT.command(&["-n", "-t", "tmpfs", "tmpfs", SHARED_MEMORY])?))?;
        }
        Ok(())
    }

    /// Makes a command run without root's user id and capabilities, as PostgreSQL and others require.
    ///
    /// # Errors
    /// `unshare` is not installed.
    pub fn unprivileged(self, command: &Command) -> io::Result<Command> {
        let user = self.user.to_string();
        Ok(wrap(UNSHARE.command(&["--map-user", &user, "--map-group", &user, "--"])?, command))
    }
}

/// Checks that this machine can run a sandbox.
///
/// # Errors
/// The reason why it cannot, and what to install or enable.
pub fn probe() -> io::Result<()> {
    let mut command = UNSHARE.command(&NAMESPACES)?;
    command.args(["sh", "-ec", PROBE, "sh"]).args([IP.path()?, NFT.path()?, UNSHARE.path()?]);
    NSENTER.path()?;
    MOUNT.path()?;
    block_on(output(command)).map(drop).map_err(|error| {
        io::Error::other(format!(
            "this machine refuses them ({error}). Allow user namespaces with the sysctls \
             user.max_user_namespaces=1000 and, on Ubuntu, kernel.apparmor_restrict_unprivileged_userns=0. A \
             container needs --privileged, and the kernel needs veth and nf_tables"
        ))
    })
}

/// Runs this process's command line in a sandbox, and returns its exit code.
///
/// # Errors
/// The inner process cannot be started, or has crashed.
pub async fn run_inside() -> io::Result<u8> {
    let mut command = tokio::process::Command::from(UNSHARE.command(&NAMESPACES)?);
    // The shell stays as process 1, because somebody must reap the children of killed nodes.
    command.args(["sh", "-c", &format!("\"$@\"; exit $(($? + {CODE_OFFSET}))"), "sh"]);
    command.arg(env::current_exe()?).args(env::args_os().skip(1));
    // A proxy would be unreachable, and programs exempt only the loopback address from it.
    for (name, _) in
        env::vars_os().filter(|(name, _)| name.to_string_lossy().to_lowercase().ends_with("_proxy"))
    {
        command.env_remove(name);
    }

    let mut interruptions = interruptions();
    let mut inner = command.env(MARKER, "1").stdin(Stdio::piped()).process_group(0).spawn()?;
    let mut input = inner.stdin.take().expect("it is a pipe");
    let status = loop {
        tokio::select! {
            status = inner.wait() => break status?,
            // Ignore the error: the inner process has just ended.
            _ = interruptions.recv() => drop(input.write_u8(0).await),
        }
    };
    let code = status.code().and_then(|code| u8::try_from(code - CODE_OFFSET).ok());
    code.filter(|code| *code <= UNUSABLE).ok_or_else(|| io::Error::other("the test ended without a verdict"))
}

/// Returns a channel that reports Ctrl-C, SIGTERM and the loss of the terminal from now on.
pub fn interruptions() -> mpsc::Receiver<()> {
    let (sender, receiver) = mpsc::channel(1);
    // A test under `nohup` has no terminal, and must go on.
    let has_terminal = io::stdout().is_terminal() || io::stderr().is_terminal();
    let hangup = has_terminal.then(SignalKind::hangup);
    for kind in [SignalKind::interrupt(), SignalKind::terminate()].into_iter().chain(hangup) {
        let mut signals = signal(kind).expect("these signals can be handled");
        let sender = sender.clone();
        tokio::spawn(async move { while signals.recv().await.is_some() && sender.send(()).await.is_ok() {} });
    }
    receiver
}
