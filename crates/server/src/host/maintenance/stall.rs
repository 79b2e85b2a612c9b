//! Reports that storing the state makes no progress, because of the disk or the storage engine.
//!
//! The member still serves clients then, because new changes are in its log and in memory. When there is no
//! more room in memory, it waits, and finally stops with an error.

use crate::engine::InFiles;
use crate::host::Member;
use std::rc::Rc;
use std::time::Duration;
use tokio::time::sleep;

/// Interval between two checks.
const INTERVAL: Duration = Duration::from_secs(2);
/// Time without progress after which it is reported.
const STALL_MIN: Duration = Duration::from_secs(10);

/// Logs when storing the state stalls, when it continues, and when the engine has repaired its root.
pub(crate) async fn watch(member: Rc<Member>) {
    let mut was_stalled = false;
    let mut healed_roots = 0;
    loop {
        sleep(INTERVAL).await;
        let problem = stall(&member);
        match &problem {
            Some(why) if !was_stalled => tracing::warn!("{why}"),
            None if was_stalled => tracing::info!("the state is stored again"),
            _ => {}
        }
        was_stalled = problem.is_some();
        let healed = member.state().files().healed_roots();
        if std::mem::replace(&mut healed_roots, healed) < healed {
            tracing::warn!(
                "repaired a copy of the state's root, which was damaged or missing. Check the disk"
            );
        }
    }
}

/// Returns the reason why the state is not being stored, if there is one.
pub(crate) fn stall(member: &Member) -> Option<String> {
    describe(member.state().files().stalled())
}

fn describe(stalled: Duration) -> Option<String> {
    (stalled >= STALL_MIN).then(|| {
        let seconds = stalled.as_secs();
        format!(
            "storing the state has made no progress for {seconds} s: check the disk of this member, and \
             start the member again if the disk works"
        )
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_long_stall_is_reported() {
        assert_eq!(describe(Duration::ZERO), None);
        assert_eq!(describe(STALL_MIN - Duration::from_millis(1)), None);
        let why = describe(Duration::from_secs(25)).expect("a report");
        assert!(why.contains("no progress for 25 s"), "{why}");
    }
}
