//! A protocol of your own under the simulator's faults: a lock that a majority grants.
//!
//! A member that wants the lock chooses a number and asks all members to grant it. It holds the lock once a
//! majority has granted that number. Each member grants a number only once, so a number never has two
//! holders. A member that forgets its grants breaks this guarantee, and the simulator must find that bug.
//! The same invariant is then checked in every schedule within bounds, instead of in random ones.

use std::collections::BTreeSet;
use std::hash::Hash;
use synod_protocols::{Effects, Fingerprint, Input, NodeId, Process, Recovery, Time};
use synod_sim::{Answer, Bounds, MemberConfig, Search, Simulation, Story, message_format};

#[derive(Clone, Debug)]
enum Message {
    Ask { number: u64 },
    Grant { number: u64 },
}
message_format!(enum Message { 1 => Ask { number }, 2 => Grant { number } });
#[derive(Clone, Debug)]
enum Record {
    Granted { number: u64 },
}
message_format!(enum Record { 1 => Granted { number } });
#[derive(Clone, Debug)]
struct Take;
#[derive(Clone, Debug)]
struct Holds(u64);

#[derive(Clone)]
struct Lock {
    config: (MemberConfig, bool),
    granted: u64,
    asked: u64,
    granters: BTreeSet<NodeId>,
}

impl Process for Lock {
    type Config = (MemberConfig, bool);
    type Message = Message;
    type Record = Record;
    type Request = Take;
    type Event = Holds;
    type Ask = ();
    type Answer = ();
    type Base = ();

    fn recover(
        config: (MemberConfig, bool),
        from: Recovery<'_, Record>,
        _: (),
        _: Time,
        _: &mut Effects<Lock>,
    ) -> Lock {
        let mut lock = Lock { config, granted: 0, asked: 0, granters: BTreeSet::new() };
        if let Recovery::Resume { records } = from {
            records.for_each(|Record::Granted { number }| lock.granted = number);
        }
        lock
    }

    fn step(&mut self, _: Time, input: Input<Lock>, out: &mut Effects<Lock>) {
        match input {
            Input::Request(Take) => {
                self.asked = self.granted.max(self.asked) + 1;
                self.granters.clear();
                let ask = Message::Ask { number: self.asked };
                self.config.0.members.iter().for_each(|member| out.send(*member, ask.clone()));
            }
            Input::Message { from, message: Message::Ask { number } } if number > self.granted => {
                self.granted = number;
                if self.config.1 {
                    // The grant is sent only after this record is on disk.
                    out.record(Record::Granted { number });
                }
                out.send(from, Message::Grant { number });
            }
            Input::Message { from, message: Message::Grant { number } } if number == self.asked => {
                let is_new = self.granters.insert(from);
                if is_new && self.granters.len() == self.config.0.members.len() / 2 + 1 {
                    out.event(Holds(number));
                }
            }
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Time> {
        None
    }

    fn fingerprint(&self, _: Time, digest: &mut Fingerprint) {
        (self.granted, self.asked, &self.granters).hash(digest);
    }
}

fn simulation(remembers: bool) -> Simulation<Lock> {
    Simulation::<Lock>::new("lock", 3, move |member| (member.clone(), remembers))
        .proposals(&["take"], |_| Some(Take))
        .words(|Holds(number)| format!("the lock is held under number {number}"))
        .invariant("one holder", |moment| {
            let Some((last, before)) = moment.events.split_last() else { return Ok(()) };
            match before.iter().find(|told| told.event.0 == last.event.0 && told.by != last.by) {
                Some(other) => Err(format!("{} and {} hold number {}", other.by, last.by, last.event.0)),
                None => Ok(()),
            }
        })
        .premise("two members hold the lock in turn", |moment| {
            moment.events.iter().any(|told| told.by != moment.events[0].by)
        })
}

/// Checks every schedule in which the lock is requested twice, and one member crashes and restarts.
fn prove(remembers: bool) -> Answer {
    let bounds = Bounds { requests: vec!["take".into(); 2], crashes: 1, restarts: 1, ..Bounds::default() };
    let proof = simulation(remembers).proof(bounds);
    let report = proof.check(&Search::default());
    println!("{report}");
    report.answer
}

fn main() -> std::io::Result<()> {
    assert_eq!(prove(true), Answer::Holds);
    println!("Without its records:\n");
    assert!(matches!(prove(false), Answer::Violated(_)));

    assert!(simulation(true).search(0..1000).is_none(), "with records every run keeps the promise");
    println!("A thousand runs under faults, and never two holders.\n\nWithout its records:\n");
    let forgetful = simulation(false);
    let found = forgetful.search(0..1000).expect("a member that forgets is found out");
    let mut story = Story::default();
    let outcome = forgetful.run(&found.script, &mut story);
    println!("{}", story.text(&outcome));
    let page = std::env::temp_dir().join("own-protocol.html");
    std::fs::write(&page, story.html(&outcome))?;
    println!("The same as a page: {}", page.display());
    Ok(())
}
