//! Event stream of a live member: JSON events in the format of the simulator's traces.
//!
//! `t` is the time since boot in nanoseconds, so streams of members on one machine can be merged. The
//! sender's `send` event and the receiver's `recv` event have the same message id `m`. Without watchers no
//! events are created. A watcher that cannot keep up is disconnected.

mod operations;

use super::Service;
use crate::transport::{Link, LinkFault};
use bytes::Bytes;
use litemap::LiteMap;
use operations::Operations;
use serde_json::{Value, json};
use std::time::Duration;
use synod_keyspaces::weak::host::{WeakHost, WeakPacket};
use synod_protocols::log::{Committed, LogStatus, Payload, Role};
use synod_protocols::{Describe, NodeId, Time, weak};
use synod_replica::comparison::ComparisonEntry;
use synod_replica::{PeerSend, Replica, dedup};
use tokio::sync::mpsc::{self, error::TrySendError};

/// Minimum interval between two shown messages with the same name and receiver. Elections are slower, so all
/// of their messages are shown. Under load, most log messages are not.
const SHOWN_EVERY: Duration = Duration::from_millis(50);
/// Minimum interval between two shown digests of weak keyspaces. It is longer than [`SHOWN_EVERY`], because
/// digests are sent all the time, even if nothing has changed.
const DIGEST_SHOWN_EVERY: Duration = Duration::from_millis(500);
/// Minimum interval between two state events. A change of role is shown at once.
const STATE_EVERY: Duration = Duration::from_millis(50);
/// Number of log entries in a state event, counted from the end of the log.
const ENTRIES_SHOWN: u64 = 12;

/// The watchers of a member, and what they were shown.
pub struct Events {
    me: NodeId,
    watchers: Vec<Watcher>,
    shown: LiteMap<(NodeId, &'static str), Time>,
    state: Option<LogStatus>,
    state_at: Time,
    state_due: bool,
    timer: Option<(Time, Time)>,
    committed: Option<(u64, u64)>,
    operations: Operations,
}

struct Watcher {
    queue: mpsc::Sender<Bytes>,
    on_overflow: Box<dyn Fn()>,
}

/// Name and details of a message, for its `send` event.
#[derive(Debug)]
struct MessageSummary {
    name: &'static str,
    detail: String,
}

impl Events {
    pub(crate) fn new(me: NodeId) -> Events {
        Events {
            me,
            watchers: Vec::new(),
            shown: LiteMap::new(),
            state: None,
            state_at: Time::ZERO,
            state_due: false,
            timer: None,
            committed: None,
            operations: Operations::default(),
        }
    }

    /// Adds a watcher and returns its events. Returns `None` if there are already `watchers_max`. A watcher
    /// with more than `backlog_max` unread events is disconnected, and `on_overflow` is called.
    ///
    /// # Panics
    /// If `backlog_max` is 0.
    pub fn watch(
        &mut self,
        now: Time,
        protocol: &str,
        (watchers_max, backlog_max): (usize, usize),
        on_overflow: impl Fn() + 'static,
    ) -> Option<mpsc::Receiver<Bytes>> {
        self.watchers.retain(|watcher| !watcher.queue.is_closed());
        if self.watchers.len() >= watchers_max {
            return None;
        }
        let (queue, receiver) = mpsc::channel(backlog_max);
        self.watchers.push(Watcher { queue, on_overflow: Box::new(on_overflow) });
        self.note(now, &format!("watching {} ({protocol})", self.me));
        // Show the state again in the next turn, because the new watcher has not seen it.
        self.state = None;
        self.state_due = true;
        Some(receiver)
    }

    /// True if there are watchers.
    pub fn watched(&self) -> bool {
        !self.watchers.is_empty()
    }

    /// Returns the time at which the next state event is due.
    pub(crate) fn deadline(&self) -> Option<Time> {
        (self.watched() && self.state_due).then(|| self.state_at + STATE_EVERY)
    }

    /// Sends an event to all watchers.
    pub(crate) fn emit(&mut self, now: Time, mut event: Value) {
        event["t"] = now.0.into();
        let line = Bytes::from(format!("data: {event}\n\n"));
        self.watchers.retain(|watcher| {
            let sent = watcher.queue.try_send(line.clone());
            if let Err(TrySendError::Full(_)) = sent {
                (watcher.on_overflow)();
            }
            sent.is_ok()
        });
    }

