//! Members of a causal or eventual keyspace: the member's [`WeakHost`], without a replicated log.

use super::member::{Member, Output, Request, Start};
use crate::engine::machine::{InputOf, Write};
use crate::engine::{Machine, MachineInput, OutboxOf};
use crate::host::weak::SimWeakFiles;
use crate::script::DiskAction;
use std::time::Duration;
use synod_keyspaces::weak::host::{Catalog, WeakConfig, WeakHost, WeakInput};
use synod_keyspaces::{Keyspace, KeyspaceId, Secret};
use synod_protocols::log::Index;
use synod_protocols::weak::{self, Message};
use synod_protocols::{Incarnation, Rng, Time};
use synod_replica::{ClusterId, DiskCommand};

/// Time since 1970 at which a run begins. The value is arbitrary.
const TODAY: Duration = Duration::from_secs(1_000_000);

pub(super) struct WeakMember {
    space: Keyspace,
    host: WeakHost,
    files: SimWeakFiles,
    /// Number of syncs that have begun.
    writes: u32,
    is_syncing: bool,
}

impl Member for WeakMember {
    fn create(Start { level, id, members, .. }: Start) -> WeakMember {
        WeakMember {
            space: Keyspace { id: KeyspaceId(101), name: "keys".to_owned(), model: level, founders: members },
            host: WeakHost::new(ClusterId(1), id, WeakConfig::default()),
            files: SimWeakFiles::default(),
            writes: 0,
            is_syncing: false,
        }
    }

    fn agrees_with(&self, other: &WeakMember) -> bool {
        self.weak_replica().zip(other.weak_replica()).is_some_and(|(own, other)| own.seen() == other.seen())
    }

    fn weak_replica(&self) -> Option<&weak::Replica> {
        Some(self.host.replica(self.space.id)?.state())
    }
}

impl WeakMember {
    fn flush(&mut self, now: Time, out: &mut OutboxOf<Self>) {
        self.host.flush(now, &mut self.files).expect("these disks have no faults");
        for peer in self.host.receivers() {
            while let Some(packet) = self.host.next_packet(peer) {
                out.sends.push((peer, packet.decode().expect("it was just encoded").1, false));
            }
        }
        out.events.extend(self.host.take_answers().into_iter().map(|(ticket, answer)| match answer {
            Ok(response) => Output::Answered { ticket, response },
            Err(error) => Output::Refused { ticket, why: format!("{error:?}") },
        }));

        match self.files.command().filter(|_| !self.is_syncing) {
            Some(DiskCommand::Append { bytes, sync: true, .. }) => {
                self.is_syncing = true;
                self.writes += 1;
                out.writes.push(Write {
                    number: self.writes,
                    bytes: bytes.len() as u64,
                    records: Vec::new(),
                });
            }
            // Only syncs take time.
            Some(_) => self.complete(now, out),
            None => {}
        }
    }

    fn complete(&mut self, now: Time, out: &mut OutboxOf<Self>) {
        self.host.step(now, self.files.complete().expect("a command is in progress"));
        self.flush(now, out);
    }
}

impl Machine for WeakMember {
    type Message = Message;
    type Request = Request;
    type Event = Output;

    fn start(&mut self, incarnation: u32, now: Time, out: &mut OutboxOf<Self>) {
        let catalog = Catalog {
            generation: 1,
            applied: self.space.id.created_at(),
            keyspaces: vec![&self.space],
            secret: Some(Secret([0; 2])),
            members: self.space.founders.clone(),
            incarnation: Incarnation(incarnation.into()),
        };
        self.host.set_clock(now, TODAY);
        self.host.open(Index::ZERO, &mut self.files).expect("these disks have no faults");
        self.host.reconcile(now, &catalog, &mut self.files).expect("these disks have no faults");
        self.flush(now, out);
    }

    fn is_up(&self) -> bool {
        !self.host.is_empty()
    }

    fn deadline(&self) -> Option<Time> {
        self.host.deadline()
    }

    fn step(&mut self, now: Time, input: InputOf<Self>, out: &mut OutboxOf<Self>) {
        let space = self.space.id;
        match input {
            MachineInput::Message { from, message } => {
                self.host.step(now, WeakInput::Message(from, space, message));
            }
            MachineInput::LinkUp { peer, session } => self.host.step(now, WeakInput::LinkUp(peer, session)),
            MachineInput::LinkDown { peer } => self.host.step(now, WeakInput::LinkDown(peer)),
            MachineInput::Request((ticket, request)) => self.host.request(now, space, ticket, request),
            MachineInput::Timeout => {}
        }
        self.flush(now, out);
    }

    fn synced(&mut self, _: u32, now: Time, out: &mut OutboxOf<Self>) -> bool {
        self.is_syncing = false;
        self.complete(now, out);
        true
    }

    fn unsynced(&self) -> Option<u32> {
        self.is_syncing.then_some(self.writes)
    }

    fn waits_for_room(&self) -> bool {
        false
    }

    fn crash(&mut self, _: &mut Rng) -> (u32, u32) {
        unreachable!("the only fault of this world is a partition")
    }

    fn inject_disk_fault(&mut self, _: DiskAction, _: Time, _: &mut Rng, _: &mut OutboxOf<Self>) -> bool {
        false
    }

    fn steps(&self) -> u64 {
        0
    }
}
