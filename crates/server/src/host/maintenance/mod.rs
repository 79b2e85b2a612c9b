//! Background tasks of a member. The assembly starts them.

mod auto_compaction;
pub(crate) mod backups;
pub(crate) mod disk_alarm;
pub(crate) mod stall;
mod sweep;

use super::{Member, audit};
use std::rc::Rc;
use synod_runtime::task::spawn_local;

/// Starts all tasks. They run for as long as the member does.
pub(crate) fn start(member: &Rc<Member>) {
    spawn_local(audit::renew_budget(Rc::clone(member)));
    spawn_local(auto_compaction::run(Rc::clone(member)));
    spawn_local(backups::run(Rc::clone(member)));
    spawn_local(disk_alarm::watch(Rc::clone(member)));
    spawn_local(sweep::run(Rc::clone(member)));
    spawn_local(stall::watch(Rc::clone(member)));
}
