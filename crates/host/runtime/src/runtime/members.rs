//! Membership: the current members, their records, and the links to keep.

use super::{Core, Runtime, Service};
use crate::config::{Config, Settings};
use crate::task::spawn_local;
use crate::transport::Link;
use litemap::LiteMap;
use std::rc::Rc;
use std::time::Duration;
use synod_protocols::log::{Index, Member as LogMember, MemberPart};
use synod_protocols::{NodeId, Time};
use synod_replica::address::MemberInfo;
use synod_replica::identity::{Admission, Digits, MemberRecord};

/// Time for which a removed member stays connected, so that it learns of its removal.
const FAREWELL: Duration = Duration::from_secs(3);
/// Maximum number of member records in a hello, which has a size limit.
const RECORDS_MAX: usize = 32;

/// The runtime's knowledge of the other members, see [`Runtime::with_replica`].
pub struct Peers<'a> {
    pub(super) members: &'a Members,
    /// Same as [`Runtime::links`].
    pub links: &'a LiteMap<NodeId, Link>,
}

impl Peers<'_> {
    /// Returns the name and the addresses that the membership or the charter has for a member.
    pub fn record(&self, member: &LogMember) -> Option<MemberRecord> {
        self.members.record(member)
    }

    /// True if there is a connection to a peer.
    pub fn is_connected(&self, peer: NodeId) -> bool {
        self.links.get(&peer).is_some_and(|link| link.connection.is_some())
    }

    /// Returns the address for clients that a peer has announced.
    pub fn client_address(&self, peer: NodeId) -> Option<String> {
        self.links.get(&peer)?.clients.clone()
    }
}

/// Current membership, as this member's log has it.
#[derive(Debug)]
pub(super) struct Members {
    me: NodeId,
    /// Ascending by id.
    now: Vec<LogMember>,
    /// Last log index when `now` was read. `None` once that index is committed, so the membership can no
    /// longer be rolled back.
    uncommitted: Option<Index>,
    /// Highest member id in the committed log so far.
    highest: Option<NodeId>,
    /// Highest id of an initial member.
    founders: Option<NodeId>,
    /// True if this member was ever part of the membership.
    taken_in: bool,
    /// Time at which this member stops, unless it is added again.
    gone_at: Option<Time>,
    /// Records of all members ever known.
    records: LiteMap<NodeId, MemberRecord>,
    /// Members that are newer than any in this member's log, named by the data directory or by a peer. One of
    /// them may be the leader: without a connection to it, the log would never catch up.
    newer: LiteMap<NodeId, ()>,
    /// Times at which the links to removed members are closed.
    leaving: LiteMap<NodeId, Time>,
}

impl Members {
    pub(crate) fn new(settings: &Settings) -> Members {
        let identity = settings.identity();
        // A founder's new name counts only when the log has it.
        let named = if identity.is_founder() { &identity.charter.founders } else { &identity.members };
        let records = identity.charter.founders.iter().chain(named);
        Members {
            me: settings.id(),
            now: Vec::new(),
            uncommitted: Some(Index::ZERO),
            highest: None,
            founders: identity.charter.founders.iter().map(|(id, _)| *id).max(),
            taken_in: identity.is_founder(),
            gone_at: None,
            records: records.cloned().collect(),
            newer: named.iter().map(|(id, _)| (*id, ())).collect(),
            leaving: LiteMap::new(),
        }
    }

    /// Returns all members that this one needs connections with, including itself.
    pub(crate) fn present(&self) -> impl Iterator<Item = NodeId> {
        self.now.iter().map(|member| member.id).chain(self.newer.keys().copied())
    }

    /// Returns the records of the newest current members, for peers whose logs are behind.
    pub(crate) fn records(&self) -> Vec<(NodeId, MemberRecord)> {
        let latest = self.now.iter().rev().take(RECORDS_MAX);
        latest.filter_map(|member| Some((member.id, self.records.get(&member.id)?.clone()))).collect()
    }

    /// Adds records from an authenticated peer. A record without a key does not replace one with a key, which
    /// is newer.
    pub(crate) fn hear(&mut self, records: &[(NodeId, MemberRecord)]) {
        let newest = self.newest();
        for (id, record) in records.iter().filter(|(id, _)| Some(*id) > newest) {
            if self.key(*id).is_none() || matches!(record.admission, Admission::Key(_)) {
                self.records.insert(*id, record.clone());
            }
            self.newer.insert(*id, ());
        }
    }

