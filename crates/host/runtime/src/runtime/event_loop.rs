//! The event loop. Each turn handles everything that has happened since the last one.

use super::{Core, Event, Persisted, Runtime, Service, add, raise};
use crate::Error;
use crate::os::clock;
use crate::task::run_others;
use crate::transport::{FrameError, Kind, Link};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::weak::host::WeakInput;
use synod_protocols::log::Role;
use synod_protocols::{LinkSession, NodeId, Time};
use synod_replica::identity::replace_command;
use synod_replica::{DiskCommand, DiskReply, Input, Notice, PeerMessage};
use synod_storage::TimedReply;
use tokio::sync::{Notify, mpsc};
use tokio::time::Instant;

/// Interval between two measurements of the event loop's lag. A pause can be this much longer than its lag.
const LAG_INTERVAL: Duration = Duration::from_millis(20);

/// Time at which the messages of a turn are written to the sockets.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Sends {
    /// They were written in the turn.
    Done,
    /// They wait until clients have their answers. Usually they only tell the others what is committed.
    AfterAnswers,
}

impl<S: Service> Runtime<S> {
    /// Runs turns until a stop is requested or a fatal error occurs.
    pub(crate) async fn run(
        self: &Rc<Self>,
        mut disk: mpsc::UnboundedReceiver<TimedReply>,
        mut persisted: mpsc::UnboundedReceiver<Persisted>,
        stop: &Notify,
    ) -> Result<(), Error> {
        let sleep = tokio::time::sleep(Duration::ZERO);
        tokio::pin!(sleep);
        let mut armed = Time::ZERO;
        let mut replies = Vec::new();
        self.turn(&mut replies, false)?;
        S::after_turn(self);
        loop {
            let now = clock::now();
            let wanted = self.next_deadline(now);
            // An early wake-up is cheaper than resetting the timer in every turn.
            if wanted < armed || armed <= now {
                armed = wanted;
                sleep.as_mut().reset(Instant::now() + wanted.since(now));
            }
            let mut is_due = false;
            tokio::select! {
                biased;
                () = stop.notified() => return Ok(()),
                reply = disk.recv() => match reply {
                    Some((reply, took)) => {
                        self.disk_took(took);
                        replies.push(reply);
                    }
                    None => {
                        let why = "the thread that writes the log has ended: see the earlier log messages";
                        return Err(Error::Fatal(why.to_owned()));
                    }
                },
                () = self.wake.notified() => {}
                done = persisted.recv() => match done {
                    Some((ticket, result)) => self.tell(Event::Persisted { ticket, result }),
                    None => {
                        let why = "the thread that writes the state has ended: see the earlier log messages";
                        return Err(Error::Fatal(why.to_owned()));
                    }
                },
                () = &mut sleep => {
                    armed = Time::ZERO;
                    is_due = true;
                }
            }
            // Also if something else has caused the turn: under load, that is the usual case.
            is_due |= self.core.borrow().replica.deadline().is_some_and(|due| due <= clock::now());
            if is_due {
                self.read_sockets().await;
            }
            while let Ok((reply, took)) = disk.try_recv() {
                self.disk_took(took);
                replies.push(reply);
            }
            let sends = self.turn(&mut replies, is_due)?;
            S::after_turn(self);
            if sends == Sends::AfterAnswers {
                // The tasks of the connections write the answers meanwhile.
                tokio::task::yield_now().await;
                self.flush_links(&mut self.core.borrow_mut(), clock::now());
            }
        }
    }

    /// Lets the tasks of the connections read what has arrived.
    ///
    /// This must happen before timeouts are handled. After a long turn, or if this process got no processor
    /// time, the awaited messages are often there already. A member must not take its own delay for silence
    /// of the others.
    async fn read_sockets(&self) {
        if self.status().log.role == Role::Leader {
            // Heartbeats do not wait for all clients. The runtime looks for sockets with data during the
            // first pause, and some tasks read during the second.
            tokio::task::yield_now().await;
            tokio::task::yield_now().await;
        } else {
            run_others().await;
        }
    }

