//! Members of two releases, under random faults.

use crate::effort::seeds;
use crate::swarm::with_api;
use synod_sim::{Api, Span};

#[test]
fn an_upgrade_is_rolled_back_and_finalized_and_stops_no_member() {
    let required = [
        "member rolled back",
        "upgraded member refused a new command",
        "new command applied after an upgrade",
        "upgrade not finalized because of an old member",
        "upgrade finalized in several groups",
    ];
    with_api(Api::Upgrades, Span::secs(6), seeds(2, 12), &required);
}
