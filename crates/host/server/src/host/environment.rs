//! The facts that the pure member reads from the server.

use super::Runtime;
use super::runner::Runner;
use crate::net::Clients;
use crate::weak_files::Files;
use std::sync::Arc;
use std::time::Duration;
use synod_keyspaces::weak::host::WeakFiles;
use synod_protocols::log::Member as LogMember;
use synod_protocols::{NodeId, Time};
use synod_replica::clock::Clock;
use synod_replica::disk_space::DiskSpace;
use synod_replica::identity::MemberRecord;
use synod_runtime::keys::random_number;
use synod_runtime::os::clock;
use synod_runtime::runtime::Peers;
use synod_service::Machine;
use synod_service::member::Timings;
use synod_service::member::sharing::Resource;
use synod_service::member::space::Measurement;
use synod_service::member::{ConnectionId, Environment, TaskId};

pub(super) struct HostEnvironment<'a> {
    /// Only for its configuration and clocks, because its replica and its service are borrowed.
    pub member: &'a Runtime,
    pub peers: Peers<'a>,
    pub clients: &'a Clients,
    pub runner: &'a Runner,
    pub weak_files: &'a mut Files,
}

impl Environment for HostEnvironment<'_> {
    fn random(&mut self) -> u64 {
        random_number().expect("the system has provided random numbers at the start")
    }

    fn wall_clock(&self) -> Clock {
        self.member.wall_clock()
    }

    fn unchecked_clocks(&self) -> (Time, Duration) {
        self.member.read_unchecked_clocks()
    }

    fn record(&self, member: &LogMember) -> Option<MemberRecord> {
        self.peers.record(member)
    }

    fn client_address(&self, member: NodeId) -> Option<String> {
        match member == self.member.id {
            true => self.member.config.advertised_client_address(),
            false => self.peers.client_address(member),
        }
    }

    fn is_connected(&self, member: NodeId) -> bool {
        self.peers.is_connected(member)
    }

    fn timings(&self) -> Timings {
        let counters = &self.member.counters;
        Timings { writing_since: counters.writing_since.get(), turn_time: counters.turn_times.sum() }
    }

    fn is_responding(&self, member: NodeId) -> bool {
        self.peers.links.get(&member).is_some_and(|link| link.is_responding(clock::now()))
    }

    fn redact_database_url(&self, url: &str) -> String {
        crate::participants::database(url, NodeId(0), false).map(|it| it.url().to_owned()).unwrap_or_default()
    }

    fn has_room(&self, connection: ConnectionId, bytes: usize) -> bool {
        self.clients
            .memory
            .with(|ledger| ledger.has_room(clock::now(), connection, Resource::Responses, bytes as u64))
    }

    fn has_room_for_watcher(&self, connection: ConnectionId) -> bool {
        self.clients.memory.account(connection).has_room(Resource::Streams, crate::net::WATCHER_BYTES)
    }

    fn reserve(&mut self, connection: ConnectionId, call: TaskId, bytes: usize) {
        let charge = self.clients.memory.account(connection).charge(Resource::Responses, bytes);
        self.runner.charges.borrow_mut().entry(call).or_default().push(charge);
    }

    fn hold(&mut self, connection: ConnectionId, call: TaskId, bytes: usize) {
        let mut held = self.runner.held.borrow_mut();
        match bytes {
            0 => held.remove(&call),
            _ => {
                held.insert(call, self.clients.memory.account(connection).charge(Resource::Responses, bytes))
            }
        };
    }

    fn on_login(&mut self, connection: ConnectionId, user: &Arc<str>) {
        self.clients.memory.account(connection).log_in(user);
    }

    fn stopwatch(&self) -> Time {
        clock::now()
    }

    fn weak_files(&mut self) -> Option<&mut dyn WeakFiles> {
        Some(self.weak_files)
    }

    fn disk_space(&self, state: &Machine, measured: &Measurement) -> DiskSpace {
        super::maintenance::disk_space(&self.member.config.data_dir, state, measured)
    }
}
