//! Commands of the Cargo feature `tools`: the demo, the page, the simulator, the checker and the test tools.

mod bench;
mod check;
mod demo;
mod flp;
mod lab;
mod lines;
mod log;
mod prefix;
mod prove;
mod shrink;
mod sim;
pub mod supervisor;
mod test;

use crate::common::failure::Failure;
use crate::development_build;
use clap::Subcommand;
use std::process::ExitCode;
use std::time::Duration;

/// Time after which a simulation is long enough to recommend an optimised build.
const LONG_SIMULATION: Duration = Duration::from_secs(2);

#[derive(Subcommand, Debug)]
pub enum Tool {
    /// Start a cluster of three processes and the laboratory page (the default)
    #[command(after_help = demo::EXAMPLE)]
    Demo(demo::Demo),
    /// Serve the laboratory page without a live cluster
    #[command(after_help = lab::EXAMPLE)]
    Lab(lab::LabOptions),
    /// Show the FLP impossibility result: an adversary keeps Paxos from deciding
    #[command(after_help = flp::EXAMPLE)]
    Flp(flp::Flp),
    /// Simulate a cluster under faults and check its guarantees
    #[command(after_help = sim::EXAMPLE)]
    Sim(sim::Sim),
    /// Check a protocol's code in every schedule of messages and faults, within bounds
    #[command(after_help = prove::EXAMPLE)]
    Prove(prove::Prove),
    /// Reduce a failing simulation to a minimal one, and explain it
    #[command(after_help = shrink::EXAMPLE)]
    Shrink(shrink::Shrink),
    /// Check which consistency models a recorded history satisfies
    #[command(after_help = check::EXAMPLE)]
    Check(check::Check),
    /// Test Synod, etcd, ZooKeeper, Consul, PostgreSQL or your own system under faults
    #[command(after_help = test::EXAMPLE)]
    Test(Box<test::Test>),
    /// Measure the throughput and latency of Synod, etcd, ZooKeeper or Consul
    #[command(after_help = bench::EXAMPLE)]
    Bench(bench::Bench),
}

/// Runs a tool, and returns its exit code.
pub fn run(tool: Tool) -> Result<ExitCode, Failure> {
    if let Some(notice) = development_build::NOTICE {
        warn_if_slow(&tool, notice);
    }
    match tool {
        Tool::Check(options) => return Ok(check::run(&options)),
        Tool::Test(options) => return Ok(test::run(&options)),
        Tool::Prove(options) => return prove::run(&options),
        Tool::Demo(options) => demo::run(&options)?,
        Tool::Lab(options) => lab::run(&options)?,
        Tool::Sim(options) => sim::run(&options)?,
        Tool::Shrink(options) => shrink::run(&options)?,
        Tool::Flp(options) => flp::run(&options)?,
        Tool::Bench(options) => bench::run(&options)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Returns the exit code for wrong flags of `check` or `test`, because the usual one would look like a
/// verdict on a history.
pub fn code_without_verdict() -> Option<ExitCode> {
    let command = std::env::args_os().nth(1).unwrap_or_default();
    (command == "check" || command == "test").then(|| check::UNUSABLE.into())
}

/// Prints the notice at once if speed affects the tool's result, and for a simulation once it takes long.
fn warn_if_slow(tool: &Tool, notice: &'static str) {
    let warn = move || eprintln!("synod: {notice}");
    match tool {
        Tool::Bench(_) | Tool::Check(_) => warn(),
        Tool::Sim(_) | Tool::Shrink(_) | Tool::Flp(_) => {
            std::thread::spawn(move || {
                std::thread::sleep(LONG_SIMULATION);
                crate::common::progress::suspend(warn);
            });
        }
        Tool::Demo(_) | Tool::Lab(_) | Tool::Prove(_) | Tool::Test(_) => {}
    }
}
