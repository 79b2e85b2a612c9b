//! A name service: names are read often, at every member, and rarely changed.
//!
//! It needs *sequential* consistency. All changes have one order, every reader sees them in that order, and
//! no session goes back in time. The nearest member answers reads, even during a partition. Stale reads do no
//! harm: an address that was read a second ago may be just as old.
//!
//! Two operators take machines out of service. Each follows the same rule: take out your own machine, then
//! check that another one is left; if not, put yours back. With one order, one of the changes comes second,
//! and its operator sees the first.
//!
//! One level below, *causal*, concurrent changes have no order. Each operator still sees the other's machine
//! in service.

use crate::{Client, Cluster, Ending, Error, N1, N2, N3, eventually, say, tell};
use std::process::ExitCode;

pub fn run() -> ExitCode {
    tell(
        "The shop runs on two machines, blue and green, and both need a new disk",
        ("Sequential: changes have one order, and a member that cannot know it makes none", |cluster| {
            take_both_out(cluster, "machines", "sequential")
        }),
        ("causal: changes that do not know of each other have none", |cluster| {
            take_both_out(cluster, "machines-below", "causal")
        }),
    )
}

/// Takes a machine out of service if another one stays. Returns true if it did.
fn take_out(operator: &mut Client, mine: &str, other: &str) -> Result<bool, Error> {
    operator.put(mine, "out")?;
    if operator.get(other)?.as_deref() == Some("serves") {
        return Ok(true);
    }
    operator.put(mine, "serves")?;
    Ok(false)
}

fn take_both_out(cluster: &Cluster, keyspace: &str, model: &str) -> Result<Ending, Error> {
    cluster.create(keyspace, model)?;
    let mut olga = cluster.client(N1, keyspace);
    let mut pete = cluster.client(N3, keyspace);
    let mut shopper = cluster.client(N3, keyspace);
    for machine in ["blue", "green"] {
        olga.put(machine, "serves")?;
        eventually("n3 knows the machine", || shopper.get(machine))?;
    }
    cluster.cut_n3_off()?;
    say!("Both serve. n3 is cut off from n1 and n2.");

    let blue_is_out = take_out(&mut olga, "blue", "green")?;
    say!("Olga, at n1, takes blue out: {}.", told(blue_is_out));
    let green_is_out = match take_out(&mut pete, "green", "blue") {
        Ok(done) => {
            say!("Pete, at n3, takes green out: {}.", told(done));
            done
        }
        Err(Error::Refused { message, .. }) => {
            say!("Pete, at n3, takes green out: refused ({message}).");
            false
        }
        Err(error) => return Err(error),
    };
    let blue = shopper.get("blue")?.unwrap_or_default();
    say!("A shopper looks blue up at n3: it {blue}. (Out of date, and harmless: green is asked next.)");

    cluster.heal()?;
    if !green_is_out {
        let done = take_out(&mut pete, "green", "blue")?;
        say!("The link is mended, and Pete tries again: {}.", told(done));
    }
    ending(cluster, keyspace)
}

/// Counts the machines in service, once all members agree.
fn ending(cluster: &Cluster, keyspace: &str) -> Result<Ending, Error> {
    let serving = eventually("all members show the same", || {
        let mut shown = Vec::new();
        for member in [N1, N2, N3] {
            let mut client = cluster.client(member, keyspace);
            shown.push([client.get("blue")?, client.get("green")?]);
        }
        // Olga's change was acknowledged, so a state without it is not final.
        let same = shown.iter().all(|list| *list == shown[0]) && shown[0][0].as_deref() == Some("out");
        Ok(same.then(|| shown[0].iter().filter(|state| state.as_deref() == Some("serves")).count()))
    })?;
    say!(
        "All three members say: {serving} of the two machines {}.",
        if serving == 1 { "serves" } else { "serve" }
    );
    Ok(match serving {
        0 => Ending::Broken("both were taken out, each because the other one served, and the shop is closed"),
        _ => Ending::Kept("the shop was open all the time, and could be found at every member"),
    })
}

fn told(is_out: bool) -> &'static str {
    if is_out { "done, the other one serves" } else { "put back, since the other one is out" }
}