    /// Returns the highest member id that the log has had. Ids ascend, so a lower id that is missing was
    /// removed.
    fn newest(&self) -> Option<NodeId> {
        self.now.iter().map(|member| member.id).max().max(self.highest)
    }

    /// Updates the commit index.
    pub(crate) fn settle(&mut self, committed: Index) {
        if self.uncommitted.is_some_and(|last| last <= committed) && !self.now.is_empty() {
            self.uncommitted = None;
            self.highest = self.newest();
        }
    }

    /// Returns the public key of a member's data directory, or `None` if the member is unknown or has not
    /// been admitted.
    pub(crate) fn key(&self, member: NodeId) -> Option<Digits> {
        match self.records.get(&member)?.admission {
            Admission::Key(key) => Some(key),
            Admission::Token(_) | Admission::Address => None,
        }
    }

    /// Returns a member's name, or its id if it has no name.
    pub(super) fn name(&self, member: NodeId) -> String {
        let name = self.records.get(&member).map(|record| record.name.clone());
        name.filter(|name| !name.is_empty()).unwrap_or_else(|| member.to_string())
    }

    /// Finds a member by name or id, among all members ever known. The newest member with a name wins.
    pub(super) fn find(&self, name: &str) -> Option<NodeId> {
        let named = self.records.iter().rev().find(|(_, record)| record.name == name);
        named.map(|(id, _)| *id).or_else(|| self.records.keys().copied().find(|id| id.to_string() == name))
    }

    /// Returns the possible addresses of a peer: first the configured one, then the one from the membership.
    pub(crate) fn peer_addresses(&self, peer: NodeId, config: &Config) -> Vec<String> {
        let Some(record) = self.records.get(&peer) else { return Vec::new() };
        let configured = config.known().find(|member| member.name == record.name);
        let mut addresses: Vec<String> = configured.map(|member| member.peers.clone()).into_iter().collect();
        if !addresses.contains(&record.peers) {
            addresses.push(record.peers.clone());
        }
        addresses
    }

    /// True if a member was removed permanently. This is certain, because member ids ascend and are never
    /// reused.
    pub(crate) fn was_removed(&self, member: NodeId) -> bool {
        let is_present = self.present().any(|present| present == member);
        self.uncommitted.is_none() && Some(member) <= self.highest.max(self.founders) && !is_present
    }

    pub(crate) fn deadline(&self) -> Option<Time> {
        let gone_at = self.gone_at.filter(|_| self.uncommitted.is_none());
        self.leaving.values().copied().chain(gone_at).min()
    }

    /// True if this member was removed, and [`FAREWELL`] has passed.
    pub(crate) fn is_gone(&self, now: Time) -> bool {
        self.uncommitted.is_none() && self.gone_at.is_some_and(|at| at <= now)
    }

    fn take(&mut self, now: Time, members: Vec<LogMember>, last: Index) {
        self.uncommitted = Some(last);
        for member in &members {
            if let Some(record) = MemberRecord::from_context(&member.context) {
                self.records.insert(member.id, record);
            }
        }
        let here = members.iter().any(|member| member.id == self.me);
        self.taken_in |= here;
        self.gone_at = if here || !self.taken_in { None } else { self.gone_at.or(Some(now + FAREWELL)) };
        self.now = members;
        let newest = self.newest();
        self.newer.retain(|id, ()| Some(*id) > newest);
    }

    fn record(&self, member: &LogMember) -> Option<MemberRecord> {
        // The reply to a membership change is sent before the change arrives here, so the entry comes first.
        MemberRecord::from_context(&member.context).or_else(|| self.records.get(&member.id).cloned())
    }

    fn info(&self, member: &LogMember, link: Option<&Link>, own_clients: Option<String>) -> MemberInfo {
        let announced = match link {
            Some(link) => link.clients.clone(),
            None => own_clients.filter(|_| member.id == self.me),
        };
        MemberInfo::new(member, self.record(member), announced)
    }
}

