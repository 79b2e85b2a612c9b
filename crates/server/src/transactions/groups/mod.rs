//! Connects a member to the other groups of its cluster: it answers their requests, adds new ones, compares
//! clocks, and copies the users.

mod export;
pub(crate) mod link;
mod watch;

pub(super) use export::read_parts;
pub(super) use watch::{refresh_users, watch};

use super::host::Event;
use super::{Transactions, endpoints};
use crate::groups::link::{Incoming, STRANGER_BYTES_MAX};
use crate::host::groups::{is_outside_first, own_coordinator, was_removed};
use crate::host::joining::{Claim, GroupSecret};
use crate::host::keyring::{FOREIGN, Keyring};
use crate::host::{Member, session};
use bytes::Bytes;
use link::{Caller, Question, Reply};
use std::time::Duration;
use synod_keyspaces::transactions::groups::{Envelope, Report};
use synod_keyspaces::transactions::{Abort, Branch, HostError, Input, Request, Response, Transaction, Work};
use synod_keyspaces::{
    Change, Command, Group, GroupCommand, GroupId, GroupKey, GroupState, LIST_BYTES_MAX, Layout, Secret,
    Version,
};
use synod_protocols::commit::{Found, KeyOp};
use synod_protocols::log::Role;
use synod_protocols::{NodeId, Wire};
use synod_replica::Outcome;
use synod_replica::clock::{ClockReading, TOLERANCE};

/// Time in which another member must answer a request that needs its log.
const CALL_WAIT: Duration = Duration::from_secs(15);

const WRONG_SECRET: &str = "the secret differs from that of the new members: use their group-secret-file";

/// A version, and pairs in order.
type Page = (Version, Vec<(String, Bytes)>);

