//! Connects a member to the other groups of its cluster: it answers their requests, adds new ones, compares
//! clocks, and copies the users.

mod export;
pub(crate) mod link;
mod watch;

pub(super) use export::read_parts;
pub(super) use watch::watch;

use super::host::Event;
use super::{Transactions, endpoints};
use crate::etcd::groups::first_group;
use crate::etcd::{Member, session};
use bytes::Bytes;
use link::{Caller, Question, Reply, Sealed, seal};
use std::time::{Duration, SystemTime};
use synod_keyspaces::processes::coordinator_of;
use synod_keyspaces::transactions::groups::{Envelope, Report};
use synod_keyspaces::transactions::{
    Abort, Branch, HostError, Input, Request, Response, TIMEOUT_MAX, Transaction, Work,
};
use synod_keyspaces::{Change, Command, GroupCommand, GroupId, LIST_BYTES_MAX, Layout, Secret, Version};
use synod_protocols::commit::{Found, KeyOp};
use synod_protocols::log::Role;
use synod_protocols::{NodeId, Wire};
use synod_replica::Outcome;

/// Time in which another member must answer a request that needs its log.
const CALL_WAIT: Duration = Duration::from_secs(15);

/// A version, and pairs in order.
type Page = (Version, Vec<(String, Bytes)>);

/// Returns the time since 1970.
pub(super) fn wall_clock(member: &Member) -> Duration {
    let micros = SystemTime::UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as u64;
    Duration::from_micros(
        micros.saturating_add_signed(member.service().groups.clock_ahead_ms.saturating_mul(1_000)),
    )
}

fn with_layout<T>(member: &Member, read: impl FnOnce(&Layout) -> Option<T>) -> Option<T> {
    read(&member.state().keyspaces().membership()?.layout)
}

/// Requests of clients and operators.
impl Transactions {
    /// Executes one get or scan in a keyspace with ranges.
    pub(crate) async fn page(
        &self,
        keyspace: &str,
        op: KeyOp,
        at: Option<Version>,
    ) -> Result<Result<Page, Abort>, HostError> {
        let (key, timeout) = (op.key().to_owned(), self.member.config.request_timeout.min(TIMEOUT_MAX));
        let branches = vec![Branch { participant: keyspace.to_owned(), work: Work::Keys(vec![op]) }];
        self.catch_up().await?;
        let Response::Ended(ended) =
            self.request(Request::Page(Transaction { at, ..Transaction::new(branches, timeout) })).await?
        else {
            unreachable!("a transaction is answered in kind")
        };
        let pairs = match ended.answers.into_iter().flat_map(|(_, found)| found).next() {
            Some(Found::Value { value }) => vec![(key, value)],
            Some(Found::Pairs { pairs }) => complete_part(pairs),
            Some(Found::Missing) | None => Vec::new(),
        };
        Ok(ended.abort.map_or(Ok((ended.version.unwrap_or_default(), pairs)), Err))
    }

    /// Returns the last report of each group, with its age.
    pub(crate) async fn reports(&self) -> Result<Vec<(GroupId, Duration, Report)>, HostError> {
        match self.query(Request::Reports).await? {
            Response::Reports(reports) => Ok(reports),
            _ => unreachable!("reports are answered in kind"),
        }
    }

    /// Changes the layout. The inner error is the reason for a refusal.
    pub(crate) async fn change_layout(&self, change: Change) -> Result<Result<(), String>, HostError> {
        self.apply(Command::Groups { command: GroupCommand::Change { change } }.to_log()).await
    }

    /// Lets an empty cluster join, and adds it as a group. Returns the id of its coordinator.
    pub(crate) async fn add_group(
        &self,
        members: &[String],
        clock_error: Duration,
    ) -> Result<Result<NodeId, String>, HostError> {
        let member = &self.member;
        let secret = session::draw_secret().map_err(|_| HostError::Unavailable)?;
        let _ = self.apply(Command::Seal { secret }.to_log()).await?;
        let (invitation, users) = match invite(member, members, clock_error) {
            Ok(invitation) => (Box::new(invitation), member.state().users().copy_entry()),
            Err(why) => return Ok(Err(why)),
        };
        let (question, mut failure) =
            (Question::Join { invitation: invitation.clone(), users }, String::new());
        for endpoint in members {
            match Caller::new().ask((endpoint, invitation.secret), &question, CALL_WAIT).await {
                Ok(Reply::Joined { coordinator, endpoints }) => {
                    let endpoints = if endpoints.is_empty() { members.to_vec() } else { endpoints };
                    let added =
                        self.change_layout(Change::Add { invitation, coordinator, endpoints }).await?;
                    return Ok(added.map(|()| coordinator));
                }
                other => failure = other.err().unwrap_or_default(),
            }
        }
        Ok(Err(format!("the group was not added: {failure}")))
    }

    async fn apply(&self, entry: Bytes) -> Result<Result<(), String>, HostError> {
        use {synod_keyspaces::Response::Groups, synod_service::Response::Keyspaces};
        match self.member.request(synod_replica::Request::Command(entry)).await {
            Ok(Outcome::Applied { response: Keyspaces(Groups(result)), .. }) => Ok(result),
            Ok(_) => Ok(Ok(())),
            Err(_) => Err(HostError::UnknownOutcome),
        }
    }
}

