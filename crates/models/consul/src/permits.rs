//! Permissions that depend on the stored records.
//!
//! Requests name services and checks by their ids, but permissions refer to the names of services and nodes.
//! An id may change its owner between a member's check and the log. So a command carries the names that its
//! user may write, and each operation is compared with them when it is applied.

use crate::author::{Author, Grants};
use crate::command::{Command, Op, Refusal};
use crate::draft::{Draft, Step};
use crate::records::{Check, MEMBER_CHECK, Probe, Session, Status};
use synod_auth::{Auth, PermissionType};

impl Author {
    /// Describes a user. The names are included only if the command needs them, because they go into the log.
    pub fn of(users: &Auth, user: Option<&str>, command: &Command) -> Author {
        let name = user.filter(|_| users.is_enabled()).unwrap_or_default();
        let needs_names = match command {
            Command::Txn { ops } => ops.iter().any(|op| !matches!(op, Op::Key { .. })),
            other => matches!(other, Command::UpdateCheck { .. } | Command::Publish { .. }),
        };
        let grants =
            || if needs_names { Grants::of(users, name, PermissionType::Write) } else { Grants::default() };
        Author { user: name.to_owned(), grants: users.check_admin(user).is_err().then(grants) }
    }
}

impl Session {
    /// True if a user may renew and destroy the session without being an administrator.
    pub fn belongs_to(&self, user: &str) -> bool {
        self.user.is_empty() || self.user == user
    }
}

impl Draft<'_> {
    pub(crate) fn permit_service(&self, name: &str) -> Step {
        let is_permitted = self.author.grants.as_ref().is_none_or(|grants| grants.services.contains(name));
        if is_permitted { Ok(()) } else { Err(Refusal::Denied("this service").into()) }
    }

    /// Checks a change of a node. A member's node needs an administrator, because all users have sessions
    /// there.
    pub(crate) fn permit_node(&self, name: &str) -> Step {
        let Some(grants) = &self.author.grants else { return Ok(()) };
        let is_member =
            self.check(name, MEMBER_CHECK)?.is_some_and(|it| matches!(it.probe, Probe::Member { .. }));
        if grants.nodes.contains(name) && !is_member {
            Ok(())
        } else {
            Err(Refusal::Denied("this node").into())
        }
    }

    /// Checks a client's write of a service or a check on a node whose remote agent has failed. The agent
    /// returns only if the node stays unchanged for a moment, so a user who may write one service could
    /// otherwise keep all others down.
    pub(crate) fn permit_on_failed_node(&self, node: &str) -> Step {
        let has_failed =
            |own: &Check| matches!(own.probe, Probe::Agent { .. }) && own.status == Status::Critical;
        if self.author.grants.is_some() && self.check(node, MEMBER_CHECK)?.is_some_and(|own| has_failed(&own))
        {
            self.permit_node(node)?;
        }
        Ok(())
    }

    /// Checks a change of a check that belongs to the service with this id, or with an empty id to the node.
    pub(crate) fn permit_check(&self, node: &str, service: &str) -> Step {
        match service {
            _ if self.author.grants.is_none() => Ok(()),
            "" => self.permit_node(node),
            // A missing service has no checks, and cannot get any.
            id => self.service(node, id)?.map_or(Ok(()), |service| self.permit_service(&service.name)),
        }
    }

    pub(crate) fn permit_session(&self, session: &Session) -> Step {
        let is_permitted = self.author.grants.is_none() || session.belongs_to(&self.author.user);
        if is_permitted { Ok(()) } else { Err(Refusal::Denied("the session of another user").into()) }
    }
}
