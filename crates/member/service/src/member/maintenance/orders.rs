//! The sharing of the disk among the orders of different users.
//!
//! Orders last for weeks, and nobody deletes them in the course of their work. So they follow the same
//! [rule](has_room) as leases: a user's orders may take three quarters of the room that other data and the
//! orders of other users have left. One application then cannot stop all writes by filling the disk.

use crate::member::Context;
use crate::member::health::{Exhaustion, Unit};
use crate::member::sharing::has_room;

/// Part of its orders for which a user must have room again, as a divisor. Otherwise the user is reported, so
/// the finding begins before the refusals.
const WARNING_MARGIN_DIVISOR: u64 = 4;

impl Context<'_> {
    /// True if a user may add an order.
    pub(in crate::member) fn has_room_for_order(&self, user: &str) -> bool {
        self.has_room_for_orders(user, 1)
    }

    /// Describes the user with the most orders, if that user has little room left.
    pub(in crate::member) fn order_exhaustion(&self) -> Option<Exhaustion> {
        let capacity = self.order_capacity()?;
        let usage = self.state().keyspaces().order_usage();
        let user = usage.largest()?;
        let held = usage.of(user);
        (!self.has_room_for_orders(user, held / WARNING_MARGIN_DIVISOR)).then(|| Exhaustion {
            resource: "the room for orders",
            unit: Unit::Bytes,
            holder: if user.is_empty() { "the anonymous user".to_owned() } else { format!("user `{user}`") },
            held,
            capacity,
            is_full: false,
        })
    }

    fn has_room_for_orders(&self, user: &str, bytes: u64) -> bool {
        let usage = self.state().keyspaces().order_usage();
        self.order_capacity().is_none_or(|it| has_room(it, &[usage.total(), usage.of(user)], bytes))
    }

    /// Every order passes the leader, so only its disk counts.
    fn order_capacity(&self) -> Option<u64> {
        self.services.maintenance.order_capacity.filter(|_| self.conditions.is_leader)
    }
}