/// Cuts a page after the pair that exceeds its size. Some group may have left out the keys after that.
fn complete_part(mut pairs: Vec<(String, Bytes)>) -> Vec<(String, Bytes)> {
    let mut bytes = 0;
    let last = pairs.iter().position(|(key, value)| {
        bytes += key.len() + value.len();
        bytes > LIST_BYTES_MAX
    });
    pairs.truncate(last.map_or(usize::MAX, |last| last.max(1) + 1));
    pairs
}

/// Returns the layout with which a new group joins.
fn invite(member: &Member, members: &[String], clock_error: Duration) -> Result<Layout, String> {
    let (state, latest) = (member.state(), wall_clock(member) + clock_error);
    match state.keyspaces().division().map(|it| &it.layout) {
        Some(layout)
            if layout.live_groups().any(|it| it.endpoints.iter().any(|known| members.contains(known))) => {}
        Some(layout) => layout.check_room()?,
        None if Duration::from_micros(state.keyspaces().version().0) > latest + Duration::from_secs(1) => {
            return Err(
                "this cluster's versions are ahead of its clock, and every request would wait for that: \
                        correct the clock, or wait until it has caught up"
                    .into(),
            );
        }
        None => {}
    }
    if endpoints(member).is_empty() {
        return Err("the members' addresses for clients are unknown: add them to each `--member`".into());
    }
    // It is derived, so that a repetition has the same one, and so that it cannot seal this group's tokens.
    // A restored cluster has another id, so the old groups cannot join it with their data.
    let own = state.registry().secret().ok_or("this member is being repaired: try again")?;
    let tag = seal(own, b"secret", &member.config.cluster_id().0.to_le_bytes());
    let secret =
        Secret([0, 8].map(|at| tag[at..at + 8].iter().fold(0, |word, byte| word << 8 | u64::from(*byte))));
    Ok(Layout::new(coordinator_of(member.config.cluster_id()), endpoints(member), clock_error, secret))
}

/// Requests of other members.
impl Transactions {
    /// Returns the sealed response to a request, or `None` if that is not authentic.
    pub(crate) async fn answer_member(&self, body: &Bytes) -> Option<Bytes> {
        let (sealed, known) = (Sealed::of(body)?, with_layout(&self.member, |layout| Some(layout.secret)));
        if known.is_some_and(|secret| !sealed.is_authentic(secret, &[])) {
            return None;
        }
        // Decoding takes far more memory than the body. Strangers may cause that only in an empty cluster.
        if known.is_none() && self.member.state().has_first_group_data() {
            return None;
        }
        let (_, question) = <(u64, Question)>::from_bytes(sealed.content).ok()?;
        let secret = match &question {
            // An empty cluster has no users, so anybody may administer it.
            Question::Join { invitation, .. } => known.unwrap_or(invitation.secret),
            _ => known?,
        };
        let reply = self.reply(question).await.unwrap_or_else(|why| Reply::Refused { why });
        Some(seal(secret, &sealed.tag, &reply.to_bytes()))
    }

    async fn reply(&self, question: Question) -> Result<Reply, String> {
        let (member, own) = (&self.member, coordinator_of(self.member.config.cluster_id()));
        if member.service().groups.is_cut_off {
            return Err("a fault has cut this member off".into());
        }
        Ok(match question {
            Question::Deliver { to, .. } if to != own || member.log_status().role != Role::Leader => {
                Reply::NotLeader
            }
            Question::Deliver { envelopes, .. } => {
                let envelopes = envelopes.into_iter().flat_map(Envelope::from_bytes);
                envelopes.for_each(|envelope| self.mailbox.send(Event::Group(Input::Envelope(envelope))));
                Reply::Delivered
            }
            Question::Clock => {
                let users = if first_group(member).is_some() { 0 } else { member.state().users().version() };
                Reply::Clock { wall_us: wall_clock(member).as_micros() as u64, users }
            }
            Question::Users => Reply::Users { entry: member.state().users().copy_entry() },
            Question::Join { invitation, users } => {
                self.join(own, invitation, users).await.map_err(|error| error.to_string())??;
                Reply::Joined { coordinator: own, endpoints: endpoints(member) }
            }
            Question::Export { request } => Reply::Export { part: self.export(request).await? },
        })
    }

    async fn join(
        &self,
        coordinator: NodeId,
        invitation: Box<Layout>,
        users: Bytes,
    ) -> Result<Result<(), String>, HostError> {
        self.catch_up().await?;
        let is_used = {
            let state = self.member.state();
            state.keyspaces().membership().is_none() && state.has_first_group_data()
        };
        if is_used {
            return Ok(
                Err("these members have keys or users: start new ones, with empty directories".into()),
            );
        }
        match self
            .apply(Command::Groups { command: GroupCommand::Join { coordinator, invitation } }.to_log())
            .await?
        {
            Ok(()) => self.copy_users(users).await,
            refused => Ok(refused),
        }
    }

    async fn copy_users(&self, entry: Bytes) -> Result<Result<(), String>, HostError> {
        // The first byte of an entry selects its kind.
        if entry.first() != synod_etcd::auth::Auth::default().copy_entry().first() {
            return Ok(Err("the copy of the users is invalid: use one version of Synod".into()));
        }
        if entry.len() as u64 > self.member.config.request_size_max {
            return Ok(Err("users and roles exceed request-size-max: delete some, or raise it".into()));
        }
        self.apply(entry).await
    }
}
