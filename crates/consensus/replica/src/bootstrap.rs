//! Bootstrapping a cluster, and admission of a blank data directory to an existing one.
//!
//! A blank directory is either new or the result of data loss. Its configuration is the same in both cases. A
//! directory that lost its data and then bootstraps a cluster, votes or acknowledges again breaks promises
//! that others relied on. So a blank directory first asks every member that its configuration names:
//!
//! - If any of them belongs to a cluster, the cluster exists. The directory becomes a member only if the
//!   membership has its key, or a token or an address that admits it once.
//! - Only if *all* initial members answer, and all are blank, do they bootstrap a cluster. The first of them
//!   in [`bootstrap_order`] draws the cluster's id, writes the charter, and passes it to the others when they
//!   ask again.
//!
//! Founders that each have a copy of a backup bootstrap in the same way. They also compare the digests of
//! their data, because the cluster begins with the assumption that their states are equal.
//!
//! # Why there is never a second cluster beside the first
//!
//! A directory creates and syncs its key before it asks. The charter names the keys of all founders. A
//! directory adopts one charter for ever.
//!
//! Assume that a majority adopted a charter, which every acknowledged write needs, and that a new charter is
//! drawn later. Its founder got "blank" from every other directory after it had created its own key. So all
//! directories that had adopted the first charter were lost. Only `start = "existing"` can then reveal that
//! the first cluster existed, or a member that joined it later: see
//! [`Replica::is_disputed_by`](crate::Replica::is_disputed_by).
//!
//! A directory may still adopt a late copy of the first charter after it has answered "blank". But two
//! charters cannot both reach a majority.

use crate::identity::{
    Admission, Charter, Digits, Identity, LogState, MemberRecord, Origin, replace_command,
};
use crate::interface::ClusterId;
use synod_protocols::log::Member;
use synod_protocols::{DecodeError, NodeId, Reader, Wire, wire_format};

const SAME_DATA: &str = "restore all members from the same snapshot, with the same options";

/// A data directory that does not belong to a member yet.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Applicant {
    /// Name of the cluster.
    pub cluster: String,
    /// Consensus protocol.
    pub protocol: String,
    /// Name, addresses and key.
    pub record: MemberRecord,
    /// Names of the initial members, in [`bootstrap_order`]; empty to join an existing cluster.
    pub founders: Vec<String>,
    /// Admission token, if it was given one. Hosts replace it by its SHA-256 digest before they call
    /// [`decide_admission`].
    pub token: Option<Digits>,
    /// The backup that it restores, if any.
    pub origin: Option<Origin>,
}

/// Answer to an applicant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Answer {
    /// The other directory is blank too and bootstraps the same cluster.
    Blank(MemberRecord),
    /// The applicant is this member of an existing cluster.
    Member {
        /// The cluster.
        charter: Charter,
        /// The member.
        id: NodeId,
        /// Current members that are not in the charter as they were bootstrapped; empty for an initial
        /// member.
        members: Vec<(NodeId, MemberRecord)>,
    },
    /// The applicant must ask again later, for this reason.
    Later(String),
    /// The applicant can never use this data directory, for this reason.
    Refused(String),
}

/// A member's decision on an applicant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AdmissionDecision {
    /// Send this answer.
    Answer(Answer),
    /// Record the applicant's key in the membership. The applicant asks again.
    Record {
        /// Id that the applicant gets.
        id: NodeId,
        /// Current context of member `id`, which admits the applicant.
        before: bytes::Bytes,
        /// New record, with the applicant's key.
        record: MemberRecord,
    },
}

/// Next action of an applicant.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Decision {
    /// Ask again later. Lists what is missing: members that do not answer, or their reasons.
    Wait(Vec<String>),
    /// Store this charter, and start as one of its founders.
    Found(Charter),
    /// Store this identity, and start.
    Join(Identity),
    /// Stop, for this reason: the directory lost its data, or was never admitted.
    Refused(String),
}

/// Sorts the names of initial members: shorter ones first, so that `n2` comes before `n10`. Their ids follow
/// this order, from 1.
pub fn bootstrap_order(names: &mut [String]) {
    names.sort_by(|a, b| (a.len(), a).cmp(&(b.len(), b)));
}

/// Returns a member's record from the replicated membership, or from the charter for a founder that never
/// changed.
pub fn record_of(charter: &Charter, member: &Member) -> Option<MemberRecord> {
    let founder =
        || charter.founders.iter().find(|(id, _)| *id == member.id).map(|(_, record)| record.clone());
    MemberRecord::from_context(&member.context).or_else(founder)
}

