//! Membership changes of the etcd API: validation, conversion and errors.

use super::{Response, header};
use crate::member::members::{self, is_learner};
use crate::member::requests::{self, Membership};
use crate::member::{Context, Ticket};
use std::task::{Poll, ready};
use synod_etcd::proto::etcdserverpb::{
    Member as EtcdMember, MemberAddRequest, MemberAddResponse, MemberListResponse, MemberPromoteResponse,
    MemberRemoveRequest, MemberRemoveResponse, MemberUpdateRequest, MemberUpdateResponse, MoveLeaderRequest,
    MoveLeaderResponse, ResponseHeader,
};
use synod_etcd::service::{MembersCall, Response as Message};
use synod_etcd::{Code, Refusal};
use synod_keyspaces::weak::Loss;
use synod_keyspaces::weak::host::{DataAtRisk, Survey};
use synod_protocols::NodeId;
use synod_protocols::log::{ChangeRefusal, Member as LogMember, MemberPart, MembershipChange};
use synod_replica::Change;
use synod_replica::address::{MemberInfo, check_advertised};
use synod_replica::identity::{Admission, Digits, MemberRecord, is_name, replace_command};

/// Finds the members that keep the data outside the log if one leaves. Yields `None` without such data.
pub(in crate::member) type FindKeepers =
    fn(&mut Context<'_>, &mut Option<Survey>, NodeId) -> Poll<Option<Result<Vec<NodeId>, DataAtRisk>>>;

/// The waits of a call about the members.
#[derive(Default)]
pub(super) struct Progress {
    survey: Option<Survey>,
    request: Option<Ticket<Membership>>,
}

impl Progress {
    /// Executes a permitted call.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        call: &MembersCall,
    ) -> Poll<Result<Response, Refusal>> {
        let ticket = match self.request {
            Some(ticket) => ticket,
            None => {
                let change = ready!(change_for(cx, call, &mut self.survey))?;
                *self.request.insert(cx.submit(requests::members(change)))
            }
        };
        let Membership { added, members } = ready!(cx.reply(ticket))?;
        Poll::Ready(Ok(message_for(cx, call, added, &members).into()))
    }
}

fn change_for(
    cx: &mut Context<'_>,
    call: &MembersCall,
    survey: &mut Option<Survey>,
) -> Poll<Result<Option<Change>, Refusal>> {
    // Without a leader the membership may be stale: this member may have been removed.
    if cx.conditions.leader.is_none() && *call != (MembersCall::List { linearizable: false }) {
        return Poll::Ready(Err(Refusal::NO_LEADER));
    }
    Poll::Ready(Ok(match call {
        MembersCall::List { .. } => None,
        MembersCall::MoveLeader(request) => transfer(cx, request)?,
        MembersCall::Add(add) => Some(addition(add, &members::list(cx), cx.config.learners_max)?),
        MembersCall::Remove(remove) => Some(ready!(removal(cx, remove, survey))?),
        MembersCall::Promote(promote) => Some(Change::Members(MembershipChange::Promote(NodeId(promote.id)))),
        MembersCall::Update(update) => Some(relocation(cx, update)?),
    }))
}

fn message_for(cx: &Context<'_>, call: &MembersCall, added: NodeId, members: &[LogMember]) -> Message {
    // As in etcd, it has no revision.
    let header = Some(ResponseHeader { revision: 0, ..header(cx) });
    let members: Vec<_> = members.iter().map(|member| listed(cx, member)).collect();
    match call {
        MembersCall::List { .. } => Message::MemberList(MemberListResponse { header, members }),
        MembersCall::Add(_) => {
            let member = members.iter().find(|member| member.id == added.0).cloned();
            Message::MemberAdd(Box::new(MemberAddResponse { header, member, members }))
        }
        MembersCall::Remove(_) => Message::MemberRemove(MemberRemoveResponse { header, members }),
        MembersCall::Promote(_) => Message::MemberPromote(MemberPromoteResponse { header, members }),
        MembersCall::Update(_) => Message::MemberUpdate(MemberUpdateResponse { header, members }),
        // etcd sends no header.
        MembersCall::MoveLeader(_) => Message::MoveLeader(MoveLeaderResponse { header: None }),
    }
}