impl<S: Service> Runtime<S> {
    /// Handles a new membership, also the first one after a start.
    pub(crate) fn on_members(self: &Rc<Self>, core: &mut Core<S>, now: Time, members: Vec<LogMember>) {
        let named = |members: &Members| {
            let all: Vec<String> = members.now.iter().map(|member| members.describe(member)).collect();
            all.join(", ")
        };
        let before = named(&core.members);
        core.members.take(now, members, core.replica.log_status().last);
        let after = named(&core.members);
        if before != after {
            tracing::info!("members: {after}");
            core.events.note(now, &format!("members: {after}"));
        }
        let present: Vec<NodeId> = core.members.present().collect();
        for peer in present.iter().copied().filter(|peer| *peer != self.id) {
            core.members.leaving.remove(&peer);
            self.keep_link(core, peer);
        }
        for peer in core.links.keys().filter(|peer| !present.contains(peer)) {
            // A joining member does not know the current members before its log does, so it keeps all links.
            if core.members.taken_in {
                core.members.leaving.entry(*peer).or_insert(now + FAREWELL);
            }
        }
    }

    /// Creates the link to a peer if there is none, and starts dialling if this member is the dialling side.
    pub(crate) fn keep_link(self: &Rc<Self>, core: &mut Core<S>, peer: NodeId) {
        if core.links.contains_key(&peer) {
            return;
        }
        let link = Link::new(peer, self.settings.peer_timeout());
        self.watchdog.add_link(link.sender());
        core.links.insert(peer, link);
        if peer < self.id {
            spawn_local(Rc::clone(self).dial_for_ever(peer));
        }
    }

    /// Closes the links to members that were removed a while ago. If this member was removed, it stays while
    /// the others need it.
    pub(crate) fn end_leaving(&self, core: &mut Core<S>, now: Time) {
        let over = |at: &Time| *at <= now;
        if core.members.gone_at.as_ref().is_some_and(over) && core.replica.log_status().is_needed {
            core.members.gone_at = Some(now + FAREWELL);
        }
        let gone: Vec<NodeId> =
            core.members.leaving.iter().filter(|(_, at)| over(at)).map(|(peer, _)| *peer).collect();
        for peer in gone {
            core.members.leaving.remove(&peer);
            self.disconnect(core, now, peer, None);
            core.links.remove(&peer);
        }
    }

    /// Returns names, addresses and roles of members.
    pub fn describe_members(&self, core: &Core<S>, members: &[LogMember]) -> Vec<MemberInfo> {
        let info = |member: &LogMember| {
            core.members.info(member, core.links.get(&member.id), S::clients_at(&self.config))
        };
        members.iter().map(info).collect()
    }
}

impl Members {
    /// Describes a member for the log: name, id and role.
    fn describe(&self, member: &LogMember) -> String {
        let name = self.name(member.id);
        let id = if name == member.id.to_string() { String::new() } else { format!(" [{}]", member.id.0) };
        let part = match member.part {
            MemberPart::Voter => "",
            MemberPart::Leaving => " (leaving)",
            MemberPart::Entering => " (entering)",
            MemberPart::Learner { .. } => " (learner)",
        };
        format!("{name}{id}{part}")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_record_with_a_key_is_not_replaced_by_an_older_one_without() {
        let now = vec![LogMember { id: NodeId(1), part: MemberPart::Voter, context: Default::default() }];
        let mut members = Members {
            me: NodeId(1),
            now,
            uncommitted: None,
            highest: Some(NodeId(1)),
            founders: Some(NodeId(1)),
            taken_in: true,
            gone_at: None,
            records: LiteMap::new(),
            newer: LiteMap::new(),
            leaving: LiteMap::new(),
        };
        let record = |admission| MemberRecord {
            name: "n4".into(),
            peers: "a:1".into(),
            clients: None,
            other_urls: Vec::new(),
            admission,
        };
        let key = Digits([4; 32]);
        for admission in [Admission::Address, Admission::Key(key), Admission::Token(Digits([5; 32]))] {
            members.hear(&[(NodeId(4), record(admission)), (NodeId(1), record(admission))]);
        }
        assert_eq!((members.key(NodeId(4)), members.key(NodeId(1))), (Some(key), None));
        assert_eq!(members.present().collect::<Vec<_>>(), [NodeId(1), NodeId(4)]);
    }
}