/// Decides on an applicant, at a member of a cluster. `members` are the current members.
pub fn decide_admission(charter: &Charter, members: &[Member], applicant: &Applicant) -> AdmissionDecision {
    let refused = |why: String| AdmissionDecision::Answer(Answer::Refused(why));
    let Applicant { record: theirs, token, .. } = applicant;
    let name = &theirs.name;
    if let Some(why) = differs((&charter.name, &charter.protocol), applicant) {
        return refused(why);
    }
    if members.is_empty() {
        return AdmissionDecision::Answer(Answer::Later(
            "one of them does not know the current members yet".to_owned(),
        ));
    }
    let records = || members.iter().filter_map(|member| Some((member, record_of(charter, member)?)));
    let keyed = Admission::Key(key_of(theirs));
    if let Some((member, _)) = records().find(|(_, record)| record.admission == keyed) {
        let is_founder = charter.founders.iter().any(|(id, _)| *id == member.id);
        if is_founder && digest_of(charter.origin) != digest_of(applicant.origin) {
            return refused(format!(
                "{name} does not have the data with which the others began: {SAME_DATA}"
            ));
        }
        let present = records().filter(|_| !is_founder).map(|(member, record)| (member.id, record));
        let members = present.collect();
        return AdmissionDecision::Answer(Answer::Member {
            charter: charter.clone(),
            id: member.id,
            members,
        });
    }
    if applicant.origin.is_some() {
        let why = format!("one of them still runs the old cluster: stop it, and {SAME_DATA}");
        return AdmissionDecision::Answer(Answer::Later(why));
    }
    let admits = |record: &MemberRecord| match (record.admission, token) {
        (Admission::Token(digest), Some(token)) => digest == *token,
        (Admission::Address, None) => applicant.founders.is_empty() && record.peers == theirs.peers,
        _ => false,
    };
    if let Some((member, record)) = records().find(|(_, record)| admits(record)) {
        // The replaced member may still be present, at the same address.
        let taken = records().any(|(other, found)| {
            other.id != member.id && found.name == *name && found.peers != record.peers
        });
        if taken {
            return refused(format!("another member is already called {name}: choose another `name`"));
        }
        let record = MemberRecord { clients: theirs.clients.clone().or(record.clients), ..theirs.clone() };
        return AdmissionDecision::Record { id: member.id, before: member.context.clone(), record };
    }
    if token.is_some() {
        return refused(format!(
            "the token is invalid: it was already used, or its member was removed. If {name} has a data \
             directory, start it with that one. Otherwise replace the member: run `{}`, then the command \
             that it prints",
            replace_command(name)
        ));
    }
    match records().find(|(_, record)| record.name == *name).map(|(_, record)| record.peers) {
        // A member that lost its disk returns at the same address. Another address suggests a new cluster.
        Some(peers) if peers != theirs.peers => refused(format!(
            "{name} is a member of this cluster at {peers}, but this {name} is at {}. To found another \
             cluster, correct the addresses in `members`, and choose another name for `cluster`",
            theirs.peers
        )),
        Some(_) => refused(format!(
            "{name} is a member of this cluster, but its data directory is a different one. If that \
             directory still exists, start {name} with it. If its disk is lost, replace the member: run \
             `{}`, then the command that it prints",
            replace_command(name)
        )),
        None => refused(format!(
            "{name} is not a member of this cluster: run `synod member add`, then the command that it prints"
        )),
    }
}

/// Returns the answer of a directory that does not belong to a member yet either. Both may bootstrap a
/// cluster together.
pub fn answer_blank(me: &Applicant, applicant: &Applicant) -> Answer {
    let name = &me.record.name;
    if let Some(why) = differs((&me.cluster, &me.protocol), applicant) {
        return Answer::Later(why);
    }
    if me.founders.is_empty() {
        return Answer::Later(format!("{name} has yet to join the cluster itself"));
    }
    if applicant.founders.is_empty() {
        return Answer::Later(format!("{name} has yet to bootstrap the cluster"));
    }
    if applicant.founders != me.founders {
        return Answer::Later(format!(
            "{name} is configured with the initial members {}, but {} with {}: configure the same `members` \
             on all of them",
            me.founders.join(", "),
            applicant.record.name,
            applicant.founders.join(", ")
        ));
    }
    if digest_of(applicant.origin) != digest_of(me.origin) {
        return Answer::Later(format!(
            "{name} and {} have different data: {SAME_DATA}",
            applicant.record.name
        ));
    }
    Answer::Blank(me.record.clone())
}

