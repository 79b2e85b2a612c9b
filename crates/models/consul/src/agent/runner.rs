//! The state machine of an agent: its messages to the members, its checks, and its clients' requests.
//!
//! Apart from a search, it has one message in flight. A heartbeat follows each publication, so that the lease
//! never waits for more than one.

use super::checks::{Checks, Definition, ProbeRequest, ProbeResult, RunId};
use super::file::AgentFile;
use super::heartbeat::{Acknowledgement, Directory, Heartbeat, Inventory, Standing};
use super::members::{Attempt, Contact, Search, Timing, with_scheme_of};
use super::reconciliation::Differences;
use super::registry::{Caller, Registration, Subject, Token};
use super::tokens::{Salt, Tokens};
use crate::author::Permissions;
use crate::catalog::{require_ttl, unknown};
use crate::command::{Command, Item, Op, Publication, Query, Refusal};
use crate::identity::Agent;
use crate::records::{Check, Indexed, Polling, Probe, Row, Status};
use bytes::Bytes;
use std::mem;
use std::sync::Arc;
use std::time::Duration;
use synod_protocols::Time;

/// Minimum ratio of a short pause to the duration of the last heartbeat, so that a node with many changing
/// checks does not occupy its member.
const REST_FACTOR: u32 = 4;

/// Id of a heartbeat or a publication.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct MessageId(u64);

/// The end of a heartbeat.
#[derive(Clone, Debug)]
pub enum HeartbeatResult {
    /// The member has executed it.
    Acknowledged(Acknowledgement),
    /// The member works, but this agent may not have the node.
    Refused,
    /// The member cannot be reached, or has no quorum.
    Failed,
}

/// The end of a publication.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PublicationResult {
    /// The catalog has the records.
    Stored,
    /// The inventory has changed meanwhile, so nothing was done.
    Outdated,
    /// The token is invalid, or lacks the permission.
    Denied,
    /// The member has another objection, such as a full catalog.
    Refused,
    /// The member is overloaded, or does not know the outcome. That says nothing about the records.
    Deferred,
    /// The member cannot be reached, or has no quorum.
    Failed,
}

/// The I/O that a [`Runner`] asks of its host.
#[derive(Debug)]
pub enum Work {
    /// Sends a heartbeat, with the agent's own login.
    Send {
        /// Id for [`Runner::on_heartbeat`].
        id: MessageId,
        /// Address of the receiver.
        member: String,
        /// The request.
        heartbeat: Heartbeat,
    },
    /// Sends a publication.
    Publish {
        /// Id for [`Runner::on_publication`].
        id: MessageId,
        /// Address of the receiver.
        member: String,
        /// The login.
        token: Token,
        /// The request.
        publication: Publication,
        /// Its content, for the log.
        subjects: Vec<Subject>,
    },
    /// Runs a check once, for [`Runner::on_probe`].
    Probe(RunId, ProbeRequest),
    /// Abandons the run of a check.
    Cancel(RunId),
}

/// An agent without I/O. Its host [polls](Runner::poll) it after each input, and at its deadline.
pub struct Runner {
    agent: Agent,
    timing: Timing,
    /// A member's agent has an empty one, and never saves it.
    file: AgentFile,
    tokens: Tokens,
    is_unsaved: bool,
    checks: Checks,
    /// `None` while the agent does not know the catalog's records.
    inventory: Option<Inventory>,
    differences: Differences,
    standing: Standing,
    members: Arc<[String]>,
    /// The time at which the contact counts as lost.
    lost_at: Option<Time>,
    stage: Stage,
    last_id: MessageId,
    /// True if a client waits for the next message.
    is_awaited: bool,
    polled_at: Time,
}

enum Stage {
    Searching(Search),
    Paused { earliest: Time, latest: Time },
    Sent { attempt: Attempt, is_leaving: bool },
    Publishing { attempt: Attempt, sent: Vec<(Subject, Registration)> },
    Published,
    Left,
}

