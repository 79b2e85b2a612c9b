//! The search ends soon after a limit is reached, also while no operation fits.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use synod_check::history::{Call, Header, History, Nanos, Outcome, Recorder, Reply};
use synod_check::linearizable::{Limits, Stopped, Verdict, check};
use synod_check::model::{Etcd, Model};

/// An object that can give no answer. Each order of its calls leads to another state. It counts its steps.
#[derive(Default)]
struct Mute(AtomicU64);

impl Model for Mute {
    type Op = u64;
    type Answer = ();
    type State = Vec<u64>;

    fn decode(
        &self,
        call: &Call,
        reply: Option<&Reply>,
    ) -> Result<(u64, Option<()>), synod_check::model::InvalidOperation> {
        Ok((call.value.as_ref().and_then(|value| value.as_u64()).expect("a number"), reply.map(|_| ())))
    }

    fn part<'a>(&self, _: &'a u64) -> Option<&'a str> {
        None
    }

    fn init(&self) -> Vec<u64> {
        Vec::new()
    }

    fn step(&self, state: &Vec<u64>, op: &u64, answer: Option<&()>) -> Option<Vec<u64>> {
        self.0.fetch_add(1, Relaxed);
        answer.is_none().then(|| [state.as_slice(), &[*op]].concat())
    }

    fn is_read_only(&self, _: &u64, _: Option<&()>) -> bool {
        false
    }
}

/// Concurrent calls: some of unknown outcome, and 1,000 that succeed.
fn history(unknown: u64) -> History {
    let mut recorder = Recorder::new(Header::new("kv"));
    let invoke = |number: u64| recorder.invoke(Nanos(0), &format!("c{number}"), Call::put("x", number));
    let handles: Vec<_> = (0..unknown + 1000).map(invoke).collect();
    for (number, handle) in (0..).zip(handles) {
        let outcome = if number < unknown { Outcome::unknown("lost") } else { Outcome::Ok(Reply::none()) };
        recorder.complete(Nanos(1), handle, outcome);
    }
    recorder.finish()
}

/// Checks a history, and asks it to stop after `steps_max` steps. Asserts why it ends, and that it is soon.
fn assert_ends(history: &History, limits: &Limits, steps_max: u64, why: Stopped) {
    let model = Mute::default();
    let report = check(&model, history, limits, &mut || model.0.load(Relaxed) > steps_max);
    let verdict = report.expect("a history").verdict;
    assert!(matches!(&verdict, Verdict::Unknown(unknown) if unknown.why == why), "{verdict}");
    assert!(model.0.load(Relaxed) < 20_000, "{} steps", model.0.load(Relaxed));
}

#[test]
fn the_caller_can_stop_a_search_in_which_nothing_fits() {
    assert_ends(&history(5), &Limits::default(), 10_000, Stopped::Caller);
}

#[test]
fn nothing_is_tried_after_a_limit_is_reached() {
    let limits = Limits { configurations_max: 100, ..Limits::default() };
    assert_ends(&history(12), &limits, u64::MAX, Stopped::Configurations);
}

#[test]
fn the_caller_can_stop_the_replay_of_revisions() {
    // The read's revision shows that 200 puts of unknown outcome took effect. The replay finds an order.
    let mut recorder = Recorder::new(Header::new("etcd"));
    for number in 0..200 {
        let put = recorder.invoke(Nanos(0), &format!("c{number}"), Call::put("x", number));
        recorder.complete(Nanos(1), put, Outcome::unknown("timeout"));
    }
    let mut reply = Reply::value(7);
    reply.more.insert("revision".into(), 201.into());
    let read = recorder.invoke(Nanos(1), "reader", Call::get("x"));
    recorder.complete(Nanos(2), read, Outcome::Ok(reply));
    let history = recorder.finish();
    let verdict = |is_stopped| {
        let report = check(&Etcd::of(&history), &history, &Limits::default(), &mut || is_stopped);
        report.expect("a history").verdict
    };
    assert!(matches!(verdict(false), Verdict::Yes(_)), "{}", verdict(false));
    assert!(matches!(verdict(true), Verdict::Unknown(unknown) if unknown.why == Stopped::Caller));
}
