//! Keyspaces on the log as participants of transactions: the execution of their effects.

use super::hosted::{Completion, Hosted};
use super::instance::Output;
use super::{Notice, Outbox, ProcessHost, ProcessMessage};
use crate::state::{
    CONTACTS_MAX, GROUP_IDS_MAX, KeyspaceId, Keyspaces, ProcessId, ReadCheck, Resolution, Step, Verdict, View,
};
use bytes::Bytes;
use std::collections::BTreeMap;
use synod_protocols::commit::{
    Changes, KeyOp, Keyspace, Message, Participant, ParticipantConfig, ParticipantRecord, Values,
};
use synod_protocols::{Input, NodeId, Time, Wire};
use synod_replica::model::ModelError;

/// Maximum number of transactions that are prepared at a keyspace. It is far above the coordinator's limit
/// for one participant, so that transactions which wait for a lost participant leave room for others.
const TRANSACTIONS_MAX: usize = 16_384;
/// Maximum number of finished transactions that a keyspace remembers. One that waits for votes holds back
/// the floor until its timeout.
const ENDED_MAX: usize = 1 << 20;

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
        let check = match work_of(&input).map(|work| self.provide_values(now, space, work, state)).transpose()
        {
            Ok(check) => check.flatten(),
            Err(error) => {
                return self.keyspace(space).on_unreadable(now, &error.to_string(), state.registry(), out);
            }
        };
        let output = self.keyspace(space).step(now, input);
        self.take_keyspace_output(space, output, check, out);
    }

    /// Gives a running participant the values that this work reads.
    fn provide_values(
        &mut self,
        now: Time,
        space: KeyspaceId,
        work: &Bytes,
        state: &Keyspaces,
    ) -> Result<Option<ReadCheck>, ModelError> {
        let Some(hosted) = self.keyspaces.get_mut(&space) else { return Ok(None) };
        // A replaced incarnation ends here. Its locks do not protect it from the commits of its successor.
        hosted.want(now, state.journal(ProcessId::Keyspace(space))?.incarnation);
        let Some(instance) = hosted.instance() else { return Ok(None) };
        // The participant refuses work that is malformed.
        let ops = Vec::<KeyOp>::from_bytes(work.clone()).unwrap_or_default();
        let values = state.load(View::Pending(self.unapplied.entry(space).or_default()), space, &ops)?;
        let check =
            values.as_ref().ok().and_then(|values| ReadCheck::new(&ops, values, state.division().is_some()));
        instance.process_mut().resource_mut().set_values(values);
        Ok(check)
    }

    fn take_keyspace_output(
        &mut self,
        space: KeyspaceId,
        output: Output<Participant<Keyspace>>,
        mut check: Option<ReadCheck>,
        out: &mut Outbox,
    ) {
        let hosted = self.keyspace(space);
        let from = hosted.id;
        let incarnation = hosted.incarnation();
        let mut changes = Changes::new();
        let mut resolution = Resolution::Settled;
        if let Some(instance) = hosted.instance() {
            let participant = instance.process_mut();
            changes = participant.resource_mut().take_committed();
            participant.resource_mut().set_values(Ok(Values::new()));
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
            let step =
                Step { resolution, check: check.take(), ..Step::new(ProcessId::Keyspace(space), entry) };
            self.propose(incarnation, step.with_writes(changes), out);
        }
        let sent = output.sends.into_iter().map(|(to, message)| ProcessMessage { from, to, message });
        self.messages.extend(sent);
        out.notices.extend(output.events.into_iter().map(|event| Notice::Participant(space, event)));
    }

    pub(super) fn on_keyspace_completion(
        &mut self,
        now: Time,
        space: KeyspaceId,
        completion: Completion<Participant<Keyspace>>,
        state: &Keyspaces,
        out: &mut Outbox,
    ) {
        match completion {
            Completion::Accepted => {
                self.unapplied.entry(space).or_default().pop_front();
                let output = self.keyspace(space).accepted(now);
                self.take_keyspace_output(space, output, None, out);
            }
            Completion::Begins(incarnation, records) => {
                self.unapplied.remove(&space);
                let values = match values_in_doubt(&records, state, space) {
                    Ok(values) => values,
                    Err(error) => {
                        let why = error.to_string();
                        return self.keyspace(space).on_unreadable(now, &why, state.registry(), out);
                    }
                };
                let config = ParticipantConfig {
                    is_kept: true,
                    transactions_max: TRANSACTIONS_MAX,
                    ended_max: ENDED_MAX,
                    coordinators_max: CONTACTS_MAX + GROUP_IDS_MAX,
                    ..ParticipantConfig::new(NodeId(space.0), Keyspace::kept(values))
                };
                let (output, held) = self.keyspace(space).begin(now, incarnation, config, records);
                self.take_keyspace_output(space, output, None, out);
                held.into_iter().for_each(|input| self.participate(now, space, input, state, out));
            }
            // Do not restart the process of a dropped keyspace.
            Completion::Ended(Ok((_, Verdict::Stale))) => {
                if !state.registry().keyspaces().any(|known| known.id == space) {
                    self.keyspaces.remove(&space);
                    self.unapplied.remove(&space);
                }
            }
            Completion::Ended(_) | Completion::Nothing => {}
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

/// Returns the values for the work that a participant executes again when it recovers from these records.
fn values_in_doubt(
    records: &[ParticipantRecord],
    state: &Keyspaces,
    space: KeyspaceId,
) -> Result<Values, ModelError> {
    let mut prepared = BTreeMap::new();
    let mut values = Values::new();
    for record in records {
        match record {
            ParticipantRecord::Prepared { txn, work, .. } => _ = prepared.insert(txn, work),
            ParticipantRecord::Committed { txn }
            | ParticipantRecord::Aborted { txn }
            | ParticipantRecord::HeuristicDecision { txn, .. } => _ = prepared.remove(txn),
            _ => {}
        }
    }
    for work in prepared.into_values().flatten() {
        let mut ops = Vec::<KeyOp>::from_bytes(work.clone()).unwrap_or_default();
        // These held when the work was prepared. Their versions may have expired since.
        ops.retain(|op| !matches!(op, KeyOp::Unchanged { .. }));
        let corrupt = |_| ModelError::Corrupt { table: "journals", what: "prepared work cannot be repeated" };
        values.append(&mut state.load_locked(View::Stored, space, &ops)?.map_err(corrupt)?);
    }
    Ok(values)
}