/// The messages and the checks.
impl Runner {
    /// Creates the agent of a member.
    pub fn of_member(agent: Agent, timing: Timing) -> Runner {
        let mut file = AgentFile::default();
        file.seeds.push(agent.node.clone());
        Runner::new(Time::ZERO, agent, timing, file)
    }

    /// Creates a remote agent, which has the key of its file. The host should
    /// [save](Runner::take_unsaved) the file before the first poll, so that a restart keeps that key.
    pub fn new(now: Time, agent: Agent, timing: Timing, mut file: AgentFile) -> Runner {
        let is_handed_over = mem::take(&mut file.is_handed_over);
        let mut runner = Runner {
            agent,
            timing,
            members: file.members(None),
            tokens: Tokens::new(&file.registry, Salt(file.key().0)),
            file,
            is_unsaved: true,
            checks: Checks::default(),
            inventory: None,
            differences: Differences::default(),
            standing: Standing::Absent,
            lost_at: None,
            stage: Stage::Searching(Search::first(now)),
            last_id: MessageId::default(),
            is_awaited: false,
            polled_at: now,
        };
        runner.on_registry_changed(now);
        runner.checks.resume((!is_handed_over).then(|| now + timing.grace()), &runner.file.critical);
        runner
    }

    /// Returns the work that is due.
    pub fn poll(&mut self, now: Time) -> Vec<Work> {
        // The results from before a suspension would make the node seem healthy when it returns.
        if now.since(mem::replace(&mut self.polled_at, now)) > self.lease() {
            self.checks.fail_probes(now);
        }
        self.lost_at.take_if(|time| now >= *time);
        self.remove_critical_services(now);

        let probes = self.checks.poll(now);
        let mut work: Vec<_> = mem::take(&mut self.checks.cancelled).into_iter().map(Work::Cancel).collect();
        work.extend(probes.into_iter().map(|(run, request)| Work::Probe(run, request)));
        if self.message_deadline().is_some_and(|deadline| now >= deadline) {
            work.extend(self.next_message(now));
        }
        work
    }

    /// Returns the time of the next poll.
    pub fn deadline(&self) -> Time {
        let times = [self.message_deadline(), self.checks.deadline(), self.lost_at];
        times.into_iter().flatten().fold(self.polled_at + self.timing.interval, Time::min)
    }

    /// Takes the end of a heartbeat. That of an abandoned one is ignored.
    pub fn on_heartbeat(&mut self, now: Time, id: MessageId, result: HeartbeatResult) {
        let (Attempt { member, sent_at, .. }, was_leaving) = match &mut self.stage {
            Stage::Searching(search) => match search.finish(id) {
                Some(attempt) if !matches!(result, HeartbeatResult::Failed) => (attempt, false),
                _ => return,
            },
            Stage::Sent { attempt, is_leaving } if attempt.id == id => (attempt.clone(), *is_leaving),
            _ => return,
        };

        let has_searched = matches!(&self.stage, Stage::Searching(search) if !search.is_optional);
        let interval = self.timing.interval;
        let rest = match result {
            HeartbeatResult::Failed => return self.become_searching(now),
            HeartbeatResult::Refused => {
                self.on_inventory(now, Standing::Absent, None);
                interval
            }
            HeartbeatResult::Acknowledged(Acknowledgement { standing, inventory, directory }) => {
                self.on_directory(&member, directory);
                self.on_inventory(now, standing, inventory);
                (now.since(sent_at) * REST_FACTOR).clamp(self.timing.step(), interval)
            }
        };
        self.lost_at = Some(sent_at + self.lease() * 2 / 3);
        self.members = self.file.members(Some(&member));
        self.stage = if was_leaving {
            Stage::Left
        } else if has_searched && self.file.knows_better_than(&member) {
            Stage::Searching(Search::optional(now))
        } else {
            Stage::Paused { earliest: now + rest, latest: now + interval }
        };
    }

