//! Demonstration: three replicas in processes of their own. The leader is killed while deposits are made, and
//! restarts.

use std::error::Error;
use std::fs;
use std::io::{BufRead, BufReader, Write};
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, ChildStdout, Command, Stdio};
use std::thread::sleep;
use std::time::{Duration, Instant};

const DEPOSITS: u64 = 300;
/// Timeout of every step. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);

/// Runs the demonstration. Fails if a deposit was lost or made twice.
pub fn run() -> Result<(), Box<dyn Error>> {
    let directory = std::env::temp_dir().join(format!("synod-embed-{}", std::process::id()));
    fs::create_dir_all(&directory)?;
    let result = show(&directory);
    fs::remove_dir_all(&directory)?;
    result
}

fn show(directory: &Path) -> Result<(), Box<dyn Error>> {
    let mut bank = Processes::start(directory)?;
    println!("three members run, and {} leads", name(bank.leader()?));

    bank.pay_in(DEPOSITS / 2)?;
    let victim = bank.leader()?;
    let unanswered = bank.new_deposit(victim)?;
    writeln!(bank.running[victim].as_mut().ok_or("it does not run")?.input, "{unanswered}")?;
    bank.kill(victim)?;
    println!("{} deposits were answered; killed {} with SIGKILL during the next", DEPOSITS / 2, name(victim));
    bank.surely((victim + 1) % 3, &unanswered)?;
    println!("repeated that deposit at {}, with the same request id", name((victim + 1) % 3));
    bank.pay_in(DEPOSITS / 2 - 1)?;
    println!("{DEPOSITS} deposits were answered; {} leads now", name(bank.leader()?));

    bank.up(victim)?;
    println!("started {} again, with its directory", name(victim));
    for member in 0..3 {
        let total = bank.surely(member, "total")?;
        println!("{} says: {total}", name(member));
        if total != format!("{DEPOSITS} from {DEPOSITS} deposits") {
            return Err(format!("{DEPOSITS} deposits of 1 were made, but the bank has {total}").into());
        }
    }
    println!("nothing that was answered is lost, and nothing was done twice");
    Ok(())
}

/// The members' processes.
struct Processes {
    members: Vec<String>,
    directories: Vec<PathBuf>,
    running: Vec<Option<Process>>,
}

struct Process {
    child: Child,
    input: ChildStdin,
    output: BufReader<ChildStdout>,
}

impl Processes {
    fn start(directory: &Path) -> Result<Processes, Box<dyn Error>> {
        let addresses = synod_embed::local_addresses(3)?;
        let members = addresses.iter().enumerate().map(|(i, at)| format!("{}={at}", name(i))).collect();
        let directories = (0..3).map(|i| directory.join(name(i))).collect();
        let mut bank = Processes { members, directories, running: (0..3).map(|_| None).collect() };
        for i in 0..3 {
            bank.up(i)?;
        }
        Ok(bank)
    }

    fn up(&mut self, i: usize) -> Result<(), Box<dyn Error>> {
        let mut child = Command::new(std::env::current_exe()?)
            .args(["member", &name(i)])
            .arg(&self.directories[i])
            .args(&self.members)
            .stdin(Stdio::piped())
            .stdout(Stdio::piped())
            .stderr(Stdio::null())
            .spawn()?;
        let input = child.stdin.take().ok_or("no standard input")?;
        let output = BufReader::new(child.stdout.take().ok_or("no standard output")?);
        self.running[i] = Some(Process { child, input, output });
        Ok(())
    }

    fn kill(&mut self, i: usize) -> Result<(), Box<dyn Error>> {
        let mut process = self.running[i].take().ok_or("it does not run")?;
        process.child.kill()?;
        process.child.wait()?;
        Ok(())
    }

    /// Sends a line to a running member and returns its answer.
    fn ask(&mut self, i: usize, line: &str) -> Result<String, Box<dyn Error>> {
        let process = self.running[i].as_mut().ok_or("it does not run")?;
        writeln!(process.input, "{line}")?;
        let mut answer = String::new();
        process.output.read_line(&mut answer)?;
        Ok(answer.trim_end().to_owned())
    }

    /// Like [`Processes::ask`], but repeats the line until the member answers `ok`.
    fn surely(&mut self, i: usize, line: &str) -> Result<String, Box<dyn Error>> {
        let begun = Instant::now();
        loop {
            let answer = self.ask(i, line)?;
            if let Some(text) = answer.strip_prefix("ok ") {
                return Ok(text.to_owned());
            }
            if begun.elapsed() > TIMEOUT {
                return Err(format!("{} does not do {line:?}: {answer}", name(i)).into());
            }
            sleep(Duration::from_millis(20));
        }
    }

    /// Returns the leader, once all running members agree on it.
    fn leader(&mut self) -> Result<usize, Box<dyn Error>> {
        let begun = Instant::now();
        while begun.elapsed() < TIMEOUT {
            let mut known = Vec::new();
            for i in 0..3 {
                if self.running[i].is_some() {
                    known.push(self.surely(i, "leader")?);
                }
            }
            let leader =
                (0..3).find(|i| self.running[*i].is_some() && known.iter().all(|text| *text == name(*i)));
            match leader {
                Some(leader) => return Ok(leader),
                None => sleep(Duration::from_millis(20)),
            }
        }
        Err("the members do not agree on a leader".into())
    }

    /// Returns the line for a deposit of 1, with a new request id from the member `i`.
    fn new_deposit(&mut self, i: usize) -> Result<String, Box<dyn Error>> {
        Ok(format!("once {} deposit savings 1", self.surely(i, "id")?))
    }

    /// Makes this number of deposits, through the running members in turn.
    fn pay_in(&mut self, deposits: u64) -> Result<(), Box<dyn Error>> {
        let running: Vec<usize> = (0..3).filter(|i| self.running[*i].is_some()).collect();
        for (_, &i) in (0..deposits).zip(running.iter().cycle()) {
            let deposit = self.new_deposit(i)?;
            self.surely(i, &deposit)?;
        }
        Ok(())
    }
}

impl Drop for Processes {
    fn drop(&mut self) {
        for process in self.running.iter_mut().flatten() {
            let _ = process.child.kill();
            let _ = process.child.wait();
        }
    }
}

fn name(i: usize) -> String {
    format!("n{}", i + 1)
}
