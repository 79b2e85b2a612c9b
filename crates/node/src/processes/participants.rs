//! Keyspaces on the log as participants of transactions: the execution of their effects.

use super::hosted::{Heard, Hosted};
use super::instance::Output;
use super::{Notice, Outbox, ProcessHost, ProcessMessage};
use crate::kv::KvError;
use crate::spaces::{ProcessId, Resolution, SpaceId, SpacesMachine, Step, Verdict};
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_protocols::commit::{Changes, Keyspace, Participant, ParticipantConfig};
use synod_protocols::{Input, NodeId, Time};

/// Number of values read from the state at a time.
const LOADED_AT_A_TIME: usize = 10_000;

impl ProcessHost {
    pub(super) fn keyspace(&mut self, space: SpaceId) -> &mut Hosted<Participant<Keyspace>> {
        let hosted = || Hosted::new(NodeId(space.0), ProcessId::Keyspace(space));
        self.keyspaces.entry(space).or_insert_with(hosted)
    }

    pub(super) fn participate(
        &mut self,
        now: Time,
        space: SpaceId,
        input: Input<Participant<Keyspace>>,
        out: &mut Outbox,
    ) {
        let output = self.keyspace(space).step(now, input);
        self.take_keyspace_output(space, output, out);
    }

    fn take_keyspace_output(
        &mut self,
        space: SpaceId,
        output: Output<Participant<Keyspace>>,
        out: &mut Outbox,
    ) {
        let hosted = self.keyspace(space);
        let (from, incarnation) = (hosted.id, hosted.incarnation());
        let mut changes = Changes::new();
        let mut resolution = Resolution::Settled;
        if let Some(instance) = hosted.instance() {
            let participant = instance.process_mut();
            changes = participant.resource_mut().take_committed();
            resolution = match participant.is_in_doubt() {
                true => Resolution::InDoubt,
                false if participant.heuristics().is_empty() => Resolution::Settled,
                false => Resolution::Manual,
            };
        }
        assert!(changes.is_empty() || !output.entries.is_empty(), "a change of values has a record");
        for entry in output.entries {
            // Attach the changes to the first entry, which has the step's own records. A second entry is a
            // checkpoint that replaces the records.
            let changes = std::mem::take(&mut changes);
            let step = Step { resolution, ..Step::new(ProcessId::Keyspace(space), entry) };
            self.propose(incarnation, step.with_writes(changes), out);
        }
        let sent = output.sends.into_iter().map(|(to, message)| ProcessMessage { from, to, message });
        self.messages.extend(sent);
        out.notices.extend(output.events.into_iter().map(|event| Notice::Participant(space, event)));
    }

    pub(super) fn on_keyspace_heard(
        &mut self,
        now: Time,
        space: SpaceId,
        heard: Heard<Participant<Keyspace>>,
        state: &SpacesMachine,
        out: &mut Outbox,
    ) {
        match heard {
            Heard::Accepted => {
                let output = self.keyspace(space).accepted(now);
                self.take_keyspace_output(space, output, out);
            }
            Heard::Begins(incarnation, records) => {
                let values = match load(state, space) {
                    Ok(values) => values,
                    Err(error) => {
                        let why = error.to_string();
                        return self.keyspace(space).on_unreadable(now, &why, state.registry(), out);
                    }
                };
                let mut config = ParticipantConfig::new(NodeId(space.0), Keyspace::kept(values));
                config.is_kept = true;
                let (output, held) = self.keyspace(space).begin(now, incarnation, config, records);
                self.take_keyspace_output(space, output, out);
                held.into_iter().for_each(|input| self.participate(now, space, input, out));
            }
            // Do not restart the process of a dropped keyspace.
            Heard::Ended(Ok((_, Verdict::Stale))) => {
                if !state.registry().spaces().any(|known| known.id == space) {
                    self.keyspaces.remove(&space);
                }
            }
            Heard::Ended(_) | Heard::Nothing => {}
        }
    }
}

/// Loads all values of a keyspace, including Synod's internal ones.
fn load(state: &SpacesMachine, space: SpaceId) -> Result<BTreeMap<String, Bytes>, KvError> {
    let mut values = BTreeMap::new();
    for prefix in [&b"\0"[..], b""] {
        let mut after = Bytes::new();
        loop {
            let some = state.values(space, prefix, &after, LOADED_AT_A_TIME)?;
            let Some((last, _)) = some.last() else { break };
            after = last.clone();
            let is_last = some.len() < LOADED_AT_A_TIME;
            // Nothing is skipped here, because keys are always text.
            let text = |(key, value): (Bytes, _)| Some((String::from_utf8(key.into()).ok()?, value));
            values.extend(some.into_iter().filter_map(text));
            if is_last {
                break;
            }
        }
    }
    Ok(values)
}
