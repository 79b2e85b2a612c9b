//! Membership changes of the etcd API: validation, conversion and errors.

use crate::config::Config;
use synod_etcd::proto::etcdserverpb::{Member as EtcdMember, MemberAddRequest, MemberUpdateRequest};
use synod_etcd::{Code, Limit, Refusal};
use synod_protocols::NodeId;
use synod_protocols::log::{ChangeRefusal, Member as LogMember, MemberPart, MembershipChange};
use synod_replica::Change;
use synod_replica::founding::record_of;
use synod_replica::identity::{Admission, Charter, Digits, MemberRecord, is_name, replace_command};
use synod_runtime::config::check_advertised;
use synod_runtime::runtime::MemberInfo;

/// True until a member's promotion to voter is complete. Before that, losing another member may cost the
/// quorum.
pub(crate) fn is_learner(part: MemberPart) -> bool {
    matches!(part, MemberPart::Learner { .. } | MemberPart::Entering)
}

/// Schemes of the URLs in the member list: `http`, or `https` with TLS. They are the same for all members.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Schemes {
    clients: &'static str,
    peers: &'static str,
}

impl Schemes {
    pub(crate) fn of(config: &Config) -> Schemes {
        let encrypts =
            config.peer_transport_security.cert_file.is_some() || config.peer_secret_file.is_some();
        Schemes { clients: config.client_scheme(), peers: if encrypts { "https" } else { "http" } }
    }

    /// Converts a member to the form of the member list.
    pub(crate) fn listed(self, member: MemberInfo) -> EtcdMember {
        let (clients, known_clients) = match member.started {
            true => (member.clients, None),
            false => (None, member.clients),
        };
        let url = |scheme: &str, address: Option<String>| {
            address.into_iter().map(|address| format!("{scheme}://{address}")).collect()
        };
        EtcdMember {
            id: member.id.0,
            // As in etcd, an empty name means that the member has not started.
            name: if member.started { member.name.clone() } else { String::new() },
            known_as: member.name,
            known_clients: known_clients.unwrap_or_default(),
            peer_urls: url(self.peers, member.peers),
            client_urls: url(self.clients, clients),
            is_learner: is_learner(member.part),
        }
    }
}

/// Returns the single peer address of a request. Refuses an address that is `taken`.
fn peer_address<'a>(urls: &[String], mut taken: impl Iterator<Item = &'a str>) -> Result<String, Refusal> {
    let [url] = urls else {
        return Err(bad_urls("exactly one peer URL is expected, such as http://127.0.0.1:2380"));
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
pub(crate) fn relocation(
    request: &MemberUpdateRequest,
    charter: &Charter,
    members: &[LogMember],
) -> Result<Change, Refusal> {
    let id = NodeId(request.id);
    let unknown = || Refusal::from(ChangeRefusal::Unknown(id));
    let member = members.iter().find(|member| member.id == id).ok_or_else(unknown)?;
    let record = record_of(charter, member).ok_or_else(unknown)?;
    let others = members.iter().filter(|other| other.id != id).filter_map(|other| record_of(charter, other));
    let others: Vec<String> = others.map(|record| record.peers).collect();
    let peers = peer_address(&request.peer_urls, others.iter().map(String::as_str))?;
    let context = MemberRecord { peers, ..record }.to_context();
    Ok(Change::Members(MembershipChange::Update { id, before: member.context.clone(), context }))
}

/// Converts a request to add a member into a log change.
pub(crate) fn addition(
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
        return Err(Refusal::new(Code::FailedPrecondition, text).at(Limit::Learners));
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
    let record = MemberRecord { name: name.clone(), peers, clients, admission };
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
