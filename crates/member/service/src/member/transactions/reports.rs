//! The notices of transactions and sagas, for the log and for the calls that wait.

use crate::member::{self, Context};
use synod_keyspaces::transactions::{Notice, participant_name};
use synod_protocols::commit::{Decision, TxnId};
use synod_protocols::{NodeId, saga};

pub(super) fn report(cx: &mut Context<'_>, notice: Notice) {
    use member::Notice::{Info, Warning};
    match notice {
        Notice::Resolved { participant, txn, decision } => {
            let name = participant_name(cx.state().registry(), participant);
            cx.notify(Info(format!("{txn} in the keyspace `{name}` was resolved manually: {decision}")));
        }
        Notice::HeuristicDamage { participant, txn, here, decided } => {
            report_damage(cx, participant, txn, Some(here), decided)
        }
        Notice::Saga(saga::Event::Paused { why: saga::PauseReason::Planned, .. }) => {}
        Notice::Saga(saga::Event::Paused { saga, step, .. }) => {
            cx.notify(Warning(format!("the step {step} of the saga {saga} waits for a person")));
        }
        Notice::Saga(saga::Event::Ended { saga, .. }) => {
            cx.services.transactions.on_saga_ended(cx.tasks, saga)
        }
        Notice::Saga(_) => {}
        Notice::Unreadable(why) => cx.notify(Warning(why)),
    }
}

pub(super) fn report_damage(
    cx: &mut Context<'_>,
    at: NodeId,
    txn: TxnId,
    here: Option<Decision>,
    decided: Decision,
) {
    cx.services.transactions.heuristic_damage += 1;
    let name = participant_name(cx.state().registry(), at);
    let how = match here {
        Some(here) => format!("ended differently at `{name}` ({here})"),
        None => format!("is neither prepared nor marked at `{name}`"),
    };
    cx.notify(member::Notice::Warning(format!(
        "HEURISTIC DAMAGE: {txn} {how}, and its coordinator has decided {decided}: it is not atomic any \
         more. Compare the data of its participants, and repair them manually"
    )));
}