    /// Takes the end of a publication. That of an abandoned one is ignored.
    pub fn on_publication(&mut self, now: Time, id: MessageId, result: PublicationResult) {
        let mut sent = match &mut self.stage {
            Stage::Publishing { attempt, sent } if attempt.id == id => mem::take(sent),
            _ => return,
        };
        if result == PublicationResult::Failed {
            return self.become_searching(now);
        } else if result == PublicationResult::Deferred {
            self.differences.on_deferred(now + self.timing.grace());
        }

        let is_alone = sent.len() == 1;
        // The result says nothing about a later registration.
        sent.retain(|(subject, old)| self.file.registry.0.get(subject) == Some(old));
        let mut has_changed = false;
        for (subject, Registration { is_verified, token, .. }) in sent {
            match result {
                PublicationResult::Stored => {
                    self.differences.on_published(&subject);
                    self.file.registry.0.entry(subject).and_modify(|it| it.is_verified = true);
                    has_changed |= !is_verified;
                }
                PublicationResult::Outdated | PublicationResult::Deferred | PublicationResult::Failed => {}
                _ if !is_alone => self.differences.isolate(subject),
                PublicationResult::Denied if !is_verified && !token.is_stored() => {
                    self.file.registry.0.remove(&subject);
                    has_changed = true;
                }
                PublicationResult::Denied | PublicationResult::Refused => {
                    let is_denied = result == PublicationResult::Denied;
                    self.differences.on_refused(now, subject, is_denied, self.timing.grace());
                }
            }
        }
        if has_changed {
            self.on_registry_changed(now)
        } else {
            self.compare()
        }
        self.stage = Stage::Published;
    }

    /// Takes the result of a check. That of an abandoned run is ignored.
    pub fn on_probe(&mut self, now: Time, run: RunId, result: ProbeResult) {
        self.checks.on_result(now, run, result);
    }

    /// Sends the next heartbeat early, because a client has changed the checks of a member's node.
    pub fn hurry(&mut self) {
        self.checks.has_news = true;
    }

    /// Begins to delete the node from the catalog. The registrations stay in the file.
    pub fn leave(&mut self) {
        self.file.is_leaving = true;
        self.is_unsaved = true;
    }

    /// True once the agent has no node after [`Runner::leave`].
    pub fn has_left(&self) -> bool {
        matches!(self.stage, Stage::Left)
    }

    /// Prepares a restart, after which the catalog keeps each result until its check has run again.
    pub fn hand_over(&mut self) {
        self.file.is_handed_over = true;
        self.is_unsaved = true;
    }

    /// Returns the new content of the file, if it has changed since the last call. It must be durable before
    /// the response to a change.
    pub fn take_unsaved(&mut self) -> Option<Bytes> {
        mem::take(&mut self.is_unsaved).then(|| {
            self.file.critical = self.checks.critical_ttl_checks();
            let stored = self.tokens.replace_secrets(&self.file.registry, self.needs_tokens());
            let registry = mem::replace(&mut self.file.registry, stored);
            let content = self.file.content();
            self.file.registry = registry;
            content
        })
    }

    /// Returns the state as of the last poll.
    pub fn contact(&self) -> Contact {
        Contact {
            members: Arc::clone(&self.members),
            is_failing: matches!(&self.stage, Stage::Searching(search) if search.is_failing),
            is_lost: self.lost_at.is_none(),
            has_node: self.standing == Standing::Healthy,
        }
    }

    /// Returns the name of the datacenter, once a member has told it.
    pub fn datacenter(&self) -> Option<&str> {
        self.file.directory.as_ref().map(|directory| directory.datacenter.as_str())
    }

    /// True if the cluster's authentication was enabled at the last heartbeat.
    pub fn needs_tokens(&self) -> bool {
        self.file.directory.as_ref().is_some_and(|directory| directory.needs_tokens)
    }