    /// True if the leader is heard, although its latest message has not reached the replica: the message
    /// waits for the next turn, or only a part of it has arrived.
    fn hears_leader(&self, core: &Core<S>, now: Time) -> bool {
        let Some(leader) = core.replica.log_status().leader else { return false };
        let timeout = self.settings.election_timeout;
        let is_from_leader = |event: &Event<S>| matches!(event, Event::Peer { peer, .. } if *peer == leader);
        core.links.get(&leader).is_some_and(|link| link.is_frame_arriving(now, timeout))
            || self.inbox.borrow().iter().any(is_from_leader)
    }

    /// Measures how late a timer fires, for as long as the member runs. Requests in the sockets wait as long,
    /// whichever task occupies the thread.
    pub(super) async fn measure_lag(self: Rc<Self>) {
        while !self.is_stopping() {
            let due = Instant::now() + LAG_INTERVAL;
            tokio::time::sleep_until(due).await;
            self.counters.lags.observe(due.elapsed());
        }
    }

    fn disk_took(&self, took: Option<Duration>) {
        // The first write fills a whole segment with zeros, and no client waits for it.
        let Some(took) = took.filter(|_| self.has_begun.get()) else { return };
        let micros = took.as_micros() as u64;
        add(&self.counters.disk_micros, micros);
        raise(&self.counters.disk_micros_max, micros);
        self.counters.disk_times.observe(took);
        if took > self.settings.election_timeout {
            self.log_once(self.id, format!(
                "a write to the disk took longer than the election timeout of {:?}. A leader can then lose \
                 its leadership. If this happens again, use a faster disk or a longer election-timeout",
                self.settings.election_timeout
            ));
        }
    }

    fn next_deadline(&self, now: Time) -> Time {
        let core = self.core.borrow();
        let links = core.links.values().filter_map(Link::due);
        let own = [
            core.replica.deadline().map(|due| match due <= now && self.hears_leader(&core, now) {
                // The timeout waits for a message from the leader. Try again after a heartbeat.
                true => now + self.settings.heartbeat,
                false => due,
            }),
            self.calls.borrow().deadline(),
            core.events.deadline(),
            core.members.deadline(),
        ];
        own.into_iter().flatten().chain(links).fold(now + self.watchdog.interval, Time::min)
    }

    /// Handles all events. Timeouts of the protocol are handled only if `may_time_out` is true, see
    /// [`Runtime::read_sockets`].
    fn turn(self: &Rc<Self>, disk: &mut Vec<DiskReply>, mut may_time_out: bool) -> Result<Sends, Error> {
        if let Some(error) = self.failure.borrow_mut().take() {
            return Err(error);
        }
        let now = clock::now();
        let inbox = self.take_events();
        add(&self.counters.turns, 1);
        add(&self.counters.inputs, (inbox.len() + disk.len()) as u64);
        let mut core = self.core.borrow_mut();
        let core = &mut *core;
        if let Some(after) = self.watchdog.begin_turn(now, core.replica.log_status().leader) {
            self.resume(core, now, after);
            // The step may have been in another task, after the leader's messages were read.
            may_time_out &= core.replica.log_status().role == Role::Leader;
        }
        let wall_clock = self.wall_clock();
        core.step(now, Input::WallClock(wall_clock.log_time(now)));
        for reply in disk.drain(..) {
            if let DiskReply::Appended { .. } = reply {
                self.counters.writing_since.set(None);
            }
            core.step(now, Input::Disk(reply));
        }
        for event in inbox {
            self.take(core, now, event);
        }
        if may_time_out
            && core.replica.deadline().is_some_and(|deadline| deadline <= now)
            && !self.hears_leader(core, now)
        {
            core.step(now, Input::Timeout);
        }
        // Reads under a lease may be answered only if the lease is still valid now.
        let flushed = if self.settings.lease_reads { clock::now() } else { now };
        core.replica.flush(flushed, &mut core.outbox);
        self.end_leaving(core, now);
        if core.members.is_gone(now) {
            return Err(self.removed());
        }
        self.calls.borrow_mut().expire(now);
        S::turned(self, core, now)?;
        self.maybe_scrub_small_files(core);
        let sends = self.carry_out(core, now)?;
        // Only after the notices: the committed entry may differ from the one that changed the membership.
        core.members.settle(core.replica.log_status().committed);
        self.applied.reach(core.replica.applied());
        if !self.has_begun.get() && core.replica.introduction().is_some() {
            self.has_begun.set(true);
            self.begun.notify_one();
        }
        let took = clock::now().since(now);
        raise(&self.counters.turn_micros_max, took.as_micros() as u64);
        self.counters.turn_times.observe(took);
        Ok(sends)
    }

