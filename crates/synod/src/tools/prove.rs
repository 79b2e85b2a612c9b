//! `synod prove`: checks every schedule of a protocol within bounds.

use crate::common::arguments::size;
use crate::common::failure::Failure;
use crate::common::progress::Progress;
use crate::common::runtime::{asked_to_stop, block_on};
use crate::tools::sim::{address, page_line, save, simulate, threads};
use clap::Args;
use serde_json::{Value, json};
use std::io::Write;
use std::path::PathBuf;
use std::process::ExitCode;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};
use synod_lab::lessons;
use synod_server::parse_duration;
use synod_sim::{Answer, Bounds, Coverage, NoTrace, Proof, REQUESTS_MAX, Report, Search};

pub const EXAMPLE: &str = "\
Examples:
  # All proofs of Raft, and one of them with other bounds
  synod prove raft
  synod prove raft --case failover --requests x,y --crashes 0 --stalls 0
  # Known negative results
  synod prove 2pc --case blocking
  synod prove 3pc --case partition
  synod prove raft/old_term_counted --case diverged --out lost.synod
  synod sim --script lost.synod

Each case has a starting state and default bounds, which the options replace.
Losses, reorderings and partitions need no bounds, unless a case assumes a
timely network. See docs/reference/proofs.md.

Exit codes:
  0  holds: all states within the bounds were visited
  1  violated: a shortest schedule is printed
  2  the command line is invalid
  3  incomplete: the search was stopped by a limit or by Ctrl-C, or has not
     reached a required situation";

const VIOLATED: u8 = 1;
const INCOMPLETE: u8 = 3;

/// True after Ctrl-C, which ends the search with a report of what it has covered.
static IS_INTERRUPTED: AtomicBool = AtomicBool::new(false);

/// Options of `synod prove`.
#[derive(Args, Debug)]
pub struct Prove {
    /// Protocol: raft, multi-paxos, zab, viewstamped, paxos (one value), 2pc, 3pc or saga; or Raft without a
    /// rule, such as raft/old_term_counted
    pub protocol: String,
    /// Name of one proof [default: all but the known negative results]
    #[arg(long, value_name = "NAME")]
    pub case: Option<String>,
    #[command(flatten)]
    pub bounds: BoundOptions,
    /// Time after which each search stops [default: no limit]
    #[arg(long = "for", value_name = "TIME", value_parser = parse_duration)]
    pub span: Option<Duration>,
    /// Estimated memory at which each search stops
    #[arg(long, value_name = "SIZE", default_value = "4GiB", value_parser = size)]
    pub memory_max: usize,
    /// Number of threads [default: the number of cores]
    #[arg(long, value_name = "NUMBER", value_parser = clap::value_parser!(u16).range(1..=1024))]
    pub threads: Option<u16>,
    /// File for the script of a counterexample
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// Print the result of each case as JSON
    #[arg(long)]
    pub json: bool,
}

/// Replacements for the default bounds.
#[derive(Args, Debug)]
pub struct BoundOptions {
    /// Requests of clients, separated by commas. A log has the commands x, y and z, and read, transfer,
    /// remove-follower and remove-leader
    #[arg(long, value_name = "WORD", value_delimiter = ',', help_heading = "Bounds")]
    pub requests: Option<Vec<String>>,
    /// Number of timers that fire
    #[arg(long, value_name = "NUMBER", help_heading = "Bounds")]
    pub timeouts: Option<u8>,
    /// Number of new terms, ballots, epochs or views of a log [default: grows with --timeouts]
    #[arg(long, value_name = "NUMBER", help_heading = "Bounds")]
    pub elections: Option<u8>,
    /// Number of times that a member pauses for an election timeout
    #[arg(long, value_name = "NUMBER", help_heading = "Bounds")]
    pub pauses: Option<u8>,
    /// Number of messages that change their receiver a second time
    #[arg(long, value_name = "NUMBER", help_heading = "Bounds")]
    pub duplicates: Option<u8>,
    /// Number of times that a disk delays its syncs
    #[arg(long, value_name = "NUMBER", help_heading = "Bounds")]
    pub stalls: Option<u8>,
    /// Number of crashes. Members may restart, except in the case `blocking`
    #[arg(long, value_name = "NUMBER", help_heading = "Bounds")]
    pub crashes: Option<u8>,
}

pub fn run(options: &Prove) -> Result<ExitCode, Failure> {
    std::thread::spawn(|| {
        block_on(asked_to_stop());
        IS_INTERRUPTED.store(true, Ordering::Relaxed);
    });

    let mut code = 0;
    for proof in select(options)? {
        if IS_INTERRUPTED.load(Ordering::Relaxed) {
            return Ok(INCOMPLETE.into());
        }
        let began = Instant::now();
        let report = check(options, &proof, began);
        let seconds = began.elapsed().as_secs_f64();
        let page = match &report.answer {
            Answer::Violated(found) => Some(address(&simulate(&found.script, &mut NoTrace)?)),
            Answer::Holds | Answer::Incomplete(_) => None,
        };
        if options.json {
            println!("{}", to_json(&report, seconds, page));
        } else {
            println!("{report}  took       {seconds:.1} s");
            println!("{}", page.map(|page| format!("  {}", page_line(&page))).unwrap_or_default());
        }
        match report.answer {
            Answer::Holds => {}
            Answer::Incomplete(_) => code = INCOMPLETE,
            Answer::Violated(found) => {
                if let Some(path) = &options.out {
                    save(path, |file| write!(file, "{}", found.script))?;
                }
                return Ok(VIOLATED.into());
            }
        }
    }
    Ok(code.into())
}