    /// Returns the ids of a member's checks that cannot run, because a backup has left out their credentials.
    pub fn incomplete_checks(&self) -> impl Iterator<Item = &str> {
        let listed = self.inventory.iter().flat_map(|inventory| &inventory.checks);
        listed.filter(|it| it.polling.as_ref().is_some_and(Polling::lacks_credentials)).map(|it| &*it.id)
    }

    /// Returns the number of runs of checks.
    pub fn probes_finished(&self) -> u64 {
        self.checks.runs_finished
    }

    fn lease(&self) -> Duration {
        Duration::from_millis(self.agent.ttl_ms)
    }

    fn message_deadline(&self) -> Option<Time> {
        let has_corrections = match self.standing {
            Standing::Absent => false,
            Standing::Failed => true,
            Standing::Healthy => self.checks.has_news || !self.differences.is_reconciled(),
        };
        Some(match &self.stage {
            Stage::Searching(search) => search.deadline(self.timing),
            Stage::Paused { .. } if self.is_awaited || self.file.is_leaving => self.polled_at,
            Stage::Paused { earliest, .. } if has_corrections => *earliest,
            Stage::Paused { latest, .. } => *latest,
            Stage::Sent { attempt, .. } | Stage::Publishing { attempt, .. } => {
                attempt.sent_at + self.timing.timeout
            }
            Stage::Published => self.polled_at,
            Stage::Left => return None,
        })
    }

    fn next_message(&mut self, now: Time) -> Option<Work> {
        self.last_id.0 += 1;
        let id = self.last_id;
        let attempt = Attempt { id, member: self.members[0].clone(), sent_at: now };
        match &mut self.stage {
            // Corrections may have caused the failure, and the lease matters more.
            Stage::Searching(search) => {
                let member = search.poll(now, self.timing, &self.members, id)?;
                Some(Work::Send { id, member, heartbeat: Heartbeat::of(self.agent.clone()) })
            }
            Stage::Paused { .. } => {
                self.is_awaited = false;
                self.maybe_publish(now, &attempt).or_else(|| Some(self.send_heartbeat(now, attempt)))
            }
            Stage::Published => Some(self.send_heartbeat(now, attempt)),
            Stage::Sent { .. } | Stage::Publishing { .. } => {
                self.become_searching(now);
                None
            }
            Stage::Left => None,
        }
    }

    fn maybe_publish(&mut self, now: Time, attempt: &Attempt) -> Option<Work> {
        let seen = self.inventory.as_ref().filter(|_| !self.file.is_leaving)?.index;
        let status_of = |check: &Check| match self.checks.result(&check.id) {
            Some(result) if self.standing == Standing::Healthy => result.status,
            _ => Status::Critical,
        };
        let registry = &self.file.registry;
        let (publication, token, subjects) = self.differences.publication(now, registry, status_of)?;
        let sent = subjects.iter().map(|subject| (subject.clone(), registry.0[subject].clone())).collect();
        self.stage = Stage::Publishing { attempt: attempt.clone(), sent };
        let publication = Publication { seen, ..publication };
        Some(Work::Publish { id: attempt.id, member: attempt.member.clone(), token, publication, subjects })
    }

    fn send_heartbeat(&mut self, now: Time, attempt: Attempt) -> Work {
        let mut heartbeat =
            Heartbeat { is_leaving: self.file.is_leaving, ..Heartbeat::of(self.agent.clone()) };
        if let Some(inventory) = &self.inventory {
            heartbeat.seen = inventory.index;
            heartbeat.is_reconciled = self.differences.is_reconciled();
            heartbeat.strays = self.differences.strays();
            heartbeat.reports = self.checks.reports(now);
        }
        let work = Work::Send { id: attempt.id, member: attempt.member.clone(), heartbeat };
        self.stage = Stage::Sent { attempt, is_leaving: self.file.is_leaving };
        work
    }

    fn become_searching(&mut self, now: Time) {
        self.stage = Stage::Searching(Search::after_failure(now, self.timing));
        // If the cluster is being restored, the same index may come to mean other records.
        self.inventory = None;
    }

