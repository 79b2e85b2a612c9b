//! Greedy clients beside modest ones, under random faults.

use crate::effort::seeds;
use crate::swarm::with_api;
use synod_sim::{Api, Span};

#[test]
fn modest_requests_overtake_the_backlog_of_a_greedy_client() {
    let expected = [
        "read overtook a greedy client's backlog",
        "write overtook a greedy client's backlog",
        "probe overtook its own client's backlog",
    ];
    with_api(Api::Greedy, Span::secs(4), seeds(1, 4), &expected);
}
