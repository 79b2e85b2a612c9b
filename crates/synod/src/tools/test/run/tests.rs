//! Whole runs on a store of lists in memory, which promises only serializability.

use super::*;
use crate::common::runtime::block_on;
use crate::tools::test::wait::Boxed;
use crate::tools::test::workload::RequestError;
use crate::tools::test::workload::generated::{self, Driver, Mix};
use clap::{Args, FromArgMatches};
use std::collections::HashMap;
use std::time::Duration;
use synod_check::history::{Call, Reply};

/// Behaviour of the store after the load.
#[derive(Clone, Copy, PartialEq)]
enum Flaw {
    /// The first final read is stale.
    Lag,
    LosesFirstList,
    ReadOnly,
}

struct Store {
    flaw: Option<Flaw>,
    route: Route,
    shared: Rc<Shared>,
    lists: HashMap<String, String>,
}

impl Driver for Store {
    fn route(&mut self) -> &mut Route {
        &mut self.route
    }

    fn prepare<'a>(&'a mut self, _: &'a mut Header) -> Boxed<'a, Result<(), RequestError>> {
        Box::pin(async { Ok(()) })
    }

    fn execute<'a>(&'a mut self, call: &'a Call) -> Boxed<'a, Result<Reply, RequestError>> {
        Box::pin(async move {
            let has_note = |text| self.shared.log.borrow().so_far().notes.iter().any(|it| it.text == text);
            let is_first_list = has_note("the load ends") && generated::lists(call) == ["l0"];
            match self.flaw {
                Some(Flaw::ReadOnly) if has_note("nemesis ends") && !generated::is_read(call) => {
                    return Err(RequestError { is_definite: true, message: "read only".into() });
                }
                Some(Flaw::Lag | Flaw::LosesFirstList) if is_first_list => {
                    self.flaw.take_if(|flaw| *flaw == Flaw::Lag);
                    return Ok(generated::apply(call, &[None]).0);
                }
                _ => {}
            }
            let stored = |list: &str| self.lists.get(list).map(String::as_bytes);
            let stored: Vec<_> = generated::lists(call).into_iter().map(stored).collect();
            let (reply, changed) = generated::apply(call, &stored);
            self.lists.extend(changed.iter().map(|(list, text)| (list.to_string(), text.clone())));
            Ok(reply)
        })
    }

    fn clean_up(&mut self) -> Boxed<'_, Result<(), RequestError>> {
        Box::pin(async { Ok(()) })
    }
}

fn plan(words: &str) -> (Test, Plan) {
    let matches = Test::augment_args(clap::Command::new("test")).get_matches_from(words.split(' '));
    let options = Test::from_arg_matches(&matches).expect("options");
    let plan = Plan::of(&options, Err("this is a unit test".into())).expect("a plan");
    (options, plan)
}

/// Runs 200 operations, with or without a fault that lasts until their end.
fn problem(flaw: Flaw, has_fault: bool, retry: Duration) -> Option<Problem> {
    let (mut options, plan) = plan("test --endpoints a:1 --clients 1 --rate 1000 --require serializable");
    let workload = Mix::Append.workload(move |route, shared| {
        Box::new(Store { flaw: Some(flaw), route, shared, lists: HashMap::new() })
    });
    let plan = Plan { workload, retry, time: Duration::ZERO, seed: 1, ..plan };
    let directory = tempfile::tempdir().expect("a directory");
    options.dir = Some(directory.path().join("run"));
    options.nemesis = has_fault.then(|| "exec sleep 600".into());
    let files = Files::create(&options, "").expect("files");
    let recording = block_on(async {
        let interrupt = Flag::default();
        let progress = Progress::spinner();
        Run { options: &options, plan: &plan, files: &files, prefix: "", interrupt, progress }.record().await
    });
    recording.expect("it runs").problem
}

#[test]
fn lost_appends_are_a_violation_although_the_model_allows_them() {
    let found = problem(Flaw::LosesFirstList, false, Duration::ZERO);
    assert!(matches!(&found, Some(Problem::Violation(why)) if why.contains("l0 without")), "{found:?}");
}

#[test]
fn a_store_gets_time_to_write_and_to_catch_up_after_the_last_fault() {
    let found = problem(Flaw::Lag, true, Duration::from_secs(120));
    assert!(found.is_none(), "{found:?}");
}

#[test]
fn a_store_that_stays_read_only_after_a_fault_is_inconclusive() {
    let found = problem(Flaw::ReadOnly, true, Duration::from_millis(200));
    assert!(matches!(&found, Some(Problem::Inconclusive(why)) if why.contains("last fault")), "{found:?}");
}

#[test]
fn every_named_fault_and_every_attempted_one_must_have_an_effect() {
    use crate::tools::test::load::Effect;
    let is_tested = |words, bands: &[(&str, Effect)]| {
        let band =
            |&(fault, effect): &(&str, Effect)| Band { fault: fault.into(), effect, ..Band::default() };
        faults::untested(&plan(words).1, &Vec::from_iter(bands.iter().map(band))).is_none()
    };
    let bands = [("kill", Effect::Applied), ("delay", Effect::Missed), ("delay", Effect::Applied)];
    let verdicts = |words| [0, 1, 2, 3].map(|count| is_tested(words, &bands[..count]));
    assert_eq!(verdicts("test synod"), [false, true, false, true]);
    assert_eq!(verdicts("test synod --faults kill,delay"), [false, false, false, true]);
    assert!(is_tested("test synod --faults none", &[]));
}

#[test]
fn faults_of_the_leader_must_cause_a_failover() {
    let (_, plan) = plan("test synod --faults pause");
    let band = |has_failed_over| Band { fault: "pause".into(), has_failed_over, ..Band::default() };
    assert!(faults::untested(&plan, &[band(Some(false)), band(None)]).is_some());
    assert!(faults::untested(&plan, &[band(Some(false)), band(Some(true))]).is_none());
}
