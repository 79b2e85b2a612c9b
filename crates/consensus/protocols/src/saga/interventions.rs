//! Preconditions of interventions. They depend only on a saga's records, so hosts can test them too.

use super::interface::{Intervention, Refusal};
use super::progress::{Saga, StepState};
use super::wait::Decision;

impl Saga {
    /// Checks that an intervention applies. Returns the index of its step, or 0 if it has none.
    ///
    /// # Errors
    /// The reason why the orchestrator refuses it, unless it [is a repetition](Saga::has_applied).
    pub fn check(&self, what: &Intervention) -> Result<usize, Refusal> {
        let step = what.step().map_or(Some(0), |name| self.place(name)).ok_or(Refusal::Unknown)?;
        let planned = &self.plan.steps[step];
        let progress = &self.steps[step];
        let can_turn_back = self.backward.is_none() && !self.is_pivot_started();
        let is_undecided = self.backward.is_none() && progress.decision.is_none();

        let applies = match what {
            Intervention::Cancel => true,
            Intervention::Continue => self.is_suspended,
            Intervention::Resume { .. } => {
                planned.has_action() && (progress.is_unfinished() || progress.paused.is_some())
            }
            Intervention::Done { .. } => progress.state == StepState::Started,
            Intervention::Undone { .. } if self.is_past_pivot() => return Err(Refusal::TooLate),
            Intervention::Undone { .. } => progress.is_unfinished(),
            Intervention::Approve { .. } | Intervention::Refuse { .. } => planned.wait.needs_person(),
            Intervention::SkipWait { .. } => planned.wait.is_timed() && progress.decision.is_none(),
        };
        let is_in_time = match what {
            Intervention::Cancel => can_turn_back,
            Intervention::Approve { .. } | Intervention::SkipWait { .. } => is_undecided,
            // Lost records may have an approval, and the pivot. Only an operator can find that out.
            Intervention::Refuse { .. } => {
                is_undecided && can_turn_back && !self.is_suspended && !self.may_be_past_pivot()
            }
            _ => true,
        };
        match (applies, is_in_time) {
            (false, _) => Err(Refusal::NotPaused),
            (true, false) => Err(Refusal::TooLate),
            (true, true) => Ok(step),
        }
    }

    /// True if an approval, a refusal or a skip has had its effect already. A repetition then succeeds and
    /// changes nothing, so a client can retry after a lost response.
    pub fn has_applied(&self, what: &Intervention) -> bool {
        let Some(step) = what.step().and_then(|name| self.place(name)) else { return false };
        let progress = &self.steps[step];
        match (what, &progress.decision) {
            (Intervention::Approve { value, .. }, Some(Decision::Approved { value: first })) => {
                value == first
            }
            (Intervention::Refuse { .. }, Some(Decision::Refused)) => true,
            (Intervention::SkipWait { .. }, _) => {
                progress.is_skipped || self.plan.steps[step].wait.is_timer() && self.is_done(step)
            }
            _ => false,
        }
    }
}
