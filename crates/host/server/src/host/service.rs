//! [`Service`] implementation of the store.

use super::http::HttpState;
use super::participants::Adapters;
use super::runner::Runner;
use super::{ConsulState, Core, Machine, Runtime, label};
use crate::config::Config;
use crate::groups::Dialler;
use crate::net::Clients;
use crate::weak_files::Files;
use bytes::Bytes;
use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use synod_keyspaces::weak::host::WeakInput;
use synod_replica::Reply;
use synod_replica::map::AnyMap;
use synod_runtime::Error;
use synod_runtime::config::Settings;
use synod_runtime::keys::random_number;
use synod_runtime::runtime::{Persisted, Service};
use synod_service::member::{self, Input};
use synod_storage::Directory;
use tokio::sync::mpsc::UnboundedSender;

const PERMIT: &str = "Let the member's user read and write all files of this directory, make sure that its \
    disk has space, and start the member again";

/// The pure member, with the state of the code that executes its effects.
pub(crate) struct Host {
    /// `None` until the data directory has an identity.
    pub(super) member: Option<member::Member>,
    pub(super) weak_files: Option<Files>,
    pub(super) runner: Rc<Runner>,
    /// Client connections, and the limits on them.
    pub(crate) clients: Arc<Clients>,
    pub(crate) consul: Rc<ConsulState>,
    pub(crate) group_settings: member::groups::Config,
    pub(crate) exposure: RefCell<member::health::Exposure>,
    pub(super) links: Rc<Dialler>,
    pub(super) http: HttpState,
    pub(super) adapters: RefCell<Adapters>,
}

impl Host {
    pub(crate) fn new(config: &Config) -> Host {
        Host {
            member: None,
            weak_files: None,
            runner: Runner::new(),
            clients: Clients::new(config),
            consul: Rc::default(),
            group_settings: Default::default(),
            exposure: RefCell::default(),
            links: Rc::new(Dialler::new(member::groups::base_timeout(config.election_timeout))),
            http: HttpState::default(),
            adapters: RefCell::default(),
        }
    }

    pub(crate) fn member(&self) -> &member::Member {
        self.member.as_ref().expect("the member has started")
    }

    pub(super) fn member_mut(&mut self) -> &mut member::Member {
        self.member.as_mut().expect("the member has started")
    }

    pub(crate) fn waiting(&self) -> usize {
        self.member().requests_waiting()
    }
}

impl Service for Host {
    type Config = Config;
    type Machine = Machine;

    fn machine(
        &mut self,
        config: &Settings<Config>,
        directory: &Directory,
        persisted: UnboundedSender<Persisted>,
    ) -> Result<Machine, Error> {
        let settings = super::settings::of_member(config, self.group_settings.clone(), random_number()?);
        self.member = Some(member::Member::new(settings));
        let replies = self.runner.weak_replies.clone();
        self.weak_files = Some(Files::new(config.data_dir.clone(), directory.log(), replies));

        let refused = |why: String| Error::of_state(directory, why);
        let tell = move |ticket| {
            // Ignore send errors: the member has stopped.
            let _ = persisted.send((ticket, Ok(())));
        };
        let map = synod_storage::state::open(
            &directory.state(),
            synod_service::KEY_PREFIXES,
            config.state_options(),
            tell,
        )
        .map_err(|error| match error.is_denial() {
            true => Error::State { path: directory.state(), why: error.to_string(), remedy: PERMIT },
            false => refused(error.to_string()),
        })?;
        let map = AnyMap::new(map);
        synod_service::check_version(&map)
            .map_err(|why| Error::Directory { path: config.data_dir.clone(), why: why.to_string() })?;
        Machine::open(map).map_err(|error| refused(error.to_string()))
    }

    fn clients_at(config: &Config) -> Option<String> {
        config.advertised_client_address()
    }

    fn answer(member: &Runtime, _: &Core, replies: Vec<Reply<Machine>>) {
        let mut host = member.service_mut();
        replies.into_iter().for_each(|reply| host.member_mut().step(Input::Reply(reply)));
    }

    fn after_turn(member: &Rc<Runtime>) {
        Runner::of(member).after_turn(member);
    }

    fn on_weak(&mut self, input: WeakInput) {
        self.member_mut().step(Input::Weak(Box::new(input)));
    }

    fn begin_to_drain(&mut self) {
        self.runner.tell(Input::Drain);
    }

    fn is_drained(&self) -> bool {
        let services = self.member().services();
        !services.transactions.has_changes() && !services.http.has_forwarded_changes()
    }

    fn stop(&mut self) {
        self.runner.tell(Input::Stop);
    }

    fn label(command: Bytes) -> Option<String> {
        label::of_command(command)
    }
}