    /// Handles the end of a long step.
    fn resume(&self, core: &mut Core<S>, now: Time, after: Duration) {
        core.step(now, Input::Resumed { after });
        if after > self.settings.election_timeout {
            tracing::warn!(
                "answered no requests for more than {after:.1?}, because one step took that long. Check \
                 if the disk is slow. If not, divide large commands, such as deletions of many keys"
            );
        }
    }

    fn take(self: &Rc<Self>, core: &mut Core<S>, now: Time, event: Event<S>) {
        match event {
            Event::Client { ticket, request } => {
                core.request_times.begin(now, ticket, &request);
                core.step(now, Input::Client { ticket, request });
            }
            Event::Peer { peer, connection, shown, message } => {
                if arrives(core, now, (peer, connection), shown, message.len()) {
                    match PeerMessage::from_bytes(core.replica.protocol(), message) {
                        Ok(message) => self.hear(core, now, peer, message),
                        Err(why) => self.disconnect(core, now, peer, Some(FrameError::Body(why).to_string())),
                    }
                }
            }
            Event::WeakPeer { peer, connection, shown, bytes, space, message } => {
                if arrives(core, now, (peer, connection), shown, bytes) {
                    self.calls.borrow_mut().on_weak(WeakInput::Message(peer, space, message));
                }
            }
            Event::LinkUp { peer, mut connection } => {
                self.disconnect(core, now, peer, None);
                let Some(link) = core.links.get_mut(&peer) else { return };
                self.start_reading(peer, &mut connection);
                let introduction = connection.introduction.clone();
                link.connect(Some(connection));
                // The peer's time arrives before its vote, so a leader has compared its clock.
                link.ping(now);
                core.sessions += 1;
                let session = LinkSession(core.sessions);
                core.step(now, Input::Introduced { peer, introduction });
                core.step(now, Input::LinkUp { peer, session });
                self.calls.borrow_mut().on_weak(WeakInput::LinkUp(peer, session));
                core.events.note(now, &format!("connected to {}", core.members.name(peer)));
                for peer in self.peers(core) {
                    self.keep_link(core, peer);
                }
            }
            Event::LinkDown { peer, connection, why } => {
                let current = core.links.get(&peer).and_then(|link| link.connection.as_ref());
                if current.is_some_and(|current| current.number == connection) {
                    self.disconnect(core, now, peer, why);
                }
            }
            Event::Writable { peer, connection } => {
                if let Some(link) = core.links.get_mut(&peer)
                    && link.connection.as_ref().is_some_and(|current| current.number == connection)
                {
                    link.unstick();
                }
            }
            Event::Persisted { ticket, result } => core.step(now, Input::Persisted { ticket, result }),
            Event::Fault { peer, change } => {
                let Some(link) = core.links.get_mut(&peer) else { return };
                let before = link.fault();
                let fault = link.fault().after(change);
                link.set_fault(fault);
                core.events.link_fault(now, peer, before, fault);
                // Dropped messages leave a gap, which a session must not have: start a new one.
                if (before.block_in && !fault.block_in) || (before.block_out && !fault.block_out) {
                    self.disconnect(core, now, peer, None);
                }
            }
        }
    }

