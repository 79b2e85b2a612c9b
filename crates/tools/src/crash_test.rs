//! `synod crash-test`: crashes and data loss in a cluster of processes under load.
//!
//! At the end every member must have every acknowledged write, and every member that lost data must have been
//! refused.

mod writes;

use crate::probe::Workload;
use crate::supervisor::{Ports, Supervisor};
use clap::Args;
use litemap::LiteMap;
use rustix::process::{Pid, Signal, kill_process};
use serde_json::{Value, json};
use std::path::{Path, PathBuf};
use std::process::Stdio;
use std::time::{Duration, Instant, SystemTime};
use std::{fs, io};
use synod_client::arguments::protocol;
use synod_client::failure::{Done, Failure};
use synod_client::grpc;
use synod_client::progress::Progress;
use synod_client::runtime::block_on;
use synod_etcd::proto::etcdserverpb::{MemberListRequest, MemberListResponse};
use synod_lab::LiveVerb;
use synod_launcher::Process;
use synod_protocols::rng::Rng;
use synod_replica::frame::{SEGMENT_HEADER_BYTES, peek_frame_header};
use tokio::process::Child;
use tokio::task::LocalSet;
use writes::{CALL_TIMEOUT, Writers};

pub const EXAMPLE: &str = "\
Examples:
  synod crash-test
  synod crash-test --protocol zab --faults 500
  # Watches, and locks with leases, under the same faults
  synod crash-test --workload lease
  # Keep the data and the output of the members
  synod crash-test --seed 7 --data-dir crash-data

The command starts a cluster of processes, and injects these faults under load:
kill a member; kill all members; delete a data directory; restore an older copy
of one; overwrite, truncate or delete the end of a log; start a second process
on a copy. A member that lost data must be refused, and is then replaced. Before
such a fault and at the end, the keys and values of the acknowledged writes are
read back.

With --workload, the clients of `synod probe` run as well, and their history is
checked. Then members are also paused, and their links are cut.

Exit codes:
  0  all acknowledged writes exist, and members that lost data were refused
  1  an acknowledged write is missing, a member that lost data took part, or the
     history of --workload is not valid
  3  no write was acknowledged, or the writes could not be read back";

/// Options of the members. With small segments, a member stores its state and truncates its log about once a
/// second, and a new member needs a snapshot.
const MEMBER_OPTIONS: &[&str] = &["--segment-size", "128KiB"];
/// Exit code of a member whose data directory is refused.
const REFUSED: i32 = 4;
/// Time under load between two steps of a fault.
const LOAD: Duration = Duration::from_millis(400);
/// Time for which a member is paused or isolated: longer than the leases of the workload `lease`.
const PAUSE: Duration = Duration::from_secs(3);
/// Operations per second of the clients of `synod probe`.
const PROBE_RATE: &str = "200";
/// Time limit for a member to be ready, or to be refused.
const SETTLE_TIMEOUT: Duration = Duration::from_secs(60);

/// Options of `synod crash-test`.
#[derive(Args, Debug)]
pub struct CrashTest {
    /// Consensus protocol: raft, multi-paxos, zab or viewstamped
    #[arg(long, value_name = "NAME", default_value = "raft", value_parser = protocol)]
    pub protocol: String,
    /// Number of members, from 3 to 7
    #[arg(long, value_name = "NUMBER", default_value_t = 3,
          value_parser = clap::value_parser!(u64).range(3..=7))]
    pub nodes: u64,
    /// Number of faults, one after the other
    #[arg(long, value_name = "NUMBER", default_value_t = 20,
          value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub faults: u64,
    /// Seed of the faults and their members [default: random, and printed]
    #[arg(long, value_name = "NUMBER")]
    pub seed: Option<u64>,
    /// Also run this workload of `synod probe`, and check its history
    #[arg(long, value_enum)]
    pub workload: Option<Workload>,
    /// New folder for the data and output of the members, which is kept [default: a temporary folder]
    #[arg(long, value_name = "DIR")]
    pub data_dir: Option<PathBuf>,
    /// Print JSON
    #[arg(long)]
    pub json: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Fault {
    Kill,
    KillAll,
    LostDisk,
    OlderCopy,
    LogCut,
    TwoProcesses,
    Pause,
    Isolate,
}