    fn on_directory(&mut self, member: &str, mut directory: Directory) {
        directory.members.iter_mut().for_each(|address| *address = with_scheme_of(member, address));
        self.is_unsaved |= self.file.directory.as_ref() != Some(&directory);
        self.file.directory = Some(directory);
    }

    fn on_inventory(&mut self, now: Time, standing: Standing, inventory: Option<Inventory>) {
        self.standing = standing;
        let inventory = match inventory {
            Some(inventory) => inventory,
            None if standing == Standing::Absent => Inventory::default(),
            None => return,
        };
        if !self.agent.is_remote() {
            self.checks.assign(now, inventory.checks.iter().filter_map(Definition::of_listed));
        }
        self.checks.on_stored(now, &inventory.checks);
        self.inventory = (standing != Standing::Absent).then_some(inventory);
        self.compare();
    }

    fn on_registry_changed(&mut self, now: Time) {
        let registrations = self.file.registry.0.values();
        let definitions = registrations
            .flat_map(|it| it.checks.iter().map(|check| Definition::of_registered(check, it.is_verified)));
        self.checks.assign(now, definitions);
        self.is_unsaved = true;
        self.compare();
    }

    fn compare(&mut self) {
        if let Some(inventory) = self.inventory.as_ref().filter(|_| self.agent.is_remote()) {
            self.differences.compare(&self.file.registry, inventory);
        }
    }

    /// Does for the file what `DeregisterCriticalServiceAfter` does in the catalog.
    fn remove_critical_services(&mut self, now: Time) {
        let overdue = self.checks.expire(now);
        for id in &overdue {
            if let Some(subject) = self.file.registry.check(id).map(|(subject, _)| subject.clone()) {
                self.file.registry.0.remove(&subject);
            }
        }
        if !overdue.is_empty() {
            self.on_registry_changed(now);
        }
    }
}

/// The tokens of applications.
impl Runner {
    /// Returns the time before which a caller must get no answer, if no member has verified its token. This
    /// limits the rate of guesses. Returns `None` if too many wait already, so the caller must be refused.
    pub fn turn_of(&mut self, now: Time, token: &Token) -> Option<Time> {
        self.tokens.turn_of(now, &self.file.registry, token)
    }

    /// Returns a salt if the host must compute a slow hash of this token, for [`Runner::on_hash`]. It asks
    /// before a caller's request, and again before it saves that caller's change.
    pub fn salt_for(&self, token: &Token) -> Option<Salt> {
        self.tokens.salt_for(&self.file.registry, token)
    }

    /// Returns the token of a registration that has no hash, for example because an older file had it.
    pub fn token_without_hash(&self) -> Option<Token> {
        self.tokens.without_hash(&self.file.registry).cloned()
    }

    /// Takes the hash of a token. The registrations from before a restart that had this token get it back.
    pub fn on_hash(&mut self, token: &Token, hash: String) {
        if self.tokens.on_hash(&mut self.file.registry, token, hash) {
            self.differences.on_recognized(&self.file.registry, token);
            self.is_unsaved = true;
        }
    }

    /// Returns the token of a registration for which the host should ask a member, to get its ticket.
    pub fn token_without_ticket(&self) -> Option<Token> {
        self.tokens.without_ticket(&self.file.registry).filter(|_| self.needs_tokens()).cloned()
    }

    /// Takes the ticket for the token of a registration. It is empty if the member has issued none.
    pub fn on_ticket(&mut self, token: &Token, ticket: Token) {
        self.is_unsaved |= self.tokens.on_ticket(&self.file.registry, token, ticket);
    }
}