/// Returns the proofs that the options ask for, with their bounds.
fn select(options: &Prove) -> Result<Vec<Proof>, Failure> {
    let protocol = if options.protocol == "paxos" { "single-paxos" } else { &options.protocol };
    let unknown = |error| Failure::Usage(format!("{error}, {}", lessons::LESSONS.join(", ")));
    let mut proofs = lessons::proofs(protocol).map_err(unknown)?;
    if let Some(name) = &options.case {
        synod_sim::case(&proofs, name).map_err(|error| Failure::Usage(error.to_string()))?;
    }
    for proof in proofs.iter().filter(|proof| proof.is_negative && options.case.is_none()) {
        eprintln!("Skipping `--case {}`, which {protocol} is known to violate.", proof.case);
    }
    proofs.retain(|proof| options.case.as_ref().map_or(!proof.is_negative, |name| name == proof.case));
    for proof in &mut proofs {
        proof.bounds = bounds(&options.bounds, proof).map_err(Failure::Usage)?;
    }
    Ok(proofs)
}

fn bounds(given: &BoundOptions, proof: &Proof) -> Result<Bounds, String> {
    let usual = &proof.bounds;
    let mut requests = given.requests.clone().unwrap_or_else(|| usual.requests.clone());
    requests.retain(|word| !word.is_empty());
    if let Some(word) = requests.iter().find(|word| !proof.words.contains(word)) {
        return Err(format!("There is no request `{word}`. Use {}.", proof.words.join(", ")));
    }
    if requests.len() > REQUESTS_MAX {
        return Err(format!("There are {} requests. Use at most {REQUESTS_MAX}.", requests.len()));
    }
    if proof.is_timely() && given.pauses.max(given.stalls) > Some(0) {
        return Err(format!(
            "The case `{}` assumes that nothing is slow. Remove --pauses and --stalls.",
            proof.case
        ));
    }
    if usual.timeouts == u8::MAX && given.timeouts.is_some() {
        return Err(format!(
            "The case `{}` needs all timeouts to let time pass. Remove --timeouts.",
            proof.case
        ));
    }
    if usual.elections.is_none() && given.elections.is_some() {
        return Err("Only the replicated logs count elections. Remove --elections.".into());
    }
    let timeouts = given.timeouts.unwrap_or(usual.timeouts);
    let elections =
        usual.elections.map(|count| count.saturating_add(timeouts.saturating_sub(usual.timeouts)));
    let crashes = given.crashes.unwrap_or(usual.crashes);
    Ok(Bounds {
        requests,
        timeouts,
        elections: given.elections.or(elections),
        pauses: given.pauses.unwrap_or(usual.pauses),
        duplicates: given.duplicates.unwrap_or(usual.duplicates),
        stalls: given.stalls.unwrap_or(usual.stalls),
        crashes,
        restarts: if usual.restarts < usual.crashes { usual.restarts } else { crashes },
        partitions: usual.partitions,
    })
}

fn check<'a>(options: &Prove, proof: &'a Proof, began: Instant) -> Report<'a> {
    let progress = Progress::spinner();
    let bar = progress.clone();
    let case = proof.case;
    let watch = |coverage: &Coverage| {
        let Coverage { states, depth, memory_bytes, .. } = coverage;
        bar.set_message(format!("{case}: {states} states, depth {depth}, {} MiB", memory_bytes >> 20));
        options.span.is_none_or(|span| began.elapsed() < span) && !IS_INTERRUPTED.load(Ordering::Relaxed)
    };
    proof.check(&Search {
        threads: threads(options.threads.map(usize::from)),
        memory_bytes_max: options.memory_max,
        watch: &watch,
        on_thread: &|| lessons::enable(&options.protocol),
        ..Search::default()
    })
}

fn to_json(report: &Report<'_>, seconds: f64, page: Option<String>) -> Value {
    let Report { proof, answer, coverage } = report;
    let Bounds { requests, timeouts, elections, pauses, duplicates, stalls, crashes, restarts, partitions } =
        &proof.bounds;
    let mut value = json!({
        "protocol": proof.protocol, "case": proof.case, "answer": answer.name(),
        "members": proof.members(), "start": proof.start,
        "bounds": {
            "requests": requests, "timeouts": timeouts, "elections": elections, "pauses": pauses,
            "duplicates": duplicates, "stalls": stalls, "crashes": crashes, "restarts": restarts,
            "partitions": partitions,
        },
        "exercised": report.exercised(), "invariants": report.invariants(), "untested": report.untested(),
        "assumptions": proof.assumptions(), "situations": coverage.situations,
        "states": coverage.states, "depth": coverage.depth, "seconds": seconds,
        "collision-probability": coverage.collision_probability(),
    });
    match answer {
        Answer::Holds => {}
        Answer::Incomplete(why) => value["reason"] = json!(why),
        Answer::Violated(found) => {
            value["counterexample"] = json!({
                "invariant": found.broken.invariant, "detail": found.broken.detail, "story": found.story,
                "script": found.script.to_string(), "address": page,
            });
        }
    }
    value
}