    fn hear(&self, core: &mut Core<S>, now: Time, from: NodeId, message: PeerMessage) {
        if let PeerMessage::Busy { .. } = message
            && let Some(link) = core.links.get(&from)
        {
            link.sender().keep_open(now + self.settings.election_timeout);
        }
        core.elections.on_receive(now, from, &message);
        core.step(now, Input::Peer { from, message });
    }

    pub(crate) fn disconnect(&self, core: &mut Core<S>, now: Time, peer: NodeId, why: Option<String>) {
        let Some(link) = core.links.get_mut(&peer) else { return };
        if link.connection.is_none() {
            return;
        }
        if let Some(why) = why {
            self.log_once(peer, format!("closed the connection with {}: {why}", core.members.name(peer)));
        }
        link.connect(None);
        core.elections.on_disconnect(now, peer);
        core.step(now, Input::LinkDown { peer });
        self.calls.borrow_mut().on_weak(WeakInput::LinkDown(peer));
        core.events.note(now, &format!("lost the connection to {}", core.members.name(peer)));
    }

    /// Executes the replica's effects, in the order of the outbox's fields.
    fn carry_out(self: &Rc<Self>, core: &mut Core<S>, now: Time) -> Result<Sends, Error> {
        let writes = !core.outbox.disk.is_empty();
        for command in core.outbox.disk.drain(..) {
            if let DiskCommand::Append { .. } = command {
                self.counters.writing_since.set(Some(now));
            }
            core.disk.submit(command);
        }
        // The state machine has already started persisting. Its thread reports the completion.
        core.outbox.persists.clear();
        for sent in core.outbox.sends.drain(..) {
            let Some(link) = core.links.get_mut(&sent.to) else { continue };
            core.elections.on_send(now, sent.to, &sent.message);
            let kind = if core.events.shows(now, link, &sent) { Kind::MessageSummary } else { Kind::Message };
            link.send_as(now, kind, sent.message.is_bulk(), |out| sent.message.encode(out));
        }
        // Other members wait for what this one writes too, so it is sent at once.
        let answers = !core.outbox.replies.is_empty();
        let sends = if answers && !writes { Sends::AfterAnswers } else { Sends::Done };
        if sends == Sends::Done {
            self.flush_links(core, now);
        }
        let mut replies = std::mem::take(&mut core.outbox.replies);
        for reply in &replies {
            core.request_times.end(now, reply.ticket, &self.counters);
        }
        self.requests.complete(&mut replies);
        if !replies.is_empty() {
            S::answer(self, core, replies);
        }
        let notices = std::mem::take(&mut core.outbox.notices);
        for notice in notices {
            self.notice(core, now, notice)?;
        }
        core.events.state::<S>(now, &core.replica);
        Ok(sends)
    }

    /// Writes the queued messages to the sockets.
    fn flush_links(self: &Rc<Self>, core: &mut Core<S>, now: Time) {
        core.links.iter_mut().for_each(|(_, link)| self.flush_link(link, now));
    }

    pub(super) fn flush_link(self: &Rc<Self>, link: &mut Link, now: Time) {
        let flushed =
            link.flush(now, |peer, connection| Rc::clone(self).wake_when_writable(peer, connection));
        // Send an event, so that the replica handles it in the next turn, in order.
        if let Err(error) = flushed
            && let Some(connection) = link.connection.as_ref().map(|connection| connection.number)
        {
            self.tell(Event::LinkDown { peer: link.peer, connection, why: Some(error.to_string()) });
        }
    }