impl Fault {
    const ALL: &[Fault] = &[
        Fault::Kill,
        Fault::KillAll,
        Fault::LostDisk,
        Fault::OlderCopy,
        Fault::LogCut,
        Fault::TwoProcesses,
        Fault::Pause,
        Fault::Isolate,
    ];

    /// Faults of a run. The last two lose no write, so only a workload can notice their effects.
    fn of(options: &CrashTest) -> &'static [Fault] {
        if options.workload.is_some() { Fault::ALL } else { &Fault::ALL[..6] }
    }

    /// True if the member may get a new data directory, which would hide an earlier loss.
    fn may_replace(self) -> bool {
        matches!(self, Fault::LostDisk | Fault::OlderCopy | Fault::LogCut)
    }

    fn name(self) -> &'static str {
        match self {
            Fault::Kill => "killed",
            Fault::KillAll => "all killed",
            Fault::LostDisk => "disk lost",
            Fault::OlderCopy => "older copy put back",
            Fault::LogCut => "log cut short",
            Fault::TwoProcesses => "second process on a copy",
            Fault::Pause => "paused",
            Fault::Isolate => "isolated",
        }
    }
}

pub fn run(options: &CrashTest) -> Done {
    block_on(LocalSet::new().run_until(all(options)))
}

async fn all(options: &CrashTest) -> Done {
    let folder = match &options.data_dir {
        Some(folder) if folder.exists() => {
            return Err(Failure::Usage(format!(
                "{} exists already. Choose a new folder with --data-dir.",
                folder.display()
            )));
        }
        Some(folder) => folder.clone(),
        None => std::env::temp_dir().join(format!("synod-crash-test-{}", std::process::id())),
    };
    let now = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH).unwrap_or_default();
    let seed = options.seed.unwrap_or(now.as_millis() as u64);
    if !options.json {
        println!(
            "{} faults on {} members of {}, seed {seed}",
            options.faults, options.nodes, options.protocol
        );
    }
    let started = Supervisor::start_unwatched(
        "crash-test",
        &folder,
        &options.protocol,
        options.nodes,
        Ports::Any,
        MEMBER_OPTIONS,
    )
    .await;
    let test = Test { cluster: started.map_err(Failure::Storage)?, folder: folder.clone(), copies: 0 };
    let outcome = test.run(options, Rng::new(seed)).await;
    if options.data_dir.is_none() && outcome.is_ok() {
        let _ = fs::remove_dir_all(&folder);
    }
    outcome.map_err(|failure| {
        let workload =
            options.workload.map_or(String::new(), |workload| format!(" --workload {}", workload.name()));
        let again = format!(
            "synod crash-test --protocol {} --nodes {} --faults {} --seed {seed}{workload}",
            options.protocol, options.nodes, options.faults
        );
        failure.with(&format!(
            "The data and the output of the members are in {}. To repeat the same faults: {again}",
            folder.display()
        ))
    })
}

struct Test {
    cluster: Supervisor,
    folder: PathBuf,
    copies: u64,
}

