//! Messages to and from processes of other clusters.

use super::connections::Remote;
use super::host::Event;
use super::{Transactions, connections};
use crate::host::Member;
use crate::participants::{Credentials, Description, ENDPOINTS_MAX, Envelope, To};
use std::time::Duration;
use synod_etcd::proto::authpb::Scope;
use synod_keyspaces::KeyspaceId;
use synod_keyspaces::processes::coordinator_of;
use synod_protocols::NodeId;
use synod_protocols::commit::Message;
use tokio::sync::mpsc::unbounded_channel;

/// Maximum time for which an incoming request waits for answers. Later answers are sent as separate requests.
const ANSWER_WAIT: Duration = Duration::from_secs(2);

impl Transactions {
    /// Delivers messages from another cluster to a process here. Returns the answers that arrive within
    /// [`ANSWER_WAIT`].
    pub(crate) async fn exchange(
        &self,
        (there, here): (NodeId, NodeId),
        messages: Vec<Message>,
    ) -> Vec<Message> {
        let expected = messages.iter().filter(|message| connections::is_answered(message)).count();
        let (answers, mut heard) = unbounded_channel();
        self.mailbox.send(Event::Exchange { from: there, to: here, messages, answers });
        let mut said = Vec::new();
        let all = async {
            while said.len() < expected
                && let Some(answer) = heard.recv().await
            {
                said.push(answer);
            }
        };
        // A timeout is not an error: return the answers received so far.
        let _ = tokio::time::timeout(ANSWER_WAIT, all).await;
        said
    }
}

/// Returns the client URLs of this cluster's members, to which other clusters send their answers.
pub(crate) fn endpoints(member: &Member) -> Vec<String> {
    let members = member.member_infos();
    let addresses = members.into_iter().filter_map(|info| info.clients);
    let scheme = member.config.client_scheme();
    addresses.map(|address| format!("{scheme}://{address}")).take(ENDPOINTS_MAX).collect()
}

/// Finds a process of another cluster: a registered keyspace, or a coordinator that has contacted `from`.
pub(super) fn find(member: &Member, from: NodeId, to: NodeId) -> Option<Remote> {
    let machine = member.state();
    let header = |coordinator, participant, to, reply_token| Envelope {
        coordinator,
        participant,
        to,
        reply: endpoints(member),
        reply_token,
        messages: Vec::new(),
    };
    if let Some(external) = machine.registry().external_participants().find(|external| external.id.0 == to.0)
    {
        let description = Description::parse(&external.description).ok()?;
        let (there, endpoints) = description.remote_keyspace()?;
        let own = coordinator_of(member.config.cluster_id());
        let token = description.reply_token()?.to_owned();
        let header = header(own, to, To::Keyspace(there), token);
        return Some(Remote {
            endpoints: endpoints.to_vec(),
            credentials: description.credentials(),
            header,
        });
    }
    let contact = machine.keyspaces().contact(KeyspaceId(from.0), to).ok()??;
    let may_see_certificate =
        machine.store().auth().check_scope(Some(&contact.user), Scope::MemberCertificate, None);
    let credentials = Credentials {
        authorization: Some(contact.reply_token).filter(|token| !token.is_empty()),
        shows_certificate: may_see_certificate.is_ok(),
    };
    let header = header(to, contact.participant, To::Coordinator, String::new());
    Some(Remote { endpoints: contact.endpoints, credentials, header })
}