/// Refuses to remove a member if causal or eventual keyspaces would lose data, unless the request is forced.
fn removal(
    cx: &mut Context<'_>,
    request: &MemberRemoveRequest,
    survey: &mut Option<Survey>,
) -> Poll<Result<Change, Refusal>> {
    let member = NodeId(request.id);
    let present = members::list(cx);
    // The log refuses to remove the only member in any case.
    let leaving = present.iter().find(|found| found.id == member && found.started && present.len() > 1);
    let unchecked = Poll::Ready(Ok(Change::Members(MembershipChange::Remove(member))));
    let Some(leaving) = leaving.filter(|_| !request.force) else { return unchecked };
    let Some(keepers) = ready!((cx.services.etcd.find_keepers)(cx, survey, member)) else { return unchecked };
    let keepers = keepers.map_err(|why| refuse_removal(&leaving.name, why))?;
    Poll::Ready(Ok(Change::RemoveIfKept { member, keepers }))
}

fn refuse_removal(name: &str, why: DataAtRisk) -> Refusal {
    let text = match why {
        DataAtRisk::NotStarted { keyspace } => {
            let text = format!("the keyspace `{keyspace}` does not run on this member: use another member");
            return Refusal::new(Code::Unavailable, text);
        }
        DataAtRisk::Loss { keyspace, loss: Loss::LastReplica } => format!(
            "{name} may have the last complete replica of the keyspace `{keyspace}`: no other member reports \
             one. Keep the data of {name}, and try again when `synod status` shows another member as ready"
        ),
        DataAtRisk::Loss { keyspace, loss: Loss::Updates(count) } => format!(
            "{name} has {count} updates of the keyspace `{keyspace}` that no other reachable member has. Let \
             it run until it has sent them, and try again"
        ),
        DataAtRisk::Unreported { keyspace } => format!(
            "{name} does not report its replica of the keyspace `{keyspace}`, so it may have acknowledged \
             writes that no other member has. If its disk is intact, start it, wait until it is ready, and \
             try again. If its disk is lost, so are those writes"
        ),
    };
    let force = "To lose these data, add --force to `synod member remove` or `synod member replace`";
    Refusal::new(Code::FailedPrecondition, format!("{text}. {force}"))
}

fn transfer(cx: &Context<'_>, request: &MoveLeaderRequest) -> Result<Option<Change>, Refusal> {
    let MoveLeaderRequest { target_id, pass_on } = *request;
    let leader = cx.conditions.leader;
    if !pass_on && leader != Some(cx.config.id) {
        return Err(Refusal::new(Code::FailedPrecondition, "etcdserver: not leader"));
    }
    let to = (target_id != 0 || !pass_on).then_some(NodeId(target_id));
    if to.is_some_and(|to| !cx.replica.process().members().iter().any(|found| found.id == to)) {
        return Err(Refusal::new(Code::FailedPrecondition, "etcdserver: bad leader transferee"));
    }
    Ok((to != leader).then_some(Change::TransferLeadership(to)))
}

/// Converts a member to the form of the member list.
fn listed(cx: &Context<'_>, member: &LogMember) -> EtcdMember {
    let config = cx.config;
    let other_urls = cx.env.record(member).map(|record| record.other_urls).unwrap_or_default();
    let member = members::describe(cx, member);
    let (clients, known_clients) = match member.started {
        true => (member.clients, None),
        false => (None, member.clients),
    };
    let url = |scheme: &str, address: Option<String>| -> Vec<String> {
        address.into_iter().map(|address| format!("{scheme}://{address}")).collect()
    };
    EtcdMember {
        id: member.id.0,
        // As in etcd, an empty name means that the member has not started.
        name: if member.started { member.name.clone() } else { String::new() },
        known_as: member.name,
        known_clients: known_clients.unwrap_or_default(),
        peer_urls: url(config.peer_scheme, member.peers),
        client_urls: [url(config.client_scheme, clients), other_urls].concat(),
        is_learner: is_learner(member.part),
    }
}