impl Test {
    async fn run(mut self, options: &CrashTest, mut rng: Rng) -> Done {
        let writers = Writers::start(self.cluster.endpoints(), options.workload.is_none());
        let probe = options.workload.map(|workload| self.start_probe(workload)).transpose()?;
        let bar = Progress::new(options.faults, "faults");
        let mut counts: LiteMap<Fault, (u64, u64)> = LiteMap::new();
        let mut failure = None;
        for _ in 0..options.faults {
            let faults = Fault::of(options);
            let fault = faults[rng.below(faults.len() as u64) as usize];
            let names = self.cluster.names();
            let victim = names[rng.below(names.len() as u64) as usize].clone();
            bar.set_message(format!("{victim}: {}", fault.name()));
            tokio::time::sleep(LOAD).await;
            let injected = async {
                if fault.may_replace() {
                    self.check(&victim, &writers).await?;
                }
                self.inject(fault, &victim, &mut rng).await
            };
            match injected.await {
                Ok(refused) => {
                    let (injected, count) = counts.entry(fault).or_default();
                    (*injected, *count) = (*injected + 1, *count + u64::from(refused));
                }
                Err(why) => {
                    failure = Some(Failure::No(format!("{victim}, {}: {why}", fault.name())));
                    break;
                }
            }
            bar.inc(1);
        }
        tokio::time::sleep(LOAD).await;
        let acknowledged = writers.stop().await;
        drop(bar);
        let judgement = match (probe, &failure) {
            (Some(probe), None) => judgement(probe).await.map(Some),
            _ => Ok(None),
        };
        let missing = match failure {
            None => writes::missing(&self.cluster.endpoints(), &acknowledged).await,
            Some(_) => Ok(Vec::new()),
        };
        self.cluster.stop().await;
        if let Some(failure) = failure {
            return Err(failure);
        }
        let (missing, judgement) = (missing?, judgement?);
        if options.json {
            let faults: Vec<Value> = counts
                .iter()
                .map(|(fault, (injected, refused))| json!({"fault": fault.name(), "injected": injected, "refused": refused}))
                .collect();
            let mut said =
                json!({"acknowledged": acknowledged.keys.len(), "missing": missing, "faults": faults});
            if let Some(judgement) = judgement {
                said["probe"] = judgement;
            }
            println!("{said}");
        } else {
            println!("{:<26} {:>8} {:>8}", "fault", "injected", "refused");
            for (fault, (injected, refused)) in &counts {
                println!("{:<26} {injected:>8} {refused:>8}", fault.name());
            }
            println!(
                "{} acknowledged writes, of which {} are missing",
                acknowledged.keys.len(),
                missing.len()
            );
            if let Some(judgement) = &judgement {
                let (operations, model) = (&judgement["operations"], &judgement["required"]);
                println!("{operations} operations of synod probe are {}", model.as_str().unwrap_or_default());
            }
        }
        writes::verdict(&acknowledged, &missing)
    }

    /// Checks that a member has all writes that were acknowledged so far.
    async fn check(&self, name: &str, writers: &Writers) -> Result<(), String> {
        let place = self.cluster.names().iter().position(|other| other == name).expect("it is a member");
        let missing =
            writes::missing(&self.cluster.endpoints()[place..=place], &writers.acknowledged()).await;
        match missing.map_err(|failure| failure.text().to_owned())?.first() {
            Some(key) => Err(format!("before this fault, it had lost the write of {key}")),
            None => Ok(()),
        }
    }

