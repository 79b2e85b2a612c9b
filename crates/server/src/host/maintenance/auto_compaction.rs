//! The task of the [automatic compaction](AutoCompaction).

use crate::config::Retention;
use crate::host::Member;
use std::rc::Rc;
use synod_etcd::service::AutoCompaction;
use synod_replica::Request;
use synod_runtime::os::clock;
use tokio::time::sleep;

/// Compacts the history for as long as the member runs.
pub(crate) async fn run(member: Rc<Member>) {
    let config = &member.config;
    let parsed = Retention::parse(config.auto_compaction_mode, &config.auto_compaction_retention);
    // The configuration has been validated.
    let Ok(Some(retention)) = parsed else { return };
    let mut compaction = match retention {
        Retention::Period(period) => AutoCompaction::keeping_period(period),
        Retention::Revisions(count) => AutoCompaction::keeping_revisions(count),
    };
    while !member.is_stopping() {
        let is_leader = member.log_status().leader == Some(member.id);
        let observe = || compaction.observe(clock::now(), member.state().store(), is_leader);
        if let Some(entry) = member.is_state_trusted().then(observe).flatten() {
            // After an error, the next observation leads to the same compaction.
            let _ = member.request(Request::Command(entry)).await;
        }
        sleep(compaction.interval()).await;
    }
}
