//! The sharing of the disk among the orders of different users.
//!
//! Orders last for weeks, and nobody deletes them in the course of their work. So they follow the same
//! [rule](has_room) as leases: a user's orders may take three quarters of the room that other data and the
//! orders of other users have left. One application then cannot stop all writes by filling the disk.

use crate::member::Context;
use crate::member::quotas::{Exhaustion, Unit};
use crate::member::sharing::has_room;

/// Part of its orders for which a user must have room again, as a divisor. Otherwise the user is reported, so
/// the finding begins before the refusals.
const WARNING_MARGIN_DIVISOR: u64 = 4;

/// True if a user may add an order.
pub(in crate::member) fn has_room_for_one(cx: &Context<'_>, user: &str) -> bool {
    has_room_for(cx, user, 1)
}

/// Describes the user with the most orders, if that user has little room left.
pub(in crate::member) fn exhaustion(cx: &Context<'_>) -> Option<Exhaustion> {
    let capacity = capacity(cx)?;
    let usage = cx.state().keyspaces().order_usage();
    let user = usage.largest()?;
    let held = usage.of(user);
    (!has_room_for(cx, user, held / WARNING_MARGIN_DIVISOR)).then(|| Exhaustion {
        resource: "the room for orders",
        unit: Unit::Bytes,
        holder: if user.is_empty() { "the anonymous user".to_owned() } else { format!("user `{user}`") },
        held,
        capacity,
        is_full: false,
    })
}

fn has_room_for(cx: &Context<'_>, user: &str, bytes: u64) -> bool {
    let usage = cx.state().keyspaces().order_usage();
    capacity(cx).is_none_or(|it| has_room(it, &[usage.total(), usage.of(user)], bytes))
}

/// Every order passes the leader, so only its disk counts.
fn capacity(cx: &Context<'_>) -> Option<u64> {
    cx.kernel.space.order_capacity.filter(|_| cx.conditions.is_leader)
}