/// The requests that a remote agent [serves itself](crate::api::Endpoint::is_local).
impl Runner {
    /// Returns a caller, given the permissions that a member has reported, if any has responded. Returns
    /// `None` if it has no token, and the cluster is known to require one.
    pub fn caller(&self, token: Token, reported: Option<Permissions>) -> Option<Caller> {
        let permissions = match (reported, self.file.directory.as_ref().map(|it| it.needs_tokens)) {
            _ if token.is_stored() => return None,
            (None, Some(false)) => Some(Permissions::default()),
            (None, Some(true)) if token.0.is_empty() => return None,
            (reported, _) => reported,
        };
        Some(Caller { token, permissions })
    }

    /// Returns the node's checks for [`Query::NodeChecks`], and otherwise its services.
    pub fn read(&self, caller: &Caller, query: &Query) -> Vec<Item> {
        let registrations = self.file.registry.0.values();
        let mut items = Vec::new();
        for registration in registrations.filter(|it| it.is_readable(&self.agent.node, caller)) {
            let service = registration.service.clone().map(unindexed);
            let row = Row { node: unindexed(self.agent.record()), service, checks: Vec::new() };
            if !matches!(query, Query::NodeChecks(_)) {
                items.push(row.into());
                continue;
            }
            let checks = registration.checks.iter().map(|check| {
                let ProbeResult { status, output } = self.checks.result(&check.id).unwrap_or_default();
                unindexed(Check { status, output, ..check.as_published() })
            });
            items.push(Row { checks: checks.collect(), ..row }.into());
        }
        items
    }

    /// Changes the registrations, or the result of a TTL check. Returns the subjects that this concerns.
    ///
    /// # Errors
    /// The command is refused, and nothing has changed.
    pub fn execute(&mut self, now: Time, caller: &Caller, command: Command) -> Result<Vec<Subject>, Refusal> {
        let subjects = match command {
            Command::Txn { ops } => self.register(now, caller, &ops)?,
            Command::UpdateCheck { id, status, output, .. } => {
                vec![self.update_check(now, caller, &id, ProbeResult { status, output })?]
            }
            other => unreachable!("an agent does not execute {}", other.name()),
        };
        self.is_awaited |= subjects.iter().any(|subject| self.is_publishing(subject));
        Ok(subjects)
    }

    /// True if the catalog lacks a change of this subject, and can be expected to get it in a moment.
    pub fn is_publishing(&self, subject: &Subject) -> bool {
        let mut checks = self.file.registry.0.get(subject).into_iter().flat_map(|it| &it.checks);
        match (&self.stage, &self.inventory) {
            (Stage::Searching(search), _) => !search.is_failing,
            (_, None) => false,
            (_, Some(_)) => {
                self.differences.is_pending(subject)
                    || checks
                        .any(|it| !matches!(it.probe, Probe::Connect { .. }) && self.checks.is_news(&it.id))
            }
        }
    }

    fn register(&mut self, now: Time, caller: &Caller, ops: &[Op]) -> Result<Vec<Subject>, Refusal> {
        let change = self.file.registry.change(&self.agent.node, caller, ops)?;
        self.differences.on_change(&change.touched, &self.file.registry, &change.registry);
        let touched = change.touched;
        if change.registry != self.file.registry {
            self.file.registry = change.registry;
            self.on_registry_changed(now);
        }
        Ok(touched)
    }

    fn update_check(
        &mut self,
        now: Time,
        caller: &Caller,
        id: &str,
        result: ProbeResult,
    ) -> Result<Subject, Refusal> {
        let (subject, check) = self.file.registry.check(id).ok_or_else(|| unknown("check", id))?;
        let subject = subject.clone();
        let mut registration = self.file.registry.0[&subject].clone();
        registration.take(&self.agent.node, caller)?;
        require_ttl(check)?;

        if registration != self.file.registry.0[&subject] {
            self.file.registry.0.insert(subject.clone(), registration);
            self.on_registry_changed(now);
        }
        self.is_unsaved |=
            self.file.critical.iter().any(|it| it == id) != (result.status == Status::Critical);
        self.checks.update(now, id, result);
        Ok(subject)
    }
}

fn unindexed<T: Default>(record: T) -> Indexed<T> {
    Indexed { record, ..Indexed::default() }
}
