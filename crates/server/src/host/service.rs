//! [`Service`] implementation of the store.

use super::runner::Runner;
use super::{Core, Host, Machine, Member, integrity, label};
use crate::config::Config;
use bytes::Bytes;
use std::rc::Rc;
use synod_protocols::log::{Epoch, Role};
use synod_protocols::{NodeId, Time};
use synod_replica::Reply;
use synod_replica::map::AnyMap;
use synod_runtime::Error;
use synod_runtime::config::Settings;
use synod_runtime::runtime::{Persisted, Service};
use synod_service::member::{self, FIRST_TICKET, Input};
use synod_storage::Directory;
use synod_storage::state::FileMap;
use tokio::sync::mpsc::UnboundedSender;

const PERMIT: &str = "Let the member's user read and write all files of this directory, make sure that its \
    disk has space, and start the member again";

impl Service for Host {
    type Config = Config;
    type Machine = Machine;

    fn machine(
        &mut self,
        config: &Settings<Config>,
        directory: &Directory,
        persisted: UnboundedSender<Persisted>,
    ) -> Result<Machine, Error> {
        self.member = Some(member::Member::new(super::settings::of_member(config)));
        let refused = |why: String| Error::of_state(directory, why);
        let tell = move |ticket| {
            // Ignore send errors: the member has stopped.
            let _ = persisted.send((ticket, Ok(())));
        };
        let map = FileMap::open(&directory.state(), crate::engine::PREFIXES, config.state_options(), tell)
            .map_err(|error| match error.is_denial() {
                true => Error::State { path: directory.state(), why: error.to_string(), remedy: PERMIT },
                false => refused(error.to_string()),
            })?;
        Machine::open(AnyMap::new(map)).map_err(|error| refused(error.to_string()))
    }

    fn clients_at(config: &Config) -> Option<String> {
        config.advertised_client_address()
    }

    fn answer(member: &Member, _: &Core, replies: Vec<Reply<Machine>>) {
        let mut calls = member.service_mut();
        for reply in replies {
            if reply.ticket >= FIRST_TICKET {
                calls.member_mut().step(Input::Reply(reply));
                continue;
            }
            calls.answer(reply);
        }
    }

    fn turned(member: &Rc<Member>, core: &mut Core, now: Time) -> Result<(), Error> {
        integrity::follow(member, core);
        // An empty or old registry would delete weak keyspaces.
        if core.is_state_trusted() {
            core.follow_registry(now, |machine| (machine.keyspaces().generation(), machine.registry()))?;
            member.service_mut().applied(core.state());
        }
        member.service().auth.follow(core.state().users().checked());
        Ok(())
    }

    fn after_turn(member: &Rc<Member>) {
        Runner::of(member).after_turn(member);
    }

    fn on_role(&mut self, role: Role, _epoch: Epoch, _leader: Option<NodeId>) {
        self.leads(role == Role::Leader);
    }

    fn begin_to_drain(&mut self) {
        self.runner.tell(Input::Drain);
        self.drain();
    }

    fn is_drained(&self) -> bool {
        !self.has_changes()
    }

    fn stop(&mut self) {
        self.runner.tell(Input::Stop);
        Host::stop(self);
    }

    fn label(command: Bytes) -> Option<String> {
        label::of_command(command)
    }
}