    /// Emits a text note.
    pub fn note(&mut self, now: Time, text: &str) {
        if self.watched() {
            self.emit(now, json!({"k": "note", "n": self.me.to_string(), "text": text}));
        }
    }

    /// Emits a disk event.
    pub fn disk(&mut self, now: Time, op: &str) {
        if self.watched() {
            self.emit(now, json!({"k": "disk", "n": self.me.to_string(), "op": op}));
        }
    }

    /// Emits events for a changed link fault.
    pub(crate) fn link_fault(&mut self, now: Time, peer: NodeId, before: LinkFault, after: LinkFault) {
        if !self.watched() {
            return;
        }
        let me = self.me.to_string();
        let peer = peer.to_string();
        for (was, is, from, to) in
            [(before.block_out, after.block_out, &me, &peer), (before.block_in, after.block_in, &peer, &me)]
        {
            if was != is {
                let what = if is { "cut" } else { "heal" };
                let text = format!("{what} {from} -> {to} at {me}");
                self.emit(now, json!({"k": "fault", "what": what, "a": from, "b": to, "text": text}));
            }
        }
        if before.delay != after.delay {
            let text = format!("{me} -> {peer} is delayed by {:?}", after.delay);
            self.emit(now, json!({"k": "fault", "what": "delay", "a": me, "b": peer, "text": text}));
        }
    }

    /// Records newly committed entries. The next state event reports them as one range.
    pub(crate) fn committed(&mut self, _now: Time, committed: &Committed) {
        if self.watched() {
            let from = self.committed.map_or(committed.first.0, |(from, _)| from);
            self.committed = Some((from, committed.last().0));
            self.state_due = true;
        }
    }

    /// Emits a `send` event for a message, unless a similar one was shown recently. Returns true if it was
    /// shown.
    pub(crate) fn shows(&mut self, now: Time, link: &mut Link, sent: &PeerSend) -> bool {
        if !self.watched() {
            return false;
        }
        let message = &sent.message;
        let name = message.name();
        if !self.is_due(now, sent.to, name, SHOWN_EVERY) {
            return false;
        }
        self.sent(now, link, MessageSummary { name, detail: message.detail() }, sent.early);
        true
    }

    /// Same as [`Events::shows`], for the message of a weak keyspace.
    pub(crate) fn shows_weak(
        &mut self,
        now: Time,
        link: &mut Link,
        weak: &WeakHost,
        packet: &WeakPacket,
    ) -> bool {
        if !self.watched() {
            return false;
        }
        let Ok((space, message)) = packet.decode() else { return false };
        let every = match message {
            weak::Message::Digest { .. } => DIGEST_SHOWN_EVERY,
            _ => SHOWN_EVERY,
        };
        let name = message.name();
        let Some(hosted) = weak.replica(space).filter(|_| self.is_due(now, link.peer, name, every)) else {
            return false;
        };
        let detail = format!("{}: {}", hosted.space.name, message.detail());
        self.sent(now, link, MessageSummary { name, detail }, false);
        true
    }

    /// True if no message with this name was shown for the interval `every`. If so, marks it as shown now.
    fn is_due(&mut self, now: Time, peer: NodeId, name: &'static str, every: Duration) -> bool {
        let last = self.shown.get(&(peer, name));
        let is_due = last.is_none_or(|last| now.since(*last) >= every);
        if is_due {
            self.shown.insert((peer, name), now);
        }
        is_due
    }

    fn sent(&mut self, now: Time, link: &mut Link, shown: MessageSummary, early: bool) {
        let key = link.connection.as_ref().map(|connection| connection.key);
        // A member cannot distinguish a crashed peer from an unreachable one.
        let lost = match key {
            _ if link.fault().block_out => Some("cut"),
            None => Some("no connection"),
            Some(_) => None,
        };
        link.shown.0 += 1;
        let m = key.map(|key| message_name(key, self.me, link.shown.0));
        self.send(now, (link.peer, m), shown, lost, early);
    }

