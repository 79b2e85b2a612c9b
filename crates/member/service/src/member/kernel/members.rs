//! The members of this group.

use super::tasks::Tasks;
use super::{Config, Context, Job, Notice, Ticket};
use crate::Machine;
use std::task::{Poll, ready};
use synod_protocols::log::{ChangeRefusal, Member, MemberPart, MembershipChange};
use synod_protocols::{NodeId, Time};
use synod_replica::address::MemberInfo;
use synod_replica::identity::{Admission, MemberRecord};
use synod_replica::{Change, ClientError, Replica, Request};

/// Number of attempts per election timeout while another membership change is in progress. After a restore,
/// all members publish their addresses at once.
const ATTEMPTS_PER_ELECTION: u32 = 50;

/// A member's configured name and client addresses.
#[derive(Clone, Debug)]
pub struct Advertised {
    /// Its name.
    pub name: String,
    /// Its address for clients, `host:port`.
    pub clients: Option<String>,
    /// Additional URLs for clients.
    pub other_urls: Vec<String>,
}

/// The job that stores [`Advertised`] in the membership, so that the others can list a member that is down.
struct Publication {
    own: Advertised,
    due: Time,
    update: Option<Ticket>,
}

/// True until a member's promotion to voter is complete. Before that, losing another member may cost the
/// quorum.
pub fn is_learner(part: MemberPart) -> bool {
    matches!(part, MemberPart::Learner { .. } | MemberPart::Entering)
}

/// Returns the membership as this member's log has it. Its latest change may not be committed.
pub(crate) fn list(cx: &Context<'_>) -> Vec<MemberInfo> {
    cx.replica.process().members().iter().map(|member| describe(cx, member)).collect()
}

pub(crate) fn describe(cx: &Context<'_>, member: &Member) -> MemberInfo {
    MemberInfo::new(member, cx.env.record(member), cx.env.client_address(member.id))
}

/// Returns the latest membership.
pub(crate) fn member_ids(replica: &Replica<Machine>) -> Vec<NodeId> {
    replica.process().members().iter().map(|member| member.id).collect()
}

pub(crate) fn publish(config: &Config, tasks: &mut Tasks) {
    if let Some(own) = config.advertised.clone() {
        tasks.spawn(Publication { own, due: Time::ZERO, update: None });
    }
}

impl Job for Publication {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        loop {
            if let Some(ticket) = self.update {
                if let Ok(()) | Err(ClientError::Change(ChangeRefusal::InProgress)) = ready!(cx.reply(ticket))
                {
                    self.due = cx.now + cx.config.election_timeout / ATTEMPTS_PER_ELECTION;
                }
                self.update = None;
            }
            if cx.conditions.leader.is_none() {
                cx.wake_on_leader_change();
                return Poll::Pending;
            }
            ready!(cx.until(self.due));
            self.due = cx.now + cx.config.election_timeout;

            let update =
                cx.replica.process().members().into_iter().find_map(|member| self.update_of(cx, member));
            self.update = update.map(|update| cx.submit(Request::Change(Change::Members(update))));
        }
    }
}

impl Publication {
    /// Returns the change that a member's record needs. The log refuses it if that record is stale.
    fn update_of(&self, cx: &mut Context<'_>, member: Member) -> Option<MembershipChange> {
        let old = cx.env.record(&member).filter(|record| matches!(record.admission, Admission::Key(_)))?;
        let mut new = old.clone();
        if member.id == cx.config.id {
            let Advertised { name, clients, other_urls } = self.own.clone();
            new = MemberRecord { clients, other_urls, ..new };
            if name != old.name && list(cx).iter().any(|other| other.name == name) {
                let line =
                    format!("is still listed as {}, because another member is called {name}", old.name);
                cx.notify(Notice::RepeatedWarning(line));
            } else {
                new.name = name;
            }
        } else if cx.conditions.is_leader && old.clients.is_none() {
            // That member may have stopped before it could publish its address.
            new.clients = cx.env.client_address(member.id);
        }

        // An unreadable record would lose the member's key.
        let context = new.to_context();
        (MemberRecord::from_context(&context)? != old).then_some(MembershipChange::Update {
            id: member.id,
            before: member.context,
            context,
        })
    }
}
