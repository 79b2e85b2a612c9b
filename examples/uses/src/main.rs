//! Six uses of a replicated store. The argument selects one of the [`stories`], which share a cluster in this
//! process with links that can be blocked, HTTP clients, and the output.

mod client;
mod cluster;
mod exchange;
mod stories;

use client::Client;
use cluster::{Cluster, N1, N2, N3};
use exchange::Error;
use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Timeout of every step. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(10);

/// Result of a scenario: the story's guarantee to its users was kept or broken.
enum Ending {
    /// Kept, with an explanation.
    Kept(&'static str),
    /// Broken, with an explanation.
    Broken(&'static str),
}

/// Half of a story: the consistency level, and the scenario to run with it.
type Half = (&'static str, fn(&Cluster) -> Result<Ending, Error>);

fn main() -> ExitCode {
    let wanted = std::env::args().nth(1).unwrap_or_default();
    let Some((_, run)) = stories::ALL.into_iter().find(|(name, _)| *name == wanted) else {
        eprintln!("Name a story: {}.", stories::ALL.map(|(name, _)| name).join(", "));
        return ExitCode::from(2);
    };
    run()
}

/// Runs both scenarios on one cluster: with the level that the story needs, and with the level below.
/// Succeeds if the first keeps the guarantee and the second breaks it.
fn tell(title: &str, (level, enough): Half, (below, too_little): Half) -> ExitCode {
    println!("{title}\n");
    let told = Cluster::start().and_then(|cluster| {
        println!("{level}");
        let kept = matches!(half(&cluster, enough)?, Ending::Kept(_));
        println!("\nOne level below: {below}");
        let broken = matches!(half(&cluster, too_little)?, Ending::Broken(_));
        cluster.stop()?;
        Ok(kept && broken)
    });
    match told {
        Ok(true) => ExitCode::SUCCESS,
        Ok(false) => {
            eprintln!("\nThat is not how this story goes: a mistake, which we would like to hear of.");
            ExitCode::FAILURE
        }
        Err(error) => {
            eprintln!("\nThe story could not be told to its end: {error}");
            ExitCode::FAILURE
        }
    }
}

fn half(cluster: &Cluster, story: fn(&Cluster) -> Result<Ending, Error>) -> Result<Ending, Error> {
    let ending = story(cluster)?;
    match ending {
        Ending::Kept(how) => println!("  => kept: {how}"),
        Ending::Broken(how) => println!("  => BROKEN: {how}"),
    }
    Ok(ending)
}

/// Prints a line about the scenario.
#[macro_export]
macro_rules! say {
    ($($words:tt)*) => { println!("  {}", format_args!($($words)*)) };
}

/// Repeats `ask` until it returns a value. Fails after a timeout.
fn eventually<T>(what: &str, mut ask: impl FnMut() -> Result<Option<T>, Error>) -> Result<T, Error> {
    let begun = Instant::now();
    while begun.elapsed() < TIMEOUT {
        if let Some(found) = ask()? {
            return Ok(found);
        }
        sleep(PAUSE);
    }
    Err(Error::Broken(format!("after {TIMEOUT:?} still not: {what}")))
}
