//! Repairs and comparisons of the state, as front ends and operators see them. The replica decides.

use super::{Core, Runtime, Service};
use crate::os::clock;
use synod_protocols::Time;
use synod_replica::StateMachine;
use synod_replica::comparison::Comparison;
use synod_replica::{IntegrityEvent, RepairStatus};

impl<S: Service> Runtime<S> {
    /// True unless the state is under repair, or the alarm `CORRUPT` is raised. Otherwise [`Runtime::state`]
    /// may be empty, wrong or older than before, including its users.
    pub fn is_state_trusted(&self) -> bool {
        self.core.borrow().is_state_trusted()
    }

    /// Waits until the state is not trusted. In a biased `select!`, this protects all later branches.
    pub async fn distrusted(&self) {
        if self.is_state_trusted() {
            self.distrust.notified().await;
        }
    }

    /// Reports that a front end's own use of the state has failed. The member repairs the state, or stops.
    pub fn on_state_error(&self, what: &str, error: &<S::Machine as StateMachine>::Error) {
        let Core { replica, outbox, .. } = &mut *self.core.borrow_mut();
        replica.on_state_error(what, error, outbox);
        self.distrust.notify_waiters();
        self.wake();
    }

    /// Returns the repairs of the state since the start.
    pub fn repair_status(&self) -> RepairStatus {
        self.core.borrow().replica.repair_status()
    }

    /// Returns the latest comparison of the members' states that this member has applied.
    pub fn comparison(&self) -> Comparison {
        self.core.borrow().replica.comparison().clone()
    }

    /// Asks the leader for a comparison after [`Runtime::comparison`].
    pub fn request_comparison(&self) {
        self.core.borrow_mut().replica.request_comparison(clock::now());
        self.wake();
    }

    pub(super) fn on_integrity(&self, core: &mut Core<S>, now: Time, event: &IntegrityEvent) {
        let line = event.to_string();
        match event {
            IntegrityEvent::Damaged(_) => {
                tracing::error!("{line}");
                core.events.disk(now, "damaged");
                self.distrust.notify_waiters();
            }
            IntegrityEvent::AlarmRaised => {
                tracing::error!("{line}");
                self.distrust.notify_waiters();
            }
            IntegrityEvent::Blocked | IntegrityEvent::LogBlocked => tracing::error!("{line}"),
            IntegrityEvent::Interrupted(_) => self.log_once(self.id, line.clone()),
            IntegrityEvent::Repaired(_) => {
                tracing::info!("{line}");
                core.events.disk(now, "repaired");
            }
            IntegrityEvent::AlarmCleared => tracing::info!("{line}"),
        }
        core.events.note(now, &line);
    }
}

impl<S: Service> Core<S> {
    /// Same as [`Runtime::is_state_trusted`].
    pub fn is_state_trusted(&self) -> bool {
        self.replica.is_state_trusted()
    }
}
