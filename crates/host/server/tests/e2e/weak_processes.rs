//! Causal and eventual keyspaces of members that are killed.

use crate::common::keyspaces::{Api, Session, value};
use crate::common::processes::Processes;
use crate::common::*;
use rustix::process::Signal;
use serde_json::json;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;

/// Entry point for the member processes of the tests below. It tests nothing itself.
#[test]
fn be_a_member() {
    processes::be_a_member();
}

/// Number of acknowledged writes after which all members are killed.
const WRITES: u64 = 150;

/// Writes one key after the other until the member is gone. Returns the number of acknowledged writes, which
/// are also added to `all`.
fn write_until(
    endpoint: String,
    space: &'static str,
    writer: String,
    stop: Arc<AtomicBool>,
    all: Arc<AtomicU64>,
) -> thread::JoinHandle<u64> {
    thread::spawn(move || {
        let mut api = Api::to(&endpoint);
        let mut acknowledged = 0;
        while !stop.load(Ordering::Relaxed) {
            let key = format!("{writer}-{acknowledged}");
            if api.try_put(space, &key, "v").is_none() {
                break;
            }
            acknowledged += 1;
            all.fetch_add(1, Ordering::Relaxed);
        }
        acknowledged
    })
}

#[test]
fn acknowledged_updates_survive_a_crash_of_all_members_during_writes() {
    let mut processes = Processes::start("raft", 3);
    processes.leader(&[0, 1, 2]);
    for (space, model) in [("feed", "causal"), ("cache", "eventual")] {
        let path = format!("/v1/keyspaces/{space}");
        until("the keyspace is made", || {
            let mut api = Api::to(&processes.endpoint(0));
            let made = api.ask("PUT", &path, &Session::default(), Some(&json!({ "model": model })));
            (made.0 < 300).then_some(())
        });
        for i in 0..3 {
            begun(&processes.endpoint(i), space);
        }
    }
    let mut acknowledged = Vec::new();
    for round in 0..3 {
        let stop = Arc::new(AtomicBool::new(false));
        let all = Arc::new(AtomicU64::new(0));
        let mut writers = Vec::new();
        for (i, space) in (0..3).flat_map(|i| [(i, "feed"), (i, "cache")]) {
            for writer in 0..2 {
                let name = format!("{round}-{i}-{writer}");
                let stop = Arc::clone(&stop);
                let all = Arc::clone(&all);
                let thread = write_until(processes.endpoint(i), space, name.clone(), stop, all);
                writers.push((i, space, name, thread));
            }
        }
        until("enough writes are acknowledged", || (all.load(Ordering::Relaxed) >= WRITES).then_some(()));
        (0..3).for_each(|i| processes.signal(i, Signal::KILL));
        stop.store(true, Ordering::Relaxed);
        for (i, space, name, thread) in writers {
            acknowledged.push((i, space, name, thread.join().expect("no writer panics")));
        }
        for i in 0..3 {
            processes.kill(i);
            processes.up(i);
        }
        for i in 0..3 {
            until("it is back", || leader_name(&processes.endpoint(i)));
            ["feed", "cache"].into_iter().for_each(|space| begun(&processes.endpoint(i), space));
        }
        for (i, space, name, count) in &acknowledged {
            // The member that acknowledged a write must have it. Other members may not have received it yet.
            let mut api = Api::to(&processes.endpoint(*i));
            for number in 0..*count {
                let found = api.get(space, &format!("{name}-{number}"), &mut Session::default());
                assert_eq!(found, value("v"), "{name}-{number} of {count} in {space} at n{}", i + 1);
            }
        }
    }
    for space in ["feed", "cache"] {
        until("all show the same", || {
            let digest = |i: usize| Api::to(&processes.endpoint(i)).figures(space)["digest"].clone();
            (digest(0) == digest(1) && digest(1) == digest(2)).then_some(())
        });
    }
}

fn begun(endpoint: &str, space: &str) {
    until("it has begun", || (Api::to(endpoint).figures(space)["status"] == "member").then_some(()));
}