    /// Injects one fault and waits until all members are ready again. Returns true if a member was refused.
    async fn inject(&mut self, fault: Fault, victim: &str, rng: &mut Rng) -> Result<bool, String> {
        let refused = match fault {
            Fault::Kill => {
                self.kill(victim).await?;
                self.start(victim)?;
                false
            }
            Fault::KillAll => {
                for name in self.cluster.names() {
                    self.cluster.act_on(&name, LiveVerb::Kill)?;
                }
                for name in self.cluster.names() {
                    self.wait_for_end(&name).await?;
                    self.start(&name)?;
                }
                false
            }
            Fault::LostDisk => {
                self.kill(victim).await?;
                fs::remove_dir_all(self.data(victim)).map_err(|e| e.to_string())?;
                fs::create_dir_all(self.data(victim)).map_err(|e| e.to_string())?;
                self.must_be_refused(victim).await?
            }
            Fault::OlderCopy => {
                self.kill(victim).await?;
                let copy = self.copy(victim)?;
                self.start(victim)?;
                self.wait_until_ready(victim).await?;
                tokio::time::sleep(LOAD).await;
                self.kill(victim).await?;
                fs::remove_dir_all(self.data(victim)).map_err(|e| e.to_string())?;
                fs::rename(copy, self.data(victim)).map_err(|e| e.to_string())?;
                self.must_be_refused(victim).await?
            }
            Fault::LogCut => {
                self.kill(victim).await?;
                let cut = Cut::ALL[rng.below(Cut::ALL.len() as u64) as usize];
                cut_log(&self.data(victim).join("log"), cut, rng).map_err(|e| e.to_string())?;
                self.start(victim)?;
                // If the lost records were never acknowledged, the member may start.
                match self.outcome(victim).await? {
                    true => false,
                    false => self.replace(victim).await?,
                }
            }
            Fault::TwoProcesses => {
                self.kill(victim).await?;
                let copy = self.copy(victim)?;
                self.start(victim)?;
                self.wait_until_ready(victim).await?;
                self.twin_must_be_refused(victim, &copy).await?
            }
            Fault::Pause => {
                self.cluster.act_on(victim, LiveVerb::Stop)?;
                tokio::time::sleep(PAUSE).await;
                self.cluster.act_on(victim, LiveVerb::Cont)?;
                false
            }
            Fault::Isolate => {
                self.cluster.isolate(victim, true)?;
                tokio::time::sleep(PAUSE).await;
                self.cluster.isolate(victim, false)?;
                false
            }
        };
        for name in self.cluster.names() {
            self.wait_until_ready(&name).await?;
        }
        Ok(refused)
    }

    /// Starts clients in a process of their own. They run until [`judgement`] stops them.
    fn start_probe(&self, workload: Workload) -> Result<Child, Failure> {
        let cannot = |error: io::Error| Failure::Storage(format!("Cannot start `synod probe`: {error}."));
        tokio::process::Command::new(std::env::current_exe().map_err(cannot)?)
            .args(["probe", "--json", "--for", "1000h", "--rate", PROBE_RATE, "--workload", workload.name()])
            .args(["--endpoints", &self.cluster.endpoints().join(",")])
            .arg("--history")
            .arg(self.folder.join("history.jsonl"))
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .kill_on_drop(true)
            .spawn()
            .map_err(cannot)
    }

    fn start(&self, name: &str) -> Result<(), String> {
        self.cluster.act_on(name, LiveVerb::Start)
    }

    async fn kill(&self, name: &str) -> Result<(), String> {
        self.cluster.act_on(name, LiveVerb::Kill)?;
        self.wait_for_end(name).await
    }

