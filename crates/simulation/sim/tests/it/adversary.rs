//! The random adversary: alone with modest clients, and beside other workloads under random faults.

use crate::effort::seeds;
use crate::swarm::with_api;
use synod_sim::{Api, Span};

#[test]
fn modest_clients_are_served_beside_the_adversary() {
    let expected = [
        "read overtook a greedy client's backlog",
        "write overtook a greedy client's backlog",
        "probe overtook its own client's backlog",
        "stalled reader's connection closed",
        "connection closed for a new one",
        "modest client served during an attack",
        "large honest client served completely",
    ];
    with_api(Api::Adversary, Span::secs(4), seeds(2, 10), &expected);
}