/// Decides the next action of an applicant.
///
/// `answers` come from the other members that its configuration names; `None` if a member could not be
/// reached. `cluster` is a new random number.
pub fn decide(me: &Applicant, answers: &[(String, Option<Answer>)], cluster: ClusterId) -> Decision {
    let mut missing = Vec::new();
    let mut founders = vec![me.record.clone()];
    let mut refusal = None;
    for (name, answer) in answers {
        match answer {
            Some(Answer::Member { charter, id, members }) => {
                let charter = charter.clone();
                let members = members.clone();
                return Decision::Join(Identity { charter, member: *id, members, log: LogState::New });
            }
            Some(Answer::Refused(why)) => refusal = Some(why.clone()),
            Some(Answer::Blank(record)) => founders.push(record.clone()),
            Some(Answer::Later(why)) => missing.push(why.clone()),
            None => missing.push(format!("{name} cannot be reached")),
        }
    }
    // A joining applicant may ask members that have not applied its admission yet.
    let joins = me.founders.is_empty();
    if let Some(why) = refusal.filter(|_| !joins || missing.is_empty()) {
        return Decision::Refused(why);
    }
    let is_first = me.founders.first() == Some(&me.record.name);
    if !missing.is_empty() || !is_first {
        if missing.is_empty() {
            missing.push(format!(
                "{} bootstraps the cluster",
                me.founders.first().map_or("another member", |name| name)
            ));
        }
        return Decision::Wait(missing);
    }
    let keys: Vec<_> = founders.iter().map(key_of).collect();
    if let Some(at) = (1..keys.len()).find(|at| keys[..*at].contains(&keys[*at])) {
        let first = keys.iter().position(|key| *key == keys[at]).unwrap_or_default();
        return Decision::Refused(format!(
            "{} and {} use copies of the same data directory: start each initial member with an empty one",
            founders[first].name, founders[at].name
        ));
    }
    let place = |name: &String| me.founders.iter().position(|founder| founder == name);
    founders.sort_by_key(|record| place(&record.name));
    let complete = founders.iter().map(|record| &record.name).eq(&me.founders);
    if !complete {
        return Decision::Wait(vec![
            "the names of the initial members differ from those in `members`: correct `members`".to_owned(),
        ]);
    }
    Decision::Found(Charter {
        cluster,
        name: me.cluster.clone(),
        protocol: me.protocol.clone(),
        founders: (1..).map(NodeId).zip(founders).collect(),
        origin: me.origin,
    })
}

fn digest_of(origin: Option<Origin>) -> Option<Digits> {
    origin.map(|origin| origin.digest)
}

fn key_of(record: &MemberRecord) -> Digits {
    match record.admission {
        Admission::Key(key) => key,
        _ => Digits([0; 32]),
    }
}

/// Reason why two directories cannot belong to one cluster, if there is one.
fn differs((cluster, protocol): (&str, &str), applicant: &Applicant) -> Option<String> {
    let name = &applicant.record.name;
    if applicant.cluster != cluster {
        return Some(format!(
            "this cluster is called {cluster:?}, but {name} is configured for {:?}: correct `cluster` or the \
             addresses in `members`",
            applicant.cluster
        ));
    }
    (applicant.protocol != protocol).then(|| {
        format!(
            "this cluster uses the protocol {protocol}, but {name} is configured for {}: configure the same \
             `protocol`",
            applicant.protocol
        )
    })
}

/// Encoded as its text in `IDENTITY`.
impl Wire for MemberRecord {
    fn encode(&self, out: &mut Vec<u8>) {
        self.to_string().encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        let record = MemberRecord::parse(&String::decode(input)?);
        record.ok_or(DecodeError::Invalid { what: "a member's record", value: 0 })
    }
}

/// Encoded as its text in `IDENTITY`.
impl Wire for Charter {
    fn encode(&self, out: &mut Vec<u8>) {
        self.to_string().encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Charter::parse(&String::decode(input)?).ok_or(DecodeError::Invalid { what: "a charter", value: 0 })
    }
}

/// Encoded as its text in `IDENTITY`.
impl Wire for Origin {
    fn encode(&self, out: &mut Vec<u8>) {
        self.to_string().encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        Origin::parse(&String::decode(input)?).ok_or(DecodeError::Invalid { what: "an origin", value: 0 })
    }
}

wire_format!(struct Digits(_));
wire_format!(struct Applicant { cluster, protocol, record, founders, token, origin });
wire_format!(enum Answer {
    0 => Blank(record),
    1 => Member { id, charter, members },
    2 => Later(why),
    3 => Refused(why),
});

#[cfg(test)]
mod tests;
