//! The registrations of a remote agent, and the permissions to read and change them.
//!
//! The agent asks a member for the permissions of each caller. If it reaches none, a caller may add
//! registrations, and use those that have its own token. A new one is then *unverified*: its checks send no
//! requests, and it is dropped if the cluster denies its token. If a restart has lost that token, the
//! registration waits until its application sends the token again.

use crate::author::{Grants, Permissions};
use crate::catalog::unknown;
use crate::command::{CatalogVerb, Op, Refusal};
use crate::draft::validate;
use crate::records::{Check, MEMBER_CHECK, Probe, Service, Status};
use std::collections::BTreeMap;
use std::fmt;
use synod_protocols::wire::{DecodeError, Reader};
use synod_protocols::{Wire, wire_format};

/// Maximum number of services and checks of an agent. A registration beyond it is refused.
const RECORDS_MAX: usize = 8_192;
/// Maximum encoded size of them and their tokens, in bytes. A registration beyond it is refused.
const BYTES_MAX: usize = 8 << 20;
/// Maximum encoded size of the records in a publication, in bytes. A service that would exceed it with its
/// checks is refused.
pub(crate) const PUBLICATION_BYTES_MAX: usize = 256 << 10;

/// The credentials of a request, as the value of the header `Authorization`. Empty if it has none.
#[derive(Clone, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct Token(pub String);

wire_format!(struct Token(_));

impl Token {
    /// Beginning of a *ticket*, which a member issues for a token. It permits only publications.
    pub const TICKET_SCHEME: &str = "Ticket ";
}

impl fmt::Debug for Token {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Token(..)")
    }
}

/// The sender of a request to an agent.
#[derive(Clone, Debug)]
pub struct Caller {
    /// Its credentials.
    pub token: Token,
    /// Its permissions. `None` if no member could be asked.
    pub permissions: Option<Permissions>,
}

/// The unit of publication. A service is never in the catalog without its checks, or it would seem healthy.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// The service with this id, and its checks.
    Service(String),
    /// The node's own check with this id.
    Check(String),
}

wire_format!(enum Subject { 1 => Service(id), 2 => Check(id) });

impl Subject {
    /// Returns the subject of a check, which has this id and the service with that id, if any.
    pub(super) fn of(check: &str, service: &str) -> Subject {
        if service.is_empty() {
            Subject::Check(check.to_owned())
        } else {
            Subject::Service(service.to_owned())
        }
    }
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Service(id) => write!(f, "the service {id:?}"),
            Subject::Check(id) => write!(f, "the check {id:?}"),
        }
    }
}

/// The records of a [`Subject`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Registration {
    pub(super) service: Option<Service>,
    /// Their results are the initial ones.
    pub(super) checks: Vec<Check>,
    /// The token of the last change, because earlier ones may have expired.
    pub(super) token: Token,
    pub(super) is_verified: bool,
}

wire_format!(struct Registration { service, checks, token, is_verified });

/// All registrations of an agent.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Registry(pub(super) BTreeMap<Subject, Registration>);

impl Wire for Registry {
    fn encode(&self, out: &mut Vec<u8>) {
        Vec::from_iter(self.0.clone()).encode(out);
    }

    fn decode(input: &mut Reader) -> Result<Registry, DecodeError> {
        Ok(Registry(Vec::decode(input)?.into_iter().collect()))
    }
}

/// A change of a registry, which its maker discards after a refusal.
pub(super) struct Change<'a> {
    pub(super) registry: Registry,
    /// The subjects that it has written.
    pub(super) touched: Vec<Subject>,
    node: &'a str,
    caller: &'a Caller,
}

impl Registry {
    /// Drops the initial results of checks, which were meant only for the time after the registration.
    pub(super) fn without_results(mut self) -> Registry {
        for check in self.0.values_mut().flat_map(|registration| &mut registration.checks) {
            check.status = Status::Critical;
        }
        self
    }

    /// Returns the registry after the operations of a request.
    pub(super) fn change<'a>(
        &self,
        node: &'a str,
        caller: &'a Caller,
        ops: &[Op],
    ) -> Result<Change<'a>, Refusal> {
        let mut change = Change { registry: self.clone(), touched: Vec::new(), node, caller };
        ops.iter().try_for_each(|op| change.execute(op))?;
        change.check_size()?;
        Ok(change)
    }

    /// Returns a check with its subject.
    pub(super) fn check(&self, id: &str) -> Option<(&Subject, &Check)> {
        self.0
            .iter()
            .find_map(|(subject, it)| Some((subject, it.checks.iter().find(|check| check.id == id)?)))
    }
}

impl Registration {
    /// True if a caller may read the records.
    pub(super) fn is_readable(&self, node: &str, caller: &Caller) -> bool {
        match &caller.permissions {
            Some(Permissions { reads, .. }) => {
                reads.as_ref().is_none_or(|grants| grants.can_read(node, self.service.as_ref()))
            }
            None => self.token == caller.token,
        }
    }

    /// Checks that a caller may write the records, and makes it their owner.
    pub(super) fn take(&mut self, node: &str, caller: &Caller) -> Result<(), Refusal> {
        match &caller.permissions {
            // Otherwise a TTL update of the rightful owner would publish the address of a stranger.
            Some(_) if !self.is_verified && self.token != caller.token => {
                let why = "This ID was registered with another token, which is not verified yet: try again";
                return Err(Refusal::Invalid(why.to_owned()));
            }
            Some(Permissions { writes, .. }) => {
                permit(writes.as_ref(), node, self.service.as_ref())?;
                self.token = caller.token.clone();
                self.is_verified = true;
            }
            None if self.token == caller.token => {}
            None => {
                let why =
                    "No member can be reached, and this ID was registered with another token: try again";
                return Err(Refusal::Invalid(why.to_owned()));
            }
        }
        Ok(())
    }

