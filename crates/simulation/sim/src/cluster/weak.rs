//! The disk commands and messages of causal and eventual keyspaces.

use super::links::Packet;
use super::{Cluster, situations};
use crate::engine::queue::Due;
use crate::script::dice::draw;
use crate::script::{Api, Script};
use synod_keyspaces::weak::host::{WeakConfig, WeakHost, WeakInput, WeakPacket};
use synod_protocols::Rng;
use synod_service::member::Input;

/// Returns the settings of a member. Segments are small, so that runs compact logs and notice full disks.
pub(super) fn config(script: &Script, rng: &mut Rng) -> WeakConfig {
    WeakConfig { segment_bytes: script.segment.min(4 << 10), salt: rng.next(), ..WeakConfig::default() }
}

/// The interface for workloads.
impl Cluster<'_> {
    /// Returns the weak keyspaces of a running machine.
    pub(crate) fn weak(&self, machine: u8) -> Option<&WeakHost> {
        Some(self.member(machine)?.services().weak.host())
    }

    /// Passes an input to the weak keyspaces of a machine, if the script has any.
    pub(crate) fn tell_weak(&mut self, machine: u8, input: WeakInput) {
        if self.run.script.apis.contains(&Api::Weak) {
            self.tell(machine, Input::Weak(Box::new(input)));
        }
    }
}

impl Cluster<'_> {
    /// Sends the packets that a run of a member has queued, and begins its next disk command.
    pub(super) fn execute_weak(&mut self, machine: u8) {
        let node = &mut self.nodes[usize::from(machine)];
        let services = node.services.as_mut().expect("it has just run");
        let weak = services.member.weak_mut();
        for peer in weak.receivers() {
            while let Some(packet) = weak.next_packet(peer) {
                let to = self.logs[machine].machine_of(peer);
                self.run.send(&mut self.flight, machine, to, Packet::Weak(packet), false);
            }
        }

        if node.weak.command().is_some() && !std::mem::replace(&mut services.is_weak_disk_busy, true) {
            let takes = node.sync_delay + draw(self.run.script.disk, &mut services.rng);
            let due = Due::WeakDisk { member: machine, incarnation: node.state.incarnation };
            self.run.queue.push(self.run.now.max(node.state.stalled_until) + takes, due);
        }
    }

    pub(super) fn on_weak_disk(&mut self, machine: u8, incarnation: u32) {
        let node = &mut self.nodes[usize::from(machine)];
        let Some(services) = node.services.as_mut().filter(|_| node.state.incarnation == incarnation) else {
            return;
        };
        if node.state.stalled_until > self.run.now {
            return self
                .run
                .queue
                .push(node.state.stalled_until, Due::WeakDisk { member: machine, incarnation });
        }

        services.is_weak_disk_busy = false;
        // All logs are on one disk, so only one of them meets a failing sync.
        node.weak.faults = *node.host.disk.faults_mut();
        let reply = node.weak.complete();
        *node.host.disk.faults_mut() = node.weak.faults;
        if let Some(reply) = reply {
            self.tell_weak(machine, reply);
        }
    }

    pub(super) fn on_weak_packet(&mut self, from: u8, to: u8, packet: &WeakPacket) {
        let (space, message) = packet.decode().expect("the network alters no bytes");
        self.tell_weak(to, WeakInput::Message(self.node(from).id, space, message));
    }

    /// Stops a member whose files have failed. Only a failing sync justifies that.
    pub(super) fn on_weak_failure(&mut self, machine: u8, why: &str) {
        let text = format!("n{} stops: {why}", machine + 1);
        if why.contains(crate::host::disk::SYNC_ERROR) || self.node(machine).has_lost_data {
            self.note(|| text);
        } else {
            self.violation("members keep running", text);
        }
        self.run.queue.push(self.run.now, Due::Power { member: machine, is_on: false });
    }

    /// Simulates a power loss for the files. It must precede that for the log, which ends the faults of one
    /// crash.
    pub(super) fn crash_weak_files(&mut self, machine: u8) {
        let node = &mut self.nodes[usize::from(machine)];
        let Some(services) = &mut node.services else { return };
        node.weak.faults = *node.host.disk.faults_mut();
        if node.weak.crash(&mut services.rng) {
            self.run.reach(situations::WEAK_WRITE_LOST);
        }
    }
}
