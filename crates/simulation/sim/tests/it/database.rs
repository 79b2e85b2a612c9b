//! Transfers with a database that loses its standby and fails over.

use crate::effort::{either, seeds};
use crate::swarm::{situations_of, with_api};
use synod_sim::{Api, Span};

#[test]
fn failovers_lose_no_half_of_a_transfer() {
    let common = vec![
        "transfer committed at a database and a keyspace",
        "database committed in one phase",
        "database stopped waiting for its standby",
        "failover undid an unconfirmed commit",
    ];
    with_api(Api::Database, Span::secs(10), seeds(3, 20), &either(common, situations_of(Api::Database)));
}