/// Returns the single peer address of a request. Refuses an address that is `taken`.
fn peer_address<'a>(urls: &[String], mut taken: impl Iterator<Item = &'a str>) -> Result<String, Refusal> {
    let [url] = urls else {
        return Err(bad_urls(
            "a member has exactly one peer URL: name the one at which all other members reach it",
        ));
    };
    let peers = url.strip_prefix("http://").or_else(|| url.strip_prefix("https://")).unwrap_or(url);
    let peers = peers.trim_end_matches('/');
    if let Err(why) = check_advertised(peers) {
        return Err(bad_urls(&format!("{url:?}: {why}")));
    }
    match taken.any(|taken| taken == peers) {
        true => Err(Refusal::new(Code::FailedPrecondition, "etcdserver: Peer URLs already exists")),
        false => Ok(peers.to_owned()),
    }
}

fn bad_urls(why: &str) -> Refusal {
    Refusal::new(Code::InvalidArgument, format!("etcdserver: given member URLs are invalid\n{why}"))
}

/// Converts a request to change a member's peer address into a log change.
fn relocation(cx: &Context<'_>, request: &MemberUpdateRequest) -> Result<Change, Refusal> {
    if cx.config.peer_scheme == "http" && request.peer_urls.iter().any(|url| url.starts_with("https://")) {
        return Err(bad_urls(
            "members cannot switch to TLS one at a time: stop all of them, and start them with https:// in \
             their peer URLs. That needs no update of the members",
        ));
    }
    let members = cx.replica.process().members();
    let id = NodeId(request.id);
    let unknown = || Refusal::from(ChangeRefusal::Unknown(id));
    let member = members.iter().find(|member| member.id == id).ok_or_else(unknown)?;
    let record = cx.env.record(member).ok_or_else(unknown)?;
    let others = members.iter().filter(|other| other.id != id).filter_map(|other| cx.env.record(other));
    let others: Vec<String> = others.map(|record| record.peers).collect();
    let peers = peer_address(&request.peer_urls, others.iter().map(String::as_str))?;
    let context = MemberRecord { peers, ..record }.to_context();
    Ok(Change::Members(MembershipChange::Update { id, before: member.context.clone(), context }))
}