    fn notice(self: &Rc<Self>, core: &mut Core<S>, now: Time, notice: Notice) -> Result<(), Error> {
        match notice {
            Notice::Role { role, epoch, leader } => {
                self.calls.borrow_mut().on_role(role, epoch, leader);
                core.elections.on_role(now, role, epoch, leader);
                match role {
                    Role::Leader => {
                        add(&self.counters.leader_changes, 1);
                        tracing::info!("is the leader in term {}", epoch.0);
                    }
                    Role::Candidate => add(&self.counters.elections, 1),
                    Role::Follower => {
                        if let Some(leader) = leader {
                            add(&self.counters.leader_changes, 1);
                            tracing::info!("follows {} in term {}", core.members.name(leader), epoch.0);
                        }
                    }
                    Role::Learner | Role::Abstaining => tracing::info!("has the role {role:?}"),
                }
                Ok(())
            }
            Notice::Committed(committed) => {
                core.events.committed(now, &committed);
                Ok(())
            }
            Notice::Members(members) => {
                self.on_members(core, now, members);
                Ok(())
            }
            Notice::Installed { from, point } => {
                let from = core.members.name(from);
                let line = format!("fetched the state from {from}: it covers the log up to {}", point.index);
                tracing::info!("{line}");
                core.events.note(now, &line);
                Ok(())
            }
            Notice::SnapshotRefused { from, why } => {
                let name = core.members.name(from);
                self.log_once(from, format!("fetching the snapshot of {name} again: {why}"));
                Ok(())
            }
            // The peer has started again since this connection's handshake.
            Notice::Distrusted { peer, why } => {
                self.disconnect(core, now, peer, Some(why.to_string()));
                Ok(())
            }
            Notice::Damaged(what) => {
                tracing::warn!(
                    "{what}. This member does not vote until it has fetched the lost entries from the \
                     others. If it keeps abstaining, its vote may be lost too: {}. Replace the disk in any \
                     case",
                    match self.peers(core).is_empty() {
                        true => "stop it, and create a new cluster from its data (see `synod recover \
                            --help`)"
                            .to_owned(),
                        false =>
                            format!("replace the member with `{}`", replace_command(&self.settings.name)),
                    }
                );
                core.events.note(now, "log records are damaged");
                Ok(())
            }
            Notice::LogDamaged(what) => {
                tracing::warn!("{what}. This member replaces the damaged files by itself. Check its disk");
                core.events.note(now, "the log is damaged");
                Ok(())
            }
            Notice::LogRepaired => {
                tracing::info!("repaired the log: its damaged files are removed");
                core.events.note(now, "repaired the log");
                Ok(())
            }
            Notice::Integrity(event) => {
                self.on_integrity(core, now, &event);
                Ok(())
            }
            Notice::DiskFull => {
                tracing::warn!("the disk is full, so writes are refused: free some space on its file system");
                core.events.disk(now, "full");
                Ok(())
            }
            Notice::DiskCleared => {
                tracing::info!("the disk has free space again, so writes are accepted");
                core.events.disk(now, "clear");
                Ok(())
            }
            Notice::Fatal(why) => Err(Error::Fatal(why)),
        }
    }
}

/// Counts an incoming message, and shows it to watchers. Returns false if it must be dropped, because its
/// connection was replaced or its link is blocked.
fn arrives<S: Service>(
    core: &mut Core<S>,
    now: Time,
    (peer, connection): (NodeId, u64),
    shown: bool,
    bytes: usize,
) -> bool {
    let Some(link) = core.links.get_mut(&peer) else { return false };
    let Some(current) = link.connection.as_ref().filter(|current| current.number == connection) else {
        return false;
    };
    let key = current.key;
    let is_heard = !link.fault().block_in;
    link.bytes_received += bytes as u64;
    link.shown.1 += u64::from(shown);
    if shown && is_heard {
        core.events.received(now, peer, key, link.shown.1);
    }
    is_heard
}