    /// Returns the size of the records in a publication, in bytes.
    pub(super) fn published_bytes(&self) -> usize {
        let checks = self.checks.iter().map(|check| check.as_published().to_bytes().len());
        self.service.to_bytes().len() + checks.sum::<usize>()
    }
}

impl Check {
    /// Returns the record for the catalog, without a result. Only the agent needs to know the target.
    pub(super) fn as_published(&self) -> Check {
        Check {
            id: self.id.clone(),
            name: self.name.clone(),
            service: self.service.clone(),
            notes: self.notes.clone(),
            probe: Probe::Remote { kind: self.probe.kind() },
            deregister_after_ms: self.deregister_after_ms,
            ..Check::default()
        }
    }
}

impl Change<'_> {
    fn execute(&mut self, op: &Op) -> Result<(), Refusal> {
        match op {
            Op::Service { verb, service, .. } => self.on_service(*verb, service),
            Op::Check { verb, check, .. } => self.on_check(*verb, check),
            Op::KeepChecks { service, checks, .. } => {
                self.write(Subject::Service(service.clone()))?.checks.retain(|it| checks.contains(&it.id));
                Ok(())
            }
            Op::Key { .. } | Op::Node { .. } => unreachable!("an agent's endpoints have no {op:?}"),
        }
    }

    fn on_service(&mut self, verb: CatalogVerb, service: &Service) -> Result<(), Refusal> {
        let subject = Subject::Service(service.id.clone());
        if verb.sets() {
            validate(&[&service.id, &service.name])?;
            let new = Registration { service: Some(service.clone()), ..self.blank() };
            let old = self.registry.0.entry(subject.clone()).or_insert_with(|| new.clone());
            // An unverified registration must not keep its id from the rightful owner.
            if !old.is_verified && self.caller.permissions.is_some() && old.token != self.caller.token {
                *old = new;
            }
            self.write(subject.clone())?.service = Some(service.clone());
            return self.write(subject).map(drop);
        }

        if !self.registry.0.contains_key(&subject) {
            return Err(unknown("service", &service.id));
        }
        if verb != CatalogVerb::Get {
            self.remove(subject)?;
        }
        Ok(())
    }

    fn on_check(&mut self, verb: CatalogVerb, check: &Check) -> Result<(), Refusal> {
        validate(&[&check.id])?;
        if check.id == MEMBER_CHECK {
            return Err(Refusal::Denied("the agent's own check"));
        }
        match self.registry.check(&check.id).map(|(subject, _)| subject.clone()) {
            None if verb == CatalogVerb::Get => return Err(unknown("check", &check.id)),
            Some(subject @ Subject::Check(_)) if verb != CatalogVerb::Get => self.remove(subject)?,
            Some(subject) if verb != CatalogVerb::Get => {
                self.write(subject)?.checks.retain(|it| it.id != check.id);
            }
            _ => {}
        }
        if !verb.sets() {
            return Ok(());
        }

        let subject = Subject::of(&check.id, &check.service);
        if check.service.is_empty() {
            self.registry.0.insert(subject.clone(), self.blank());
        } else if !self.registry.0.contains_key(&subject) {
            return Err(unknown("service", &check.service));
        }
        let checks = &mut self.write(subject)?.checks;
        checks.insert(checks.partition_point(|it| it.id < check.id), check.clone());
        Ok(())
    }

    /// Returns an existing registration, if the caller may change it.
    fn write(&mut self, subject: Subject) -> Result<&mut Registration, Refusal> {
        let registration = self.registry.0.get_mut(&subject).expect("the operation has found or added it");
        registration.take(self.node, self.caller)?;
        if !self.touched.contains(&subject) {
            self.touched.push(subject);
        }
        Ok(registration)
    }

    /// Removes an existing registration. An unverified one may never see its token again, so the permission
    /// is enough.
    fn remove(&mut self, subject: Subject) -> Result<(), Refusal> {
        let has_permissions = self.caller.permissions.is_some();
        self.registry.0.entry(subject.clone()).and_modify(|it| it.is_verified |= has_permissions);
        self.write(subject.clone())?;
        self.registry.0.remove(&subject);
        Ok(())
    }

    fn blank(&self) -> Registration {
        Registration { token: self.caller.token.clone(), ..Registration::default() }
    }

    fn check_size(&self) -> Result<(), Refusal> {
        let all = &self.registry.0;
        let records: usize = all.values().map(|it| it.service.iter().len() + it.checks.len()).sum();
        let bytes: usize = all.values().map(|it| it.to_bytes().len()).sum();
        let mut touched = self.touched.iter().filter_map(|subject| all.get(subject));
        let why = if records > RECORDS_MAX || bytes > BYTES_MAX {
            format!(
                "An agent can have {RECORDS_MAX} services and checks, with {BYTES_MAX} bytes: remove some"
            )
        } else if touched.any(|it| it.published_bytes() > PUBLICATION_BYTES_MAX) {
            format!("A service can have {PUBLICATION_BYTES_MAX} bytes with its checks: remove some")
        } else {
            return Ok(());
        };
        Err(Refusal::Invalid(why))
    }
}

/// Checks the permission to write a service, or else a check of the node itself.
fn permit(grants: Option<&Grants>, node: &str, service: Option<&Service>) -> Result<(), Refusal> {
    match (grants, service) {
        (Some(grants), Some(it)) if !grants.services.contains(&it.name) => {
            Err(Refusal::Denied("this service"))
        }
        (Some(grants), None) if !grants.nodes.contains(node) => Err(Refusal::Denied("this node")),
        _ => Ok(()),
    }
}
