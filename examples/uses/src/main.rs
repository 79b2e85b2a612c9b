//! Code that the six programs share: a cluster in this process with links that can be blocked, HTTP clients,
//! and the output.

mod client;
mod cluster;
mod exchange;

pub use client::Client;
pub use cluster::{Cluster, Member, N1, N2, N3};
pub use exchange::Error;

use std::process::ExitCode;
use std::thread::sleep;
use std::time::{Duration, Instant};

/// Timeout of every step. It is long enough for a busy machine.
const TIMEOUT: Duration = Duration::from_secs(120);
/// Pause between two attempts.
const PAUSE: Duration = Duration::from_millis(10);

/// Result of a scenario: the program's guarantee to its users was kept or broken.
pub enum Ending {
    /// Kept, with an explanation.
    Kept(&'static str),
    /// Broken, with an explanation.
    Broken(&'static str),
}

/// Half of a program: the consistency level, and the scenario to run with it.
pub type Half = (&'static str, fn(&Cluster) -> Result<Ending, Error>);

/// Runs both scenarios on one cluster: with the level that the program needs, and with the level below.
/// Succeeds if the first keeps the guarantee and the second breaks it.
pub fn tell(title: &str, (level, enough): Half, (below, too_little): Half) -> ExitCode {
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
pub fn eventually<T>(what: &str, mut ask: impl FnMut() -> Result<Option<T>, Error>) -> Result<T, Error> {
    let begun = Instant::now();
    while begun.elapsed() < TIMEOUT {
        if let Some(found) = ask()? {
            return Ok(found);
        }
        sleep(PAUSE);
    }
    Err(Error::Broken(format!("after {TIMEOUT:?} still not: {what}")))
}