/// Reads the wall clock, with the result of its comparison with all groups.
pub(super) fn read_clock(member: &Member) -> ClockReading {
    let error = with_layout(member, |layout| Some(Duration::from_micros(layout.clock_error_us)));
    let (now, wall) = member.read_unchecked_clocks();
    member.service_mut().groups.clock.read(now, wall, 2 * error.unwrap_or_default())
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
        let config = &self.member.config;
        let key = op.key().to_owned();
        let timeout = config.request_timeout.min(config.http_api.timeout_max);
        let branches = vec![Branch { participant: keyspace.to_owned(), work: Work::Keys(vec![op]) }];
        self.catch_up().await?;
        let Response::Ended(ended) =
            self.request(Request::Page(Transaction { at, ..Transaction::new(branches, timeout) })).await?
        else {
            unreachable!("a transaction is answered in kind")
        };
        let pairs = match ended.answers.into_iter().flat_map(|(_, found)| found).next() {
            Some(Found::Value { value }) => vec![(key, value)],
            Some(Found::Pairs { pairs, .. }) => complete_part(pairs),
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

    /// Same as [`Transactions::reports`], without a quorum. Only the first group's leader has any.
    pub(crate) async fn known_reports(&self) -> Vec<(GroupId, Duration, Report)> {
        match self.request(Request::Reports).await {
            Ok(Response::Reports(reports)) => reports,
            _ => Vec::new(),
        }
    }

    /// Changes the layout. The inner error is the reason for a refusal.
    pub(crate) async fn change_layout(&self, change: Change) -> Result<Result<(), String>, HostError> {
        apply(&self.member, Command::Groups { command: GroupCommand::Change { change } }.to_log()).await
    }

    /// Lets a waiting cluster join, and adds it as a group. Returns the id of its coordinator.
    pub(crate) async fn add_group(
        &self,
        members: &[String],
        clock_error: Duration,
        secret: Option<&GroupSecret>,
    ) -> Result<Result<NodeId, String>, HostError> {
        let member = &self.member;
        own_secret(member).await?;
        let (invitation, mut failure) = match invite(member, members, clock_error) {
            Ok(invitation) => (Box::new(invitation), String::new()),
            Err(why) => return Ok(Err(why)),
        };
        for endpoint in members {
            match let_join(member, endpoint, &invitation, secret).await {
                Ok((coordinator, key, endpoints)) => {
                    let endpoints = if endpoints.is_empty() { members.to_vec() } else { endpoints };
                    let added =
                        self.change_layout(Change::Add { invitation, coordinator, key, endpoints }).await?;
                    return Ok(added.map(|()| coordinator));
                }
                Err(why) => failure = why,
            }
        }
        Ok(Err(format!("the group was not added: {failure}")))
    }
}

async fn apply(member: &Member, entry: Bytes) -> Result<Result<(), String>, HostError> {
    use {synod_keyspaces::Response::Groups, synod_service::Response::Keyspaces};
    match member.request(synod_replica::Request::Command(entry)).await {
        Ok(Outcome::Applied { response: Keyspaces(Groups(result)), .. }) => {
            Ok(result.map_err(|why| why.to_string()))
        }
        Ok(_) => Ok(Ok(())),
        Err(_) => Err(HostError::UnknownOutcome),
    }
}

/// Returns this group's secret. Creates one if there is none.
async fn own_secret(member: &Member) -> Result<Secret, HostError> {
    if member.state().registry().secret().is_none() {
        let secret = session::draw_secret().map_err(|_| HostError::Unavailable)?;
        let _ = apply(member, Command::Seal { secret }.to_log()).await;
    }
    member.state().registry().secret().ok_or(HostError::Unavailable)
}

/// Lets a cluster join, and returns its coordinator, key and endpoints. It gets the users only after it has
/// joined, but before it is added: so it never has data without them.
async fn let_join(
    member: &Member,
    endpoint: &str,
    invitation: &Layout,
    secret: Option<&GroupSecret>,
) -> Result<(NodeId, GroupKey, Vec<String>), String> {
    let caller = Caller::new();
    let own = Keyring::of(member)?.public();
    let join = async || {
        let key = caller.key_at(member, endpoint, CALL_WAIT).await?;
        let is_known = with_layout(member, |layout| layout.group_with(key).map(drop)).is_some();
        let proof = match secret {
            _ if is_known => Bytes::new(),
            Some(secret) => secret.prove(Claim::Invites(own, key)),
            None => {
                return Err("a new group needs its secret: set --secret-file, or send `secret`".to_owned());
            }
        };
        let question = Question::Join { invitation: Box::new(invitation.clone()), proof };
        match caller.ask(member, (endpoint, key), &question, CALL_WAIT).await? {
            Reply::Joined { coordinator, endpoints, proof }
                if is_known || secret.is_some_and(|it| it.is_proven(Claim::Accepts(own, key), &proof)) =>
            {
                Ok((coordinator, key, endpoints, is_known))
            }
            _ => Err(format!(
                "{endpoint} has not proven that it knows the secret: check the address and the secret"
            )),
        }
    };
    join().await?;
    // Joining has replaced its key. A repetition changes nothing, and proves that it has the new one.
    let (coordinator, key, endpoints, is_known) = join().await?;
    // A known group is refused if it was removed. Otherwise it copies the users itself.
    if !is_known && with_layout(member, |layout| layout.group_of(coordinator).map(drop)).is_none() {
        let entry = synod_etcd::copy_entry(member.state().users());
        caller.ask(member, (endpoint, key), &Question::CopyUsers { entry }, CALL_WAIT).await?;
    }
    Ok((coordinator, key, endpoints))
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
    let state = member.state();
    match state.keyspaces().division().map(|it| &it.layout) {
        Some(layout)
            if layout.live_groups().any(|it| it.endpoints.iter().any(|known| members.contains(known))) => {}
        Some(layout) => layout.check_room().map_err(|why| why.to_string())?,
        None => {}
    }
    if endpoints(member).is_empty() {
        return Err("the members' addresses for clients are unknown: add them to each `--member`".into());
    }
    let first =
        Layout::new(own_coordinator(member), endpoints(member), clock_error, Keyring::of(member)?.public());
    // If a wrong clock has moved the versions ahead, commit wait must not wait for them.
    let lead = Duration::from_micros(state.keyspaces().version().0).saturating_sub(member.wall_time());
    Ok(Layout { lead_us: if lead > TOLERANCE { lead.as_micros() as u64 } else { 0 }, ..first })
}

/// Requests of other members.
impl Transactions {
    /// Serves a link until it closes.
    pub(crate) async fn serve_link(&self, socket: tokio::net::TcpStream) -> Option<()> {
        let member = &self.member;
        let seed = Keyring::of(member).map(|it| it.seed()).or_else(|_| synod_runtime::keys::random()).ok()?;
        let mut link = Incoming::accept(socket, &seed).await.ok()?;
        let sender = link.sender;
        loop {
            let keyspaces = || with_layout(member, |it| it.group_with(sender).map(|_| it.keyspaces.len()));
            let request = link
                .request(|| keyspaces().map_or(STRANGER_BYTES_MAX, link::request_bytes_max))
                .await
                .ok()?;
            let reply = self.answer_member(sender, Question::from_bytes(request).ok()?).await;
            link.respond(&reply.unwrap_or_else(|why| Reply::Refused { why }).to_bytes()).await.ok()?;
        }
    }

    async fn answer_member(&self, key: GroupKey, question: Question) -> Result<Reply, String> {
        let member = &self.member;
        if !member.is_state_trusted() {
            return Err("the member is being repaired: try again".into());
        }
        let sender = with_layout(member, |layout| layout.group_with(key).cloned());
        if sender.is_none() {
            if member.service().groups.secret.is_none() || member.state().keyspaces().membership().is_some() {
                return Err(FOREIGN.into());
            }
            own_secret(member).await.map_err(|error| error.to_string())?;
        }
        let keyring = Keyring::of(member)?;
        match (question, sender) {
            (Question::Identify, _) => Ok(Reply::Identity { key: keyring.public() }),
            _ if member.service().groups.is_cut_off => Err("a fault has cut this member off".into()),
            (Question::Join { invitation, proof }, None) => {
                let secret = member.service().groups.secret.clone();
                let own = keyring.public();
                match secret.is_some_and(|it| it.is_proven(Claim::Invites(key, own), &proof)) {
                    true => self.join(key, own, invitation).await,
                    false => Err(WRONG_SECRET.into()),
                }
            }
            (question, Some(sender)) => self.reply(&sender, question).await,
            (_, None) => Err(FOREIGN.into()),
        }
    }

    async fn reply(&self, sender: &Group, question: Question) -> Result<Reply, String> {
        let member = &self.member;
        let own = own_coordinator(&self.member);
        Ok(match question {
            Question::Deliver { to, .. } if to != own || member.log_status().role != Role::Leader => {
                Reply::NotLeader
            }
            Question::Deliver { envelopes, .. } => {
                let envelopes = envelopes.into_iter().flat_map(Envelope::from_bytes);
                envelopes
                    .filter_map(|it| {
                        with_layout(member, |layout| it.may_come_from(sender, layout).then_some(it))
                    })
                    .for_each(|envelope| self.mailbox.send(Event::Group(Input::Envelope(envelope))));
                Reply::Delivered
            }
            _ if sender.state == GroupState::Removed => return Err(was_removed(sender.id)),
            Question::Identify => return Err(FOREIGN.into()),
            Question::Clock => Reply::Clock {
                reading: read_clock(member),
                users: if is_outside_first(member) { 0 } else { member.state().users().version() },
                has_leader: member.log_status().leader.is_some(),
            },
            Question::Users { known } => {
                if member.state().users().version() <= known {
                    // Without a quorum, the last known users apply.
                    let _ = self.catch_up().await;
                }
                let state = member.state();
                Reply::Users {
                    entry: (state.users().version() > known).then(|| synod_etcd::copy_entry(state.users())),
                }
            }
            Question::Join { invitation, .. } => {
                self.join(sender.key, Keyring::of(member)?.public(), invitation).await?
            }
            Question::CopyUsers { .. } if sender.id != GroupId::FIRST => return Err(FOREIGN.into()),
            Question::CopyUsers { entry } => {
                copy_users(member, entry).await.map_err(|error| error.to_string())??;
                Reply::Delivered
            }
            Question::Export { request } => Reply::Export { part: self.export(request).await? },
        })
    }

    /// Accepts an invitation. Its sender has proven the secret, or is a known group.
    async fn join(&self, sender: GroupKey, own: GroupKey, invitation: Box<Layout>) -> Result<Reply, String> {
        let member = &self.member;
        let coordinator = own_coordinator(&self.member);
        if invitation.group(GroupId::FIRST).is_none_or(|first| first.key != sender) {
            return Err(FOREIGN.into());
        }
        let secret = session::draw_secret().map_err(|error| error.to_string())?;
        self.catch_up().await.map_err(|error| error.to_string())?;
        // Only a restore can have given it any.
        if member.state().keyspaces().membership().is_none() && member.state().has_first_group_data() {
            return Err("these members have keys or users: start new ones, with empty directories".into());
        }
        let command = GroupCommand::Join { coordinator, invitation, secret };
        apply(member, Command::Groups { command }.to_log()).await.map_err(|error| error.to_string())??;
        let proof = member.service().groups.secret.as_ref().map(|it| it.prove(Claim::Accepts(sender, own)));
        Ok(Reply::Joined { coordinator, endpoints: endpoints(member), proof: proof.unwrap_or_default() })
    }
}

async fn copy_users(member: &Member, entry: Bytes) -> Result<Result<(), String>, HostError> {
    // The first byte of an entry selects its kind.
    if entry.first() != synod_etcd::copy_entry(&Default::default()).first() {
        return Ok(Err("the copy of the users is invalid: use one version of Synod".into()));
    }
    if entry.len() as u64 > member.config.request_size_max {
        return Ok(Err("users and roles exceed request-size-max: delete some, or raise it".into()));
    }
    apply(member, entry).await
}