    fn send(
        &mut self,
        now: Time,
        (to, m): (NodeId, Option<String>),
        MessageSummary { name, detail }: MessageSummary,
        lost: Option<&str>,
        early: bool,
    ) {
        let from = self.me.to_string();
        let event = json!({
            "k": "send", "m": m, "from": from, "to": to.to_string(), "name": name, "detail": detail, "at": null,
            "lost": lost, "early": early,
        });
        self.emit(now, event);
    }

    /// Emits a `recv` event for a message that its sender has shown.
    pub(crate) fn received(&mut self, now: Time, from: NodeId, key: u64, number: u64) {
        if self.watched() {
            let m = message_name(key, from, number);
            self.emit(now, json!({"k": "recv", "m": m, "from": from.to_string(), "to": self.me.to_string()}));
        }
    }

    /// Emits a state event if it is due.
    pub(crate) fn state<S: Service>(&mut self, now: Time, replica: &Replica<S::Machine>) {
        if !self.watched() {
            return;
        }
        let deadline = replica.process().deadline();
        if self.timer.map(|(at, _)| at) != deadline {
            self.timer = deadline.map(|at| (at, now));
        }
        let status = replica.log_status();
        let known = self.state;
        if known == Some(status) && !self.state_due {
            return;
        }
        let part = |status: &LogStatus| (status.role, status.epoch, status.voted_for, status.leader);
        let changed = known.as_ref().map(part) != Some(part(&status));
        if !changed && now.since(self.state_at) < STATE_EVERY {
            self.state_due = true;
            return;
        }
        (self.state, self.state_at, self.state_due) = (Some(status), now, false);
        if let Some((from, to)) = self.committed.take() {
            self.emit(now, json!({"k": "commit", "n": self.me.to_string(), "from": from, "to": to}));
        }
        let state = self.describe::<S>(now, replica, &status);
        self.emit(now, json!({"k": "state", "n": self.me.to_string(), "s": state}));
    }

    fn describe<S: Service>(&self, now: Time, replica: &Replica<S::Machine>, status: &LogStatus) -> Value {
        let name = |id: Option<NodeId>| id.map(|id| id.to_string());
        let first = status.last.0.saturating_sub(ENTRIES_SHOWN - 1).max(1);
        let entries: Vec<Value> = (first..=status.last.0)
            .filter_map(|index| {
                let (epoch, payload) = replica.process().entry(synod_protocols::log::Index(index))?;
                Some(json!([index, epoch.0, label::<S>(payload)]))
            })
            .collect();
        let members: Vec<Value> = replica
            .process()
            .members()
            .iter()
            .map(|member| json!([member.id.to_string(), member.part.name()]))
            .collect();
        json!({
            "up": true,
            "paused": false,
            "role": role_name(status.role),
            "epoch": status.epoch.0,
            "voted": name(status.voted_for),
            "leader": name(status.leader),
            "base": status.base.0,
            "members": members,
            "last": status.last.0,
            "lastEpoch": status.last_epoch.0,
            "durable": status.durable.0,
            "committed": status.committed.0,
            "applied": replica.applied().0,
            "deadline": self.timer.map(|(at, _)| at.0),
            "deadlineFrom": self.timer.map_or(now.0, |(_, from)| from.0),
            "log": entries,
            "fields": replica.process().describe(now),
        })
    }
}

/// Returns the id of a shown message, which is the same on both sides: sender, connection and sequence
/// number.
fn message_name(key: u64, from: NodeId, number: u64) -> String {
    format!("{from}:{:08x}:{number}", key as u32)
}

/// Returns the name of a role in status pages and events.
pub fn role_name(role: Role) -> &'static str {
    match role {
        Role::Leader => "leader",
        Role::Candidate => "candidate",
        Role::Follower => "follower",
        Role::Learner => "learner",
        Role::Abstaining => "abstaining",
    }
}

/// Describes a log entry in a few words.
fn label<S: Service>(payload: &Payload) -> String {
    let envelope = match payload {
        Payload::Noop => return "noop".to_owned(),
        Payload::Membership(_) => return "members".to_owned(),
        Payload::Command(entry) if ComparisonEntry::from_log(entry).is_some() => return "compare".to_owned(),
        Payload::Command(envelope) => envelope,
    };
    let command = dedup::open(envelope.clone()).ok();
    command.and_then(|(_, command)| S::label(command)).unwrap_or_else(|| format!("{} bytes", envelope.len()))
}
