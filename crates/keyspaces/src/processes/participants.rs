//! Keyspaces on the log as participants of transactions: the execution of their effects.

use super::hosted::{Heard, Hosted};
use super::instance::Output;
use super::{Notice, Outbox, ProcessHost, ProcessMessage};
use crate::state::{KeyspaceId, Keyspaces, ProcessId, Resolution, Step, Verdict};
use bytes::Bytes;
use std::collections::{BTreeMap, VecDeque};
use synod_protocols::commit::{
    Changes, KeyOp, Keyspace, Message, Participant, ParticipantConfig, ParticipantRecord,
};
use synod_protocols::{Input, NodeId, Time, Wire};
use synod_replica::model::ModelError;

/// Size of the values that are loaded for a piece of work, in bytes, beyond its own size. It may return far
/// less, but the participant checks that only afterwards.
const LOADED_BYTES_MAX: usize = 16 << 20;

impl ProcessHost {
    pub(super) fn keyspace(&mut self, space: KeyspaceId) -> &mut Hosted<Participant<Keyspace>> {
        let hosted = || Hosted::new(NodeId(space.0), ProcessId::Keyspace(space));
        self.keyspaces.entry(space).or_insert_with(hosted)
    }

    pub(super) fn participate(
        &mut self,
        now: Time,
        space: KeyspaceId,
        input: Input<Participant<Keyspace>>,
        state: &Keyspaces,
        out: &mut Outbox,
    ) {
        if let Some(work) = work_of(&input)
            && let Err(error) = self.provide_values(now, space, work, state)
        {
            return self.keyspace(space).on_unreadable(now, &error.to_string(), state.registry(), out);
        }
        let output = self.keyspace(space).step(now, input);
        self.take_keyspace_output(space, output, out);
    }

    /// Gives a running participant the values that this work reads.
    fn provide_values(
        &mut self,
        now: Time,
        space: KeyspaceId,
        work: &Bytes,
        state: &Keyspaces,
    ) -> Result<(), ModelError> {
        let Some(hosted) = self.keyspaces.get_mut(&space) else { return Ok(()) };
        // A replaced incarnation ends here. Its locks do not protect it from the commits of its successor.
        hosted.want(now, state.journal(ProcessId::Keyspace(space))?.incarnation);
        if let Some(instance) = hosted.instance() {
            let unapplied = self.unapplied.entry(space).or_default();
            let values = values_for([work], unapplied, state, space, LOADED_BYTES_MAX + work.len())?;
            instance.process_mut().resource_mut().set_values(values);
        }
        Ok(())
    }

    fn take_keyspace_output(
        &mut self,
        space: KeyspaceId,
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
            participant.resource_mut().set_values(Some(BTreeMap::new()));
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
            self.unapplied.entry(space).or_default().push_back(changes.clone());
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
        space: KeyspaceId,
        heard: Heard<Participant<Keyspace>>,
        state: &Keyspaces,
        out: &mut Outbox,
    ) {
        match heard {
            Heard::Accepted => {
                self.unapplied.entry(space).or_default().pop_front();
                let output = self.keyspace(space).accepted(now);
                self.take_keyspace_output(space, output, out);
            }
            Heard::Begins(incarnation, records) => {
                self.unapplied.remove(&space);
                let values =
                    match values_for(work_in_doubt(&records), &VecDeque::new(), state, space, usize::MAX) {
                        Ok(values) => values.expect("there is no limit"),
                        Err(error) => {
                            let why = error.to_string();
                            return self.keyspace(space).on_unreadable(now, &why, state.registry(), out);
                        }
                    };
                let mut config = ParticipantConfig::new(NodeId(space.0), Keyspace::kept(values));
                config.is_kept = true;
                let (output, held) = self.keyspace(space).begin(now, incarnation, config, records);
                self.take_keyspace_output(space, output, out);
                held.into_iter().for_each(|input| self.participate(now, space, input, state, out));
            }
            // Do not restart the process of a dropped keyspace.
            Heard::Ended(Ok((_, Verdict::Stale))) => {
                if !state.registry().keyspaces().any(|known| known.id == space) {
                    self.keyspaces.remove(&space);
                    self.unapplied.remove(&space);
                }
            }
            Heard::Ended(_) | Heard::Nothing => {}
        }
    }
}

/// Returns the work that a participant may execute for this input.
fn work_of(input: &Input<Participant<Keyspace>>) -> Option<&Bytes> {
    let Input::Message { message, .. } = input else { return None };
    match message {
        Message::Work { work, .. } => Some(work),
        Message::Prepare { work, .. } | Message::OnePhase { work, .. } => work.as_ref(),
        _ => None,
    }
}

/// Returns the work that a participant executes again when it recovers from these records.
fn work_in_doubt(records: &[ParticipantRecord]) -> impl Iterator<Item = &Bytes> {
    let mut prepared = BTreeMap::new();
    for record in records {
        match record {
            ParticipantRecord::Prepared { txn, work, .. } => _ = prepared.insert(txn, work),
            ParticipantRecord::Committed { txn } | ParticipantRecord::Aborted { txn } => {
                _ = prepared.remove(txn)
            }
            _ => {}
        }
    }
    prepared.into_values().flatten()
}

/// Returns the values that these pieces of work read. Changes that are `unapplied` are newer than the state.
/// Returns `None` if further values follow after `bytes_max`.
fn values_for<'a>(
    pieces: impl IntoIterator<Item = &'a Bytes>,
    unapplied: &VecDeque<Changes>,
    state: &Keyspaces,
    space: KeyspaceId,
    bytes_max: usize,
) -> Result<Option<BTreeMap<String, Bytes>>, ModelError> {
    // The participant refuses work that is malformed, or has a key that is too long.
    let ops = pieces.into_iter().flat_map(|work| Vec::<KeyOp>::from_bytes(work.clone()).unwrap_or_default());
    let (mut values, mut bytes) = (BTreeMap::new(), 0);
    for op in ops.filter(|op| op.reads() && !op.has_overlong_key()) {
        let key = op.key();
        if values.contains_key(key) {
            continue;
        }
        if bytes > bytes_max {
            return Ok(None);
        }
        let value = match unapplied.iter().rev().find_map(|changes| changes.get(key)) {
            Some(changed) => changed.clone(),
            None => state.value(space, key.as_bytes())?,
        };
        bytes += value.as_ref().map_or(0, Bytes::len);
        values.extend(value.map(|value| (key.to_owned(), value)));
    }
    Ok(Some(values))
}