    async fn wait_for_end(&self, name: &str) -> Result<(), String> {
        let begun = Instant::now();
        while self.cluster.runs(name) {
            if begun.elapsed() > SETTLE_TIMEOUT {
                return Err("its process did not end".to_owned());
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Ok(())
    }

    /// Waits until a member is ready, or its process has ended. Returns true if it is ready.
    async fn outcome(&self, name: &str) -> Result<bool, String> {
        let begun = Instant::now();
        while begun.elapsed() < SETTLE_TIMEOUT {
            if self.cluster.is_ready(name).await {
                return Ok(true);
            }
            if !self.cluster.runs(name) {
                return Ok(false);
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(format!("it was not ready within {SETTLE_TIMEOUT:?}"))
    }

    async fn wait_until_ready(&self, name: &str) -> Result<(), String> {
        match self.outcome(name).await? {
            true => Ok(()),
            false => Err(format!("{name} ended: {}", self.last_line(name))),
        }
    }

    fn data(&self, name: &str) -> PathBuf {
        self.cluster.data(name).expect("a member has a directory")
    }

    fn last_line(&self, name: &str) -> String {
        let text = fs::read_to_string(self.folder.join(name).join("member.log")).unwrap_or_default();
        text.lines().last().unwrap_or("no output").to_owned()
    }

    fn copy(&mut self, name: &str) -> Result<PathBuf, String> {
        self.copies += 1;
        let copy = self.folder.join(format!("copy-{}", self.copies));
        copy_all(&self.data(name), &copy).map_err(|e| format!("cannot copy its files: {e}"))?;
        Ok(copy)
    }

    /// Starts a member that lost data with the same command. It must be refused, and is then replaced.
    async fn must_be_refused(&mut self, name: &str) -> Result<bool, String> {
        self.start(name)?;
        match self.outcome(name).await? {
            true => Err("it took part although it had lost data".to_owned()),
            false => self.replace(name).await,
        }
    }

    /// Replaces a refused member, as its error message says.
    async fn replace(&mut self, name: &str) -> Result<bool, String> {
        if self.cluster.exit_code(name) != Some(REFUSED) {
            return Err(format!("it failed instead of being refused: {}", self.last_line(name)));
        }
        let program = std::env::current_exe().map_err(|e| e.to_string())?;
        let endpoints = self.cluster.endpoints().join(",");
        let output = tokio::process::Command::new(program)
            .args(["member", "replace", name, "--json", "--timeout", "30s", "--endpoints", &endpoints])
            .output()
            .await
            .map_err(|e| e.to_string())?;
        let said: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
        let (Some(token), Some(id)) = (said["token"].as_str(), said["id"].as_u64()) else {
            return Err(format!("it cannot be replaced: {}", String::from_utf8_lossy(&output.stderr)));
        };
        self.cluster.move_data(name, self.folder.join(format!("{name}-{id}.data")), token);
        self.start(name)?;
        self.wait_until_ready(name).await?;
        self.wait_until_it_votes(id).await?;
        Ok(true)
    }

    /// Waits until a member votes. Before that, a second fault could cost the quorum.
    async fn wait_until_it_votes(&self, id: u64) -> Result<(), String> {
        let begun = Instant::now();
        while begun.elapsed() < SETTLE_TIMEOUT {
            let list: Result<MemberListResponse, _> = grpc::call(
                &self.cluster.endpoints(),
                CALL_TIMEOUT,
                "/etcdserverpb.Cluster/MemberList",
                &MemberListRequest::default(),
            )
            .await;
            if list.is_ok_and(|list| list.members.iter().any(|member| member.id == id && !member.is_learner))
            {
                return Ok(());
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        Err(format!("its successor {id} did not vote within {SETTLE_TIMEOUT:?}"))
    }

    async fn twin_must_be_refused(&self, name: &str, copy: &Path) -> Result<bool, String> {
        let mut arguments = self.cluster.command_line(name);
        let at = arguments.iter().position(|argument| argument == "--data-dir").expect("each has one");
        arguments[at + 1] = copy.display().to_string();
        arguments
            .extend(["--listen-peers", "127.0.0.1:0", "--listen-clients", "127.0.0.1:0"].map(String::from));
        let program = std::env::current_exe().map_err(|e| e.to_string())?;
        let mut twin = Process::start(std::process::Command::new(program).args(arguments), None)
            .map_err(|e| e.to_string())?;
        let status = tokio::time::timeout(SETTLE_TIMEOUT, twin.ended()).await;
        let status = status
            .map_err(|_| "the second process was not refused".to_owned())?
            .map_err(|e| e.to_string())?;
        let _ = fs::remove_dir_all(copy);
        match status.code() {
            Some(REFUSED) => Ok(true),
            code => Err(format!("the second process ended with exit code {code:?} instead of {REFUSED}")),
        }
    }
}

/// Stops the clients of `synod probe`, and returns their judgement. Fails if their history is not valid.
async fn judgement(probe: Child) -> Result<Value, Failure> {
    if let Some(pid) = probe.id().and_then(|id| Pid::from_raw(i32::try_from(id).ok()?)) {
        // Ignore the error: the process may have ended after an error of its own.
        let _ = kill_process(pid, Signal::TERM);
    }
    let output = probe.wait_with_output().await;
    let output = output.map_err(|error| Failure::No(format!("`synod probe` gave no answer: {error}.")))?;
    let said: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    if output.status.success() {
        return Ok(said);
    }
    let model = &said["models"][0];
    let words = model["explanation"].as_str().or(model["words"].as_str()).unwrap_or("it has no judgement");
    Err(Failure::No(format!("The history of `synod probe`, history.jsonl, is not valid: {words}")))
}

fn copy_all(from: &Path, to: &Path) -> io::Result<()> {
    fs::create_dir_all(to)?;
    for entry in fs::read_dir(from)? {
        let entry = entry?;
        let target = to.join(entry.file_name());
        match entry.file_type()?.is_dir() {
            true => copy_all(&entry.path(), &target)?,
            false => drop(fs::copy(entry.path(), target)?),
        }
    }
    Ok(())
}

/// A way in which a log loses its end.
#[derive(Clone, Copy, Debug)]
enum Cut {
    /// Up to 4,096 bytes become zeros. Only peers can detect that.
    Overwrite,
    /// The file loses up to 4,096 bytes of its frames.
    Truncate,
    /// The last segment is deleted.
    Delete,
}

impl Cut {
    const ALL: [Cut; 3] = [Cut::Overwrite, Cut::Truncate, Cut::Delete];
}

fn cut_log(log: &Path, cut: Cut, rng: &mut Rng) -> io::Result<()> {
    let mut segments: Vec<PathBuf> =
        fs::read_dir(log)?.map(|entry| Ok(entry?.path())).collect::<io::Result<_>>()?;
    segments.retain(|path| path.extension().is_some_and(|extension| extension == "log"));
    segments.sort();
    for segment in segments.iter().rev() {
        let mut bytes = fs::read(segment)?;
        // The next segment is prepared in advance, and has no header yet.
        if bytes.first().is_some_and(|byte| *byte != 0) {
            let end = end_of_frames(&bytes);
            let from = end.saturating_sub(rng.between(1, 4096) as usize);
            match cut {
                Cut::Overwrite => bytes[from..end].fill(0),
                Cut::Truncate => bytes.truncate(from),
                Cut::Delete => return fs::remove_file(segment),
            }
            return fs::write(segment, bytes);
        }
    }
    Ok(())
}

/// Returns the end of a segment's frames. A reused file has older ones after them.
fn end_of_frames(segment: &[u8]) -> usize {
    let (mut end, mut sequence) = (SEGMENT_HEADER_BYTES, 0);
    while let Some(rest) = segment.get(end..)
        && let Some(header) = peek_frame_header(rest).ok().filter(|header| header.sequence > sequence)
    {
        (end, sequence) = (end + header.frame_len(), header.sequence);
    }
    end.min(segment.len())
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_protocols::NodeId;
    use synod_replica::frame::{FRAME_HEADER_BYTES, FrameKind, Place, seal_frame};
    use synod_replica::{ClusterId, SegmentId};

    #[test]
    fn a_cut_changes_the_newest_frames_and_not_a_prepared_segment() {
        const FRAME_BYTES: usize = 8192;
        let place =
            Place { cluster: ClusterId(1), node: NodeId(1), salt: 1, segment: SegmentId(1), offset: 0 };
        let mut segment = vec![1; SEGMENT_HEADER_BYTES];
        // The last frame is from an earlier use of the file.
        for sequence in [8, 9, 3] {
            let mut frame = vec![1; FRAME_BYTES];
            seal_frame(&mut frame, &place, FrameKind::Records, FRAME_BYTES - FRAME_HEADER_BYTES, sequence, 0);
            segment.extend(frame);
        }
        let log = tempfile::tempdir().expect("a directory");
        fs::write(log.path().join("00000001.log"), &segment).expect("written");
        fs::write(log.path().join("00000002.log"), [0; 4096]).expect("written");
        cut_log(log.path(), Cut::Overwrite, &mut Rng::new(1)).expect("cut");
        let cut = fs::read(log.path().join("00000001.log")).expect("read");
        let last_change = cut.iter().zip(&segment).rposition(|(new, old)| new != old);
        assert_eq!(last_change, Some(SEGMENT_HEADER_BYTES + 2 * FRAME_BYTES - 1));
    }
}
