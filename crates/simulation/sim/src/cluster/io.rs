//! Messages and disk commands of members.

use super::links::Packet;
use super::{Cluster, situations};
use crate::engine::member;
use crate::engine::queue::Due;
use crate::report::event::Event;
use crate::script::dice::{Purpose, dice, draw};
use synod_protocols::Describe;
use synod_replica::{DiskCommand, DiskReply, Input, PeerSend};

/// Duration of a write without a sync, in nanoseconds.
const WRITE_NANOS: u64 = 50_000;

impl Cluster<'_> {
    pub(super) fn send(&mut self, from: u8, PeerSend { to, message, early }: PeerSend) {
        let before = self.run.counts.bytes;
        self.run.send(&mut self.flight, from, self.logs[from].machine_of(to), Packet::Peer(message), early);
        self.nodes[usize::from(from)].processor.encode(self.run.now, self.run.counts.bytes - before);
    }

    pub(super) fn on_arrival(&mut self, slot: u32) {
        let members = &self.nodes;
        if let Some((from, to)) = self.run.arrive(slot, &|to| members[usize::from(to)].is_up()) {
            match self.flight.take(slot) {
                Packet::Peer(_) | Packet::Weak(_) if !self.are_peers(from, to) => {}
                Packet::Peer(message) => self.feed(to, Input::Peer { from: self.node(from).id, message }),
                Packet::Weak(packet) => self.on_weak_packet(from, to, &packet),
                Packet::Request(exchange) => self.on_remote_request(to, exchange),
                Packet::Response(exchange, answer) => self.on_remote_response(&exchange, &answer),
            }
        }
    }

    // Disks.

    pub(super) fn issue(&mut self, index: u8, command: DiskCommand) {
        let bytes = match &command {
            DiskCommand::Append { bytes, sync, .. } => Some((bytes.len() as u64, *sync)),
            DiskCommand::Read { .. } => {
                self.run.reach(situations::LOG_READ_BACK);
                None
            }
            DiskCommand::Remove { .. } => {
                self.run.reach(situations::LOG_COMPACTED);
                None
            }
        };
        let mut records = Vec::new();
        let shows = self.run.shows;
        let at = &mut self.nodes[usize::from(index)];
        at.io_count += 1;
        at.processor.encode(self.run.now, bytes.map_or(0, |(bytes, _)| bytes));
        if let (Some(services), Some(_)) = (&mut at.services, bytes) {
            services.disk.begin_write(at.state.clock.at(self.run.now), self.run.now);
        }
        let (slot, last) = at.host.issue(command, |record| {
            if shows {
                records.push((record.name(), record.detail()));
            }
        });
        let mut rng = dice(self.run.script.seed, Purpose::Sync, index.into(), 0, at.io_count);
        let takes = match bytes {
            Some((_, false)) => WRITE_NANOS,
            _ => at.sync_delay + draw(self.run.script.disk, &mut rng),
        };
        let done = self.run.now.max(at.state.stalled_until) + takes;
        self.run.queue.push(done, Due::Disk { member: index, incarnation: at.state.incarnation, slot });
        if let Some(last) = last {
            self.logs[index].on_writing(index, last);
        }
        if shows {
            let n = member(index);
            for (name, detail) in records {
                self.run.show(&Event::Record { n, name, detail });
            }
            let (op, bytes) = match bytes {
                Some((bytes, true)) => ("sync-begin", bytes),
                Some((bytes, false)) => ("write", bytes),
                None => ("read", 0),
            };
            self.run.show(&Event::Disk { n, op, bytes });
        }
    }

    pub(super) fn on_disk(&mut self, index: u8, incarnation: u32, slot: u32) {
        let at = &mut self.nodes[usize::from(index)];
        // Two processes with the same identity may have scheduled the completion of one command twice.
        if at.state.incarnation != incarnation
            || !at.is_up()
            || !at.host.commands().any(|under_way| under_way == slot)
        {
            return;
        }
        if at.state.stalled_until > self.run.now {
            self.run.queue.push(at.state.stalled_until, Due::Disk { member: index, incarnation, slot });
            return;
        }
        let done = at.host.complete(slot);
        if let (Some(services), DiskReply::Appended { .. }) = (&mut at.services, &done.reply) {
            services.disk.end_write(self.run.now, done.synced.is_some());
        }
        let truly = !at.host.disk.lies();
        if let Some(bytes) = done.synced {
            self.run.counts.syncs += 1;
            self.run.show(&Event::Disk { n: member(index), op: "sync-end", bytes });
        }
        if let Some(last) = done.last {
            self.logs[index].on_synced(index, last, truly);
        }
        self.run.note_digest(10, index.into(), done.synced.unwrap_or(0));
        self.feed(index, Input::Disk(done.reply));
    }
}
