//! Adapters for the HTTP services of sagas. They exist while this member is the leader.

use super::host::{Event, Mailbox};
use crate::etcd::Member;
use crate::participants::{Credentials, Description, HttpService};
use bytes::Bytes;
use litemap::LiteMap;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::transactions::StepCall;
use synod_protocols::NodeId;
use synod_protocols::saga::Message;
use synod_runtime::task::spawn_local;

/// Timeout of a request to a service.
const TIMEOUT: Duration = Duration::from_secs(10);

/// The adapters, each with the description that it was created from.
#[derive(Default)]
pub(super) struct Services(LiteMap<NodeId, (Bytes, Rc<HttpService>)>);

impl Services {
    /// Sends a request to a service, in a task of its own. The answer arrives at the mailbox.
    pub(super) fn call(&mut self, member: &Member, mailbox: &Mailbox, call: StepCall, message: Message) {
        let (adapter, mailbox) = (self.adapter(member, call.service), mailbox.clone());
        spawn_local(async move {
            let answer = match adapter {
                Some(adapter) => adapter.handle(message).await,
                None => Some(call.unregistered()),
            };
            mailbox.send(Event::Served { call, answer });
        });
    }

    fn adapter(&mut self, member: &Member, id: NodeId) -> Option<Rc<HttpService>> {
        let state = member.state();
        let service = state.registry().external_participants().find(|service| service.id.0 == id.0)?;
        if let Some((description, adapter)) = self.0.get(&id)
            && *description == service.description
        {
            return Some(Rc::clone(adapter));
        }
        let Ok(Description::Http { url, member_certificate }) = Description::parse(&service.description)
        else {
            return None;
        };
        // Include the cluster's id. A new cluster may have the name of an old one, and also numbers its sagas
        // from 1. The service would mistake its requests for repetitions.
        let cluster = format!("{}-{:x}", member.config.cluster, member.config.cluster_id().0);
        let adapter = HttpService::new(&url, &cluster, TIMEOUT).ok()?;
        let adapter = Rc::new(adapter.with_credentials(Credentials::certificate(member_certificate)));
        self.0.insert(id, (service.description.clone(), Rc::clone(&adapter)));
        Some(adapter)
    }
}
