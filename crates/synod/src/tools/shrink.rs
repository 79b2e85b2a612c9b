//! `synod shrink`: reduces a failing run to a minimal one and explains it.

use crate::common::failure::{Done, Failure};
use crate::common::progress::Progress;
use crate::tools::sim::{Run, address, page_line, save, script, simulate};
use clap::Args;
use std::io::Write;
use std::path::PathBuf;
use synod_sim::{NoTrace, Story};

pub const EXAMPLE: &str = "\
Examples:
  # This fault breaks Raft by design: a majority of the disks loses synced data
  synod shrink --nodes 3 --swarm=majority-lies --out small.synod
  synod shrink --script small.synod --html story.html

The command removes nodes, faults, requests and time from a failing run, as long
as the same guarantee is violated. Then it explains the rest in words.";

/// Options of `synod shrink`.
#[derive(Args, Debug)]
pub struct Shrink {
    #[command(flatten)]
    pub run: Run,
    /// File for the reduced script
    #[arg(long, value_name = "FILE")]
    pub out: Option<PathBuf>,
    /// HTML file for the explanation, with a diagram
    #[arg(long, value_name = "FILE")]
    pub html: Option<PathBuf>,
}

pub fn run(options: &Shrink) -> Done {
    let original = script(&options.run)?;
    if original.schedule.is_some() {
        return Err(Failure::Usage(
            "A schedule cannot be reduced: `synod prove` already prints a shortest one.".into(),
        ));
    }
    let progress = Progress::spinner();
    // Refuses a script with an unknown protocol.
    simulate(&original, &mut NoTrace)?;
    let run = |candidate: &_| simulate(candidate, &mut NoTrace).expect("the protocol is known");
    let shrunk = synod_sim::shrink(&original, run, |best, runs| {
        let nodes = best.nodes;
        let lines = best.actions.len();
        let until = best.until;
        progress.set_message(format!("{nodes} nodes, {lines} lines, {until} after {runs} runs"));
        true
    });
    drop(progress);
    let Some(shrunk) = shrunk else {
        return Err(Failure::No(
            "This run violates no guarantee, so there is nothing to reduce. `synod sim --seeds 1000` looks \
             for runs that do."
                .into(),
        ));
    };
    let small = shrunk.script;
    let mut story = Story::default();
    let outcome = simulate(&small, &mut story)?;
    println!(
        "{} is violated with {} nodes, {} lines and {}; before: {} nodes, {} lines, {} ({} runs)\n",
        shrunk.promise,
        small.nodes,
        small.actions.len(),
        small.until,
        original.nodes,
        original.actions.len(),
        original.until,
        shrunk.runs
    );
    println!("{small}\n{}", story.text(&outcome));
    println!("{}", page_line(&address(&outcome)));
    if let Some(path) = &options.out {
        save(path, |file| file.write_all(small.to_string().as_bytes()))?;
    }
    if let Some(path) = &options.html {
        save(path, |file| file.write_all(story.html(&outcome).as_bytes()))?;
    }
    Ok(())
}
