//! Checks the history of a cluster's clients at the end of a run.

use crate::engine::Run;
use crate::report::outcome::{Linearizable, Outcome, Verdict, Violation};
use std::hash::Hasher;
use synod_check::history::{History, Operation, Outcome as Answered};
use synod_check::linearizable::{self, Limits};
use synod_check::model::KeyValue;
use synod_store::proto::mvccpb::Event;
use synod_store::proto::mvccpb::event::EventType;

/// Limits of the linearizability check.
const JUDGE: Limits = Limits {
    configurations_max: 2_000_000,
    bytes_max: 256 << 20,
    minimise_configurations_max: 100_000,
    threads_max: 1,
};

/// Checks that the store has applied each write at most once, and none that was reported as failed.
/// `changes` are the store's revisions. Linearizability misses a second write if nobody reads its value.
pub(crate) fn repeated_write(history: &History, changes: &[Event]) -> Option<String> {
    fn written(operation: &Operation) -> Option<((&[u8], &[u8]), u32)> {
        let (key, value) = (operation.call.key.as_deref()?, operation.call.value.as_ref()?.as_str()?);
        Some((
            (key.as_bytes(), value.as_bytes()),
            u32::from(!matches!(operation.outcome, Answered::Fail { .. })),
        ))
    }
    // A script may write the same value several times.
    let mut allowed: Vec<_> = history.operations.iter().filter_map(written).collect();
    allowed.sort_unstable();
    let puts = changes.iter().filter(|change| change.r#type() == EventType::Put);
    for put in puts.filter_map(|change| change.kv.as_ref()) {
        let pair = (&put.key[..], &put.value[..]);
        let first = allowed.partition_point(|(other, _)| *other < pair);
        // Clients with leases have a history of their own.
        let mut writes = allowed[first..].iter_mut().take_while(|(other, _)| *other == pair).peekable();
        if writes.peek().is_some() && !writes.any(|(_, left)| std::mem::take(left) > 0) {
            let (key, value) = (String::from_utf8_lossy(&put.key), String::from_utf8_lossy(&put.value));
            return Some(format!(
                "revision {} sets {key} to {value}, but that write was applied before or reported as failed",
                put.mod_revision
            ));
        }
    }
    None
}

/// Checks the clients' history, and combines all results. It does not depend on the protocol, so it is
/// compiled once and not for each.
pub(crate) fn outcome(
    mut run: Run<'_>,
    clients: Vec<String>,
    (history, coordination): (History, History),
    violations: Vec<Violation>,
    live: Option<bool>,
) -> Outcome {
    for word in [run.counts.steps, run.counts.commits, run.counts.messages, run.counts.events] {
        run.digest.word(word);
    }
    let mut is_closed = || run.shows && run.sink.is_closed();
    let report = linearizable::check(&KeyValue::of(&history), &history, &JUDGE, &mut is_closed);
    let report = report.expect("the simulator's clients only use what the model knows");
    let (linearizable, mut detail) = match &report.verdict {
        linearizable::Verdict::Yes(_) => (Linearizable::Yes, report.verdict.to_string()),
        linearizable::Verdict::No(no) => {
            (Linearizable::No, format!("{}\n{}", report.verdict, no.explanation))
        }
        linearizable::Verdict::Unknown(_) => (Linearizable::Unknown, report.verdict.to_string()),
    };
    let broken = violations.iter().filter(|violation| violation.promise != "progress").count();
    let safe = broken == 0 && linearizable != Linearizable::No;
    let kept = match (broken, live) {
        (0, None) => "all safety guarantees held",
        (0, Some(true)) => "all guarantees of safety and progress held",
        (0, Some(false)) => "all safety guarantees held, but the required progress was not made",
        _ => "a safety guarantee was violated",
    };
    detail = format!("{kept}; the clients' history is {detail}");
    Outcome {
        script: run.script.clone(),
        hash: run.digest.finish(),
        clients,
        counts: run.counts,
        verdict: Verdict { safe, live, violations, linearizable, detail },
        marks: run.marks,
        history,
        coordination,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_check::history::{Call, Header, Nanos, Recorder, Reply};
    use synod_store::proto::mvccpb;

    #[test]
    fn a_write_may_be_applied_once_unless_it_has_failed() {
        let mut recorder = Recorder::new(Header::new("kv"));
        let (ok, unknown) = (Answered::Ok(Reply::none()), Answered::unknown("timeout"));
        let writes = [("1", &ok), ("2", &unknown), ("3", &Answered::fail("busy")), ("4", &ok), ("4", &ok)];
        for (client, (value, outcome)) in writes.into_iter().enumerate() {
            let handle = recorder.invoke(Nanos(0), &client.to_string(), Call::put("x", value));
            recorder.complete(Nanos(0), handle, outcome.clone());
        }
        let history = recorder.finish();
        let is_refused = |values: &[&'static str]| {
            let pair = |value: &&'static str| mvccpb::KeyValue {
                key: "x".into(),
                value: (*value).into(),
                ..Default::default()
            };
            let put = |value| Event { kv: Some(pair(value)), ..Event::default() };
            repeated_write(&history, &values.iter().map(put).collect::<Vec<_>>()).is_some()
        };
        assert!(!is_refused(&["1", "4", "2", "4", "other", "other"]));
        for wrong in [&["1", "2", "1"][..], &["2", "2"], &["3"], &["4", "4", "4"]] {
            assert!(is_refused(wrong), "{wrong:?}");
        }
    }
}
