//! The files and the links of causal and eventual keyspaces, for a [`Host`] that has started them.

use super::cluster::disk::MemoryDisk;
use super::host::Host;
use crate::member::Input;
use std::collections::BTreeMap;
use std::mem::take;
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::weak::host::{WeakFiles, WeakInput};
use synod_protocols::{LinkSession, NodeId};
use synod_replica::{Disk, DiskCommand, DiskFault};

/// Files in memory, which are never damaged.
#[derive(Default)]
pub(super) struct MemoryFiles {
    list: Option<Vec<u8>>,
    logs: BTreeMap<KeyspaceId, MemoryDisk>,
    replies: Vec<WeakInput>,
}

impl Host {
    /// Gives the members files for weak keyspaces. They have no links yet.
    pub(super) fn with_weak_files(mut self) -> Host {
        self.environment.weak.resize_with(self.members.len(), MemoryFiles::default);
        self
    }

    /// Connects the weak keyspaces of two members.
    pub(super) fn link_weak(&mut self, one: usize, other: usize) {
        for (at, peer) in [(one, other), (other, one)] {
            self.step_weak(at, WeakInput::LinkUp(NodeId(peer as u64 + 1), LinkSession(1)));
        }
    }

    /// Delivers the replies of a member's files, and its messages. Returns false if there were none.
    pub(super) fn deliver_weak(&mut self, at: usize) -> bool {
        let Some(files) = self.environment.weak.get_mut(at) else { return false };
        let mut inputs = Vec::from_iter(take(&mut files.replies).into_iter().map(|reply| (at, reply)));
        let weak = self.members[at].weak_mut();
        for peer in weak.receivers() {
            while let Some(packet) = weak.next_packet(peer) {
                let (space, message) = packet.decode().expect("it was just encoded");
                inputs.push((peer.0 as usize - 1, WeakInput::Message(NodeId(at as u64 + 1), space, message)));
            }
        }
        let has_any = !inputs.is_empty();
        inputs.into_iter().for_each(|(at, input)| self.step_weak(at, input));
        has_any
    }

    fn step_weak(&mut self, at: usize, input: WeakInput) {
        self.members[at].step(Input::Weak(Box::new(input)));
    }
}

impl WeakFiles for MemoryFiles {
    fn read_list(&mut self) -> Result<Option<Vec<u8>>, DiskFault> {
        Ok(self.list.clone())
    }

    fn write_list(&mut self, text: &str) -> Result<(), DiskFault> {
        self.list = Some(text.into());
        Ok(())
    }

    fn was_emptied(&self) -> bool {
        false
    }

    fn logs(&mut self) -> Result<Vec<KeyspaceId>, DiskFault> {
        Ok(self.logs.keys().copied().collect())
    }

    fn open(&mut self, space: KeyspaceId) -> Result<&mut dyn Disk, DiskFault> {
        Ok(self.logs.entry(space).or_default())
    }

    fn set_aside(&mut self, _: KeyspaceId) -> Result<[&mut dyn Disk; 2], DiskFault> {
        unreachable!("no log is damaged")
    }

    fn has_damaged(&self, _: KeyspaceId) -> bool {
        false
    }

    fn remove_damaged(&mut self, _: KeyspaceId) -> Result<(), DiskFault> {
        unreachable!("no log is damaged")
    }

    fn submit(&mut self, space: KeyspaceId, command: DiskCommand) -> Result<(), DiskFault> {
        let reply = command.execute(self.logs.get_mut(&space).expect("the log is open"));
        self.replies.push(WeakInput::Disk(space, reply));
        Ok(())
    }

    fn remove(&mut self, space: KeyspaceId) -> Result<(), DiskFault> {
        self.logs.remove(&space);
        Ok(())
    }
}
