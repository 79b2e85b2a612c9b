//! Runs a named campaign up to its first failure: `campaign NAME FIRST_SEED SEEDS`. The protocols take turns.
//!
//! | name | scripts |
//! |---|---|
//! | `service` | a random topology and random workloads |
//! | the name of an API | the same, always with this API |
//! | `logins` | ZooKeeper's clients, with users |
//! | `joining` | several groups, with users and without other APIs |
//! | `cluster`, `leases` | one group with etcd's clients; the same with more leases |
//! | `outages` | one of several groups fails as a whole |
//! | a file that ends with `.synod` | that script |
//!
//! A name may end with a colon and the only kind of fault, or with `:none` for an API without faults and
//! without most other clients. `SYNOD_TRACE=1` prints all events.
//!
//! The search for planted bugs builds this program in a copy of the workspace, see
//! `crates/simulation/mutants/examples/service_bugs.rs`. It reads the first line of a failure:
//! `seed N: REASON`.

use std::process::ExitCode;
use synod_sim::script::{Action, Outage};
use synod_sim::{
    Api, Failure, Lines, NoTrace, PROTOCOLS, Script, Sink, Situations, Span, Swarm, service_swarm, swarm,
};

type Error = Box<dyn std::error::Error>;

fn main() -> Result<ExitCode, Error> {
    let arguments: Vec<String> = std::env::args().skip(1).collect();
    let [name, first, count] = &arguments[..] else {
        return Err("Usage: campaign NAME FIRST_SEED SEEDS".into());
    };
    let (name, faults) = name.split_once(':').unwrap_or((name, "all"));
    let mut situations = Situations::default();
    for seed in (first.parse::<u64>()?..).take(count.parse()?) {
        if let Some(why) = run(name, faults, seed, &mut situations)? {
            println!("seed {seed}: {why}\nto replay: campaign {} {seed} 1", arguments[0]);
            return Ok(ExitCode::FAILURE);
        }
    }
    print!("{situations}");
    Ok(ExitCode::SUCCESS)
}

/// Runs one seed. Returns the violation, with a summary in its first line.
fn run(name: &str, faults: &str, seed: u64, situations: &mut Situations) -> Result<Option<String>, Error> {
    let common = Swarm {
        protocol: PROTOCOLS[seed as usize % PROTOCOLS.len()].to_owned(),
        nodes: 3,
        until: Span::secs(
            if matches!(
                name,
                "service"
                    | "keyspaces"
                    | "ranges"
                    | "recovery"
                    | "joining"
                    | "upgrades"
                    | "weak"
                    | "database"
            ) {
                10
            } else {
                4
            },
        ),
        only: if matches!(faults, "all" | "none") { None } else { Some(faults.parse()?) },
    };
    let mut script = script(name, seed, &common)?;
    if faults == "none" {
        script.actions.retain(|timed| timed.action == Action::Recover);
        script.apis.retain(|api| api.name() == name);
        script =
            Script { clients: None, mvcc: 0, leases: 0, watchers: 0, readers: 0, drills: None, ..script };
    }

    let mut lines = Lines::default();
    let sink: &mut dyn Sink =
        if std::env::var_os("SYNOD_TRACE").is_some() { &mut lines } else { &mut NoTrace };
    let outcome = synod_sim::run(&script, sink)?;
    eprint!("{}", lines.0);
    situations.add(&outcome.situations);
    Ok(Failure::of(&common, &outcome)
        .map(|it| format!("{}: {}\n{outcome}\n{script}", it.violation.promise, it.violation.detail)))
}

fn script(name: &str, seed: u64, common: &Swarm) -> Result<Script, Error> {
    let with = |apis: &[Api]| service_swarm(seed, common, apis).script;
    Ok(match name {
        "cluster" => swarm(seed, common),
        "leases" => {
            let script = swarm(seed, common);
            Script { leases: script.leases + 4, ..script }
        }
        "outages" => Outage::script(seed, PROTOCOLS),
        "service" => with(&[]),
        "logins" => Script { users: 1, ..with(&[Api::ZooKeeper]) },
        "joining" => Script { users: 1, apis: [].into(), ..with(&[Api::Ranges]) },
        file if file.ends_with(".synod") => Script { seed, ..std::fs::read_to_string(file)?.parse()? },
        api => with(&[api.parse()?]),
    })
}
