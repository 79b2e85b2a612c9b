//! `synod flp`: the impossibility result of Fischer, Lynch and Paterson, shown on Paxos. Randomisation and
//! bounded delays are the two ways around it.

use crate::common::failure::Done;
use crate::common::progress::Progress;
use crate::table;
use clap::Args;
use serde_json::{Value, json};
use std::time::Duration;
use synod_protocols::ben_or::BenOr;
use synod_protocols::paxos::Paxos;
use synod_sim::flp::{Findings, Run, TIMEOUT_MS, Turn};

pub const EXAMPLE: &str = "\
Examples:
  synod flp
  synod flp --steps 100000 --seeds 200 --limit 20
  synod flp --json

Fischer, Lynch and Paterson proved that no deterministic protocol can guarantee
a decision if messages may take any time and one process may crash. Here an
adversary chooses the order of the messages. It delivers every message, but
Paxos never decides. Randomisation (Ben-Or) or bounded delays end this.";

/// Options of `synod flp`.
#[derive(Args, Debug)]
pub struct Flp {
    /// Number of steps in which the adversary keeps Paxos from deciding
    #[arg(long, value_name = "NUMBER", default_value_t = 500,
          value_parser = clap::value_parser!(u64).range(1..=10_000_000))]
    pub steps: u64,
    /// Number of runs of the randomised protocol, and of Paxos with bounded delays
    #[arg(long, value_name = "NUMBER", default_value_t = 10,
          value_parser = clap::value_parser!(u64).range(1..=100_000))]
    pub seeds: u64,
    /// Number of retries of the proposers in the exhaustive search, at most 2
    #[arg(long = "retries", value_name = "NUMBER", default_value_t = 0,
          value_parser = clap::value_parser!(u8).range(0..=2))]
    pub wakes: u8,
    /// Number of the adversary's choices to print
    #[arg(long = "limit", value_name = "NUMBER", default_value_t = 6)]
    pub show: usize,
    /// Print the result as JSON
    #[arg(long)]
    pub json: bool,
}

/// Maximum number of rounds that are printed.
const ROUNDS_SHOWN_MAX: u64 = 20;

pub fn run(options: &Flp) -> Done {
    let progress = Progress::spinner();
    let found =
        Findings::of(options.steps, options.seeds, options.wakes, &|activity| progress.set_message(activity));
    drop(progress);
    if options.json {
        println!("{}", report(options, &found));
    } else {
        print_findings(options, &found);
    }
    Ok(())
}

fn print_findings(options: &Flp, found: &Findings) {
    println!(
        "Three processes without clocks: n1 proposes 0, n2 proposes 1. A slow process cannot be told from a \
         crashed one."
    );
    println!("\n1. Possible decisions from each start");
    for (valence, value) in found.same.iter().zip([0, 1]) {
        println!("   both propose {value}     {valence}, retries: {}", options.wakes);
    }
    let [zero, one] = &found.open;
    println!(
        "   0 and 1            bivalent: {} steps can decide 0, {} other steps 1",
        zero.len(),
        one.len()
    );
    tell_of_paxos(options, &found.paxos);
    tell_of_coins(&found.coins);
    println!("\n4. Paxos with bounded delays; the first timeout of a proposer is {TIMEOUT_MS} ms");
    let rows = found.bounded.iter().map(|(delay_ms, decided)| {
        let at = |i: usize| decided.get(i).map_or(0, Duration::as_millis);
        let result = format!(
            "{} of {} runs decided, median {} ms, maximum {} ms",
            decided.len(),
            options.seeds,
            at(decided.len() / 2),
            at(decided.len().saturating_sub(1))
        );
        row![" ", format!("{delay_ms} ms per message"), result]
    });
    print!("{}", table::format_with_numbers(rows, 1..2));
    println!(
        "   The timeout doubles with every attempt, so the bound need not be known. Without a bound, see 2."
    );
}

fn tell_of_paxos(options: &Flp, run: &Run<Paxos>) {
    println!("\n2. The adversary against Paxos");
    match (run.last.decided(), &run.bivalence) {
        (Some(decided), _) => println!("   {} is decided after {} steps", u8::from(decided), run.steps),
        (None, None) => {
            println!("   {} steps, no decision; no schedules for both decisions were found", run.steps)
        }
        (None, Some([zero, one])) => {
            println!("   {} steps and {} ballots, no decision", run.steps, run.rounds);
            println!(
                "   still bivalent: {} more steps can decide 0, {} other steps 1",
                zero.len(),
                one.len()
            );
        }
    }
    let [n1, n2, n3] = run.served;
    println!(
        "   fair: {n1}, {n2} and {n3} steps of the processes; every message was delivered within {} steps",
        run.waited_max
    );
    for turn in run.turns.iter().filter(|turn| !turn.before.is_empty()).take(options.show) {
        println!("     Next is {}. It would fix the decision, so the adversary first delivers", turn.due);
        turn.before.iter().for_each(|step| println!("       {step}"));
    }
}

fn tell_of_coins(runs: &[Run<BenOr>]) {
    println!("\n3. The same adversary against Ben-Or's randomised protocol, {} runs", runs.len());
    let mut rounds: Vec<u64> = runs.iter().map(|run| run.rounds).collect();
    rounds.sort_unstable();
    let rows = (1..=rounds[rounds.len() - 1].min(ROUNDS_SHOWN_MAX)).map(|round| {
        let count = rounds.iter().filter(|r| **r == round).count();
        row![" ", format!("decided in round {round}"), count, "▇".repeat(count * 50 / rounds.len())]
    });
    print!("{}", table::format_with_numbers(rows, 2..3));
    let open = runs.iter().filter(|run| run.last.decided().is_none()).count();
    println!(
        "   median {}, maximum {}, undecided {open}",
        rounds[rounds.len() / 2],
        rounds[rounds.len() - 1]
    );
}

fn report(options: &Flp, found: &Findings) -> Value {
    let run = &found.paxos;
    let turn =
        |turn: &Turn| json!({"member": turn.member.to_string(), "due": turn.due, "before": turn.before});
    let millis = |times: &[Duration]| -> Vec<f64> { times.iter().map(|t| t.as_secs_f64() * 1e3).collect() };
    json!({
        "beginnings": {
            "both_want_0": found.same[0].to_string(),
            "both_want_1": found.same[1].to_string(),
            "retries": options.wakes,
            "steps_to_0": found.open[0].len(),
            "steps_to_1": found.open[1].len(),
        },
        "paxos": {
            "steps": run.steps,
            "ballots": run.rounds,
            "decided": run.last.decided().map(u8::from),
            "open": run.bivalence.is_some(),
            "served": run.served,
            "waited-steps-max": run.waited_max,
            "turns": run.turns.iter().take(options.show).map(turn).collect::<Vec<_>>(),
        },
        "ben-or": {
            "rounds": found.coins.iter().map(|run| run.rounds).collect::<Vec<_>>(),
            "undecided": found.coins.iter().filter(|run| run.last.decided().is_none()).count(),
        },
        "bounded": found.bounded.iter().map(|(delay_ms, times)| {
            json!({"delay-ms": delay_ms, "decided-ms": millis(times)})
        }).collect::<Vec<_>>(),
    })
}
