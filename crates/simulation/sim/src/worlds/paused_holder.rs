//! A run for the essay: two clients add money to an account under a lock, and the first one is paused.
//!
//! The lock service is the real data model with the leader's count of the leases, on one machine.

use serde::Serialize;
use std::ops::Range;
use std::time::Duration;
use synod_locks::{Claim, Command, Locks, Mode, Status};
use synod_protocols::Time;
use synod_replica::expiry::Expiry;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::{Context, DataModel, SharedMap};

const TTL: Duration = Duration::from_secs(10);
const BALANCE: u64 = 100;
/// Name of each client, the second of its first step, and its deposit.
const CLIENTS: [(&str, u64, u64); 2] = [("Ann", 0, 10), ("Ben", 4, 50)];
const SECONDS: u64 = 20;

/// One step of a client, or the end of its lease.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Event {
    /// Time since the start.
    pub second: u64,
    /// Name of the client.
    pub client: &'static str,
    /// `acquire`, `read`, `pause`, `expire`, `write`, or `refuse` for a request that the account refuses.
    pub kind: &'static str,
    /// The client's fencing token.
    pub token: u64,
    /// The amount that the client adds.
    pub deposit: u64,
    /// The balance that the client has read.
    pub read: u64,
    /// The account's balance afterwards.
    pub balance: u64,
}

#[derive(Clone, Copy, Default)]
struct Client {
    claim: i64,
    token: u64,
    read: u64,
    /// Kind of its last step.
    last: &'static str,
}

/// Records the run, in which Ann takes no step during the seconds `pause`. With `checks_tokens`, the account
/// refuses tokens below the highest that it has seen.
pub fn record(checks_tokens: bool, pause: Range<u64>) -> Vec<Event> {
    let mut locks = Locks::open(SharedMap::new(AnyMap::new(MemoryState::default()))).expect("it is empty");
    let mut expiry = Expiry::default();
    let mut clients = [Client::default(); 2];
    let mut events = Vec::new();
    let mut balance = BALANCE;
    let mut highest = 0;
    for second in 0..SECONDS {
        let now = Time::ZERO + Duration::from_secs(second);
        let expired = expire(&mut locks, &mut expiry, now);
        for ((name, start, deposit), client) in CLIENTS.into_iter().zip(&mut clients) {
            let mut note = |kind, Client { token, read, .. }: Client, balance| {
                events.push(Event { second, client: name, kind, token, deposit, read, balance });
            };
            if expired.contains(&client.claim) {
                note("expire", *client, balance);
            }

            let is_paused = name == CLIENTS[0].0 && pause.contains(&second);
            if is_paused && second == pause.start {
                note("pause", *client, balance);
            }
            if is_paused || second < start {
                continue;
            }

            client.last = match client.last {
                "" => {
                    let Some(Status { sequencer: Some(held), .. }) = claim(&mut locks) else { continue };
                    (client.claim, client.token) = (held.claim.0, held.generation.0);
                    expiry.set(now, client.claim, Some(TTL));
                    "acquire"
                }
                "write" | "refuse" => continue,
                _ if checks_tokens && client.token < highest => "refuse",
                "acquire" => {
                    (client.read, highest) = (balance, client.token.max(highest));
                    "read"
                }
                _ => {
                    balance = client.read + deposit;
                    "write"
                }
            };
            note(client.last, *client, balance);
        }
    }
    events
}

fn claim(locks: &mut Locks) -> Option<Status> {
    let lock = "account".to_owned();
    let ttl_ms = TTL.as_millis() as u64;
    let claim = Claim {
        lock,
        mode: Mode::Exclusive,
        ttl_ms,
        delay_ms: 0,
        label: String::new(),
        value: None,
        key: None,
    };
    apply(locks, &Command::Claim { claim, queues: false })
}

/// Ends the claims whose time is over, and returns them.
fn expire(locks: &mut Locks, expiry: &mut Expiry, now: Time) -> Vec<i64> {
    let expired = expiry.take_due(now, TTL, CLIENTS.len());
    let leases = locks.table().leases();
    let due = expired.iter().filter_map(|id| Some((*id, leases.grant(*id)?))).collect();
    let command = Command::Expire { term: leases.term(), due };
    apply(locks, &command);
    expired.iter().for_each(|id| expiry.set(now, *id, None));
    expired
}

fn apply(locks: &mut Locks, command: &Command) -> Option<Status> {
    locks.apply(&Context::default(), command.to_log()).expect("memory does not fail").ok()?
}