/// Converts a request to add a member into a log change.
fn addition(
    request: &MemberAddRequest,
    present: &[MemberInfo],
    learners_max: usize,
) -> Result<Change, Refusal> {
    let invalid = |text: String| Refusal::new(Code::InvalidArgument, text);
    let name = &request.name;
    let stays = |member: &&MemberInfo| !request.replaces || member.name != *name;
    let addresses = present.iter().filter(stays).filter_map(|member| member.peers.as_deref());
    let peers = peer_address(&request.peer_urls, addresses)?;
    // Members that vote as soon as they have caught up do not count.
    let is_learner = |member: &&MemberInfo| member.part == MemberPart::Learner { promote: false };
    if request.is_learner && present.iter().filter(stays).filter(is_learner).count() >= learners_max {
        let text =
            "etcdserver: too many learner members in cluster\npromote or remove one, or raise learners-max";
        return Err(crate::member::Limit::Learners.refusal(Code::FailedPrecondition, text));
    }
    if !name.is_empty() && !is_name(name) {
        return Err(invalid(format!("the name {name:?} is invalid: use printable text")));
    }
    if !name.is_empty() && present.iter().filter(stays).any(|member| member.name == *name) {
        let text = format!(
            "{name} is already a member: choose another name, or replace the member with `{}`",
            replace_command(name)
        );
        return Err(Refusal::new(Code::FailedPrecondition, text));
    }
    let admission = match <[u8; 32]>::try_from(&request.token_digest[..]) {
        Ok(digest) => Admission::Token(Digits(digest)),
        Err(_) if request.token_digest.is_empty() => Admission::Address,
        Err(_) => return Err(invalid("the digest of a token must have 32 bytes".to_owned())),
    };
    let clients = Some(request.client_address.clone()).filter(|address| !address.is_empty());
    if let Some(Err(why)) = clients.as_deref().map(check_advertised) {
        return Err(invalid(format!("the client address is invalid: {why}")));
    }
    let record = MemberRecord { name: name.clone(), peers, clients, other_urls: Vec::new(), admission };
    Ok(Change::Members(MembershipChange::Add {
        // The leader assigns an unused id.
        id: NodeId(0),
        context: record.to_context(),
        promote: !request.is_learner,
    }))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn request(urls: &[&str]) -> MemberAddRequest {
        MemberAddRequest { peer_urls: urls.iter().map(ToString::to_string).collect(), ..Default::default() }
    }

    #[test]
    fn a_request_to_add_a_member_is_converted_to_a_record() {
        let token = MemberAddRequest {
            name: "berlin".into(),
            client_address: "b:2".into(),
            token_digest: vec![7; 32].into(),
            ..request(&["http://[::1]:1/"])
        };
        for (request, expected) in [
            (request(&["a:1"]), "address a:1 ".to_owned()),
            (token, format!("token {} [::1]:1,b:2 berlin", "07".repeat(32))),
        ] {
            let Ok(Change::Members(MembershipChange::Add { id: NodeId(0), context, promote: true })) =
                addition(&request, &[], 1)
            else {
                panic!("{request:?} is fine")
            };
            assert_eq!(context, expected);
        }
    }

    #[test]
    fn invalid_and_used_names_and_addresses_are_refused() {
        let present = [MemberInfo {
            id: NodeId(1),
            name: "n1".into(),
            started: true,
            part: MemberPart::Voter,
            peers: Some("a:1".to_owned()),
            clients: None,
        }];
        for (request, expected) in [
            (request(&[]), "exactly one"),
            (request(&["a:1", "b:1"]), "exactly one"),
            (request(&["ftp://a:1"]), "invalid"),
            (request(&["a"]), "invalid"),
            (request(&["::1:5"]), "in brackets"),
            (request(&["http://a:1"]), "already exists"),
            (request(&["https://a:1"]), "already exists"),
            (MemberAddRequest { name: "n1".into(), ..request(&["b:1"]) }, "synod member replace n1"),
            (MemberAddRequest { name: " ".into(), ..request(&["b:1"]) }, "is invalid: use printable text"),
            (MemberAddRequest { client_address: "b".into(), ..request(&["b:1"]) }, "client address"),
            (MemberAddRequest { client_address: "[::]:2".into(), ..request(&["b:1"]) }, "wildcard"),
            (request(&["http://0.0.0.0:1"]), "wildcard"),
            (MemberAddRequest { token_digest: vec![1].into(), ..request(&["b:1"]) }, "32 bytes"),
        ] {
            let refusal = addition(&request, &present, 1).expect_err("it is not fine");
            assert!(refusal.message.contains(expected), "{request:?}: {refusal}");
        }
        let learner = MemberAddRequest { is_learner: true, ..request(&["b:1"]) };
        assert!(addition(&learner, &present, 1).is_ok());
        let present =
            present.map(|voter| MemberInfo { part: MemberPart::Learner { promote: false }, ..voter });
        let refusal = addition(&learner, &present, 1).expect_err("a second learner");
        assert!(
            refusal.message.starts_with("etcdserver: too many learner members in cluster\n"),
            "{refusal}"
        );
    }
}
