//! Trace output for members and operations. It is generated only if the sink records events.

use super::Cluster;
use crate::engine::member;
use crate::report::event::{Event, NodeState};
use synod_etcd::Command;
use synod_protocols::ballot::ID_BOUND;
use synod_protocols::log::Payload;
use synod_protocols::viewstamped::ViewNumber;
use synod_replica::comparison::ComparisonEntry;
use synod_replica::dedup;

impl Cluster<'_> {
    /// Writes a member's state to the trace if it has changed.
    pub(crate) fn show_state(&mut self, index: u8) {
        if !self.run.shows {
            return;
        }
        let state = self.state(index);
        let shown = &mut self.nodes[usize::from(index)].shown;
        if *shown != state {
            shown.clone_from(&state);
            self.run.show(&Event::State { n: member(index), s: &state });
        }
    }

    fn state(&mut self, index: u8) -> NodeState {
        let now = self.run.now;
        let at = &mut self.nodes[usize::from(index)];
        let Some(node) = &at.host.replica else {
            let shown = &at.shown;
            // A member that is down keeps only what was on its disk.
            return NodeState {
                role: "down",
                epoch: shown.epoch,
                base: shown.base,
                members: shown.members.clone(),
                last: shown.last,
                last_epoch: shown.last_epoch,
                durable: shown.durable,
                log: shown.log.clone(),
                ..NodeState::default()
            };
        };
        let status = node.status();
        // The protocol's own deadline. The node's deadline may be earlier, for example for the end of a
        // batch, and would hide the time left until an election.
        let deadline = node.process().deadline();
        if at.deadline.0 != deadline {
            at.deadline = (deadline, now);
        }
        let entry = |index| node.process().entry(index).map(|(epoch, payload)| (epoch, label(payload)));
        NodeState {
            up: true,
            paused: at.state.paused,
            applied: status.applied.0,
            deadline: deadline.map(|deadline| at.state.clock.when(deadline)),
            deadline_from: at.deadline.1,
            fields: node.process().describe(at.state.clock.at(now)),
            ..NodeState::of_log(&status.log, &node.process().members(), entry)
        }
    }

    /// Writes a phase of an operation to the trace. `answer` contains its value and error.
    pub(crate) fn show_operation(
        &mut self,
        number: u32,
        phase: &'static str,
        answer: Option<(Option<&str>, Option<&'static str>)>,
    ) {
        if !self.run.shows {
            return;
        }
        let operation = &self.clients.operations[number as usize];
        let who = operation.who;
        let what = operation.what;
        let key = operation.key.clone();
        let asked = operation.member;
        let written = operation.value.clone();
        let name = self.clients.name(who).to_owned();
        let (value, error) = answer.unwrap_or((None, None));
        let value = value.or(written.as_deref());
        let event = Event::Op {
            c: &name,
            o: number,
            phase,
            f: what.name(),
            key: &key,
            value,
            node: Some(member(asked)),
            error,
        };
        self.run.show(&event);
    }
}

/// Returns a short description of a log entry.
fn label(payload: &Payload) -> String {
    let bytes = match payload {
        Payload::Noop => return "no-op".into(),
        Payload::Membership(_) => return "members".into(),
        Payload::Command(bytes) if ComparisonEntry::from_log(bytes).is_some() => return "compare".into(),
        Payload::Command(bytes) => bytes,
    };
    let Ok((_, command)) = dedup::open(bytes.clone()) else { return format!("{} bytes", bytes.len()) };
    let (_, command) = synod_replica::holdings::Allotment::split(command);
    let text = |bytes: &[u8]| String::from_utf8_lossy(&bytes[..bytes.len().min(16)]).into_owned();
    match Command::decode(synod_etcd::entry_content(command)) {
        Ok(Command::Put(put)) => format!("{}={}", text(&put.key), text(&put.value)),
        Ok(Command::DeleteRange(delete)) => format!("delete {}", text(&delete.key)),
        Ok(Command::Txn(txn)) => match txn.compare.first() {
            Some(compare) => format!("cas {}", text(&compare.key)),
            None => "transaction".into(),
        },
        Ok(Command::Compact(compact)) => format!("compact {}", compact.revision),
        Ok(Command::LeaseGrant(grant)) => format!("grant lease {}", grant.id),
        Ok(Command::LeaseRevoke(revoke)) => format!("revoke lease {}", revoke.id),
        Ok(Command::LeaseBegin(_)) => "lease term".into(),
        Ok(Command::LeaseExpire(expire)) => format!("expire {} leases", expire.ids.len()),
        Err(_) => "unknown command".into(),
    }
}

/// Formats an epoch in the protocol's own terms, such as `term 5`.
pub(super) fn epoch_words(protocol: &str, epoch: u64) -> String {
    match protocol {
        "raft" => format!("term {epoch}"),
        "multi-paxos" => format!("ballot {}.n{}", epoch / ID_BOUND, epoch % ID_BOUND),
        "viewstamped" => format!("view {}", ViewNumber(epoch)),
        _ => format!("epoch {epoch}"),
    }
}
