//! A thread that tells the peers when the member's own thread needs long to apply an entry.
//!
//! [`synod_replica::long_steps`] has the rules.

use crate::os::clock;
use crate::task::lock;
use crate::transport::{Kind, LinkSender};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{io, thread};
use synod_protocols::{NodeId, Time};
use synod_replica::long_steps::{Applying, LongSteps};

/// Handle of the thread, which ends within an interval after the handle is dropped.
pub(crate) struct Watchdog {
    shared: Arc<Mutex<Shared>>,
    /// See [`LongSteps::interval`].
    pub(super) interval: Duration,
}

struct Shared {
    steps: LongSteps,
    applying: Applying,
    links: Vec<LinkSender>,
}

impl Watchdog {
    pub(super) fn start(election_timeout: Duration, applying: Applying) -> io::Result<Watchdog> {
        let steps = LongSteps::new(election_timeout);
        let interval = steps.interval();
        let shared = Arc::new(Mutex::new(Shared { steps, applying, links: Vec::new() }));
        let watched = Arc::downgrade(&shared);
        thread::Builder::new().name("synod-watchdog".to_owned()).spawn(move || {
            loop {
                thread::sleep(interval);
                let Some(shared) = watched.upgrade() else { return };
                lock(&shared).check(election_timeout);
            }
        })?;
        Ok(Watchdog { shared, interval })
    }

    pub(super) fn add_link(&self, link: LinkSender) {
        let links = &mut lock(&self.shared).links;
        links.retain(LinkSender::has_link);
        links.push(link);
    }

    /// See [`LongSteps::begin_turn`].
    pub(super) fn begin_turn(&self, now: Time, leader: Option<NodeId>) -> Option<Duration> {
        lock(&self.shared).steps.begin_turn(now, leader)
    }
}

impl Shared {
    fn check(&mut self, election_timeout: Duration) {
        let now = clock::now();
        let Some(message) = self.steps.check(now, clock::processor_time(), self.applying.get()) else {
            return;
        };
        for link in &self.links {
            // The peer may be busy too, which this member cannot learn now.
            link.keep_open(now + election_timeout);
            link.send(Kind::Message, |out| message.encode(out));
        }
    }
}
