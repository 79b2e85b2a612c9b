//! Creation and end of sessions.

use crate::blocking::Topic;
use crate::command::{Item, Refusal};
use crate::draft::{Draft, Effect, Step, subtract, validate};
use crate::footprint;
use crate::layout::{DEPENDENT, SESSION, leased, named};
use crate::records::{Indexed, Session, SessionId, Status};
use std::time::Duration;
use synod_replica::model::locks;

impl Draft<'_> {
    pub(crate) fn session(&self, id: SessionId) -> Step<Option<Indexed<Session>>> {
        Ok(self.get::<Indexed<Session>>(&leased(SESSION, id.lease()))?.filter(|session| session.id == id))
    }

    pub(crate) fn create_session(&mut self, session: Session) -> Step<Item> {
        let lease = session.id.lease();
        let invalid = |why: String| Err(Refusal::Invalid(why).into());
        validate(&[&session.node])?;
        let is_used = self.get::<Indexed<Session>>(&leased(SESSION, lease))?.is_some()
            || !locks::owned(self.table, session.id.owner(), 1)?.is_empty();
        if is_used || session.id == SessionId::default() {
            return invalid("The session's random ID is in use: try again".to_owned());
        }
        self.registered(&session.node)?;
        for id in &session.checks {
            match self.check(&session.node, id)?.map(|check| check.status) {
                None => return invalid(format!("Missing check '{id}' registration")),
                Some(Status::Critical) => return invalid(format!("Check '{id}' is in critical state")),
                Some(_) => {}
            }
        }
        if session.ttl_ms > 0 {
            let time = Duration::from_millis(session.ttl_ms.saturating_mul(2));
            self.staged.effects.push(Effect::Grant(lease, time));
        }
        dependencies(&session).for_each(|key| self.put(key, &lease));
        self.mark_session(&session);
        self.staged.header.sessions.add(footprint_of(&session));
        let session = self.indexed(None, session);
        self.put(leased(SESSION, lease), &session);
        Ok(Item::Session(Box::new(session)))
    }

    /// Returns the leases of the sessions that depend on a check, or with an empty id on the node.
    pub(crate) fn dependents(&self, node: &str, check: &str) -> Step<Vec<i64>> {
        Ok(self.list(&named(DEPENDENT, node, &[check]))?.into_iter().map(|(_, lease)| lease).collect())
    }

    /// Lets the [`Draft::dependents`] end if the command succeeds.
    pub(crate) fn end_dependents(&mut self, node: &str, check: &str) -> Step {
        let leases = self.dependents(node, check)?;
        self.staged.ending.extend(leases);
        Ok(())
    }

    /// Ends a session. The draft must have no staged changes of locks.
    pub(crate) fn end_session(&mut self, lease: i64) -> Step {
        let session: Indexed<Session> = self.require(&leased(SESSION, lease))?;
        for key in locks::owned(self.table, session.id.owner(), usize::MAX)? {
            self.abandon(&key, session.behavior)?;
        }
        let delay = Duration::from_nanos(session.lock_delay_ns);
        self.staged.effects.extend([Effect::Revoke(lease), Effect::Fail(session.id.owner(), delay)]);
        dependencies(&session).for_each(|key| self.remove(key));
        self.remove(leased(SESSION, lease));
        self.mark_session(&session);
        subtract(&mut self.staged.header.sessions, footprint_of(&session))
    }

    fn mark_session(&mut self, session: &Session) {
        self.mark(&[Topic::Session(session.id), Topic::NodeSessions(&session.node), Topic::Sessions]);
    }
}

fn footprint_of(session: &Session) -> u64 {
    footprint::of(session) + dependencies(session).map(|key| footprint::of_dependency(&key)).sum::<u64>()
}

fn dependencies(session: &Session) -> impl Iterator<Item = Vec<u8>> {
    let checks = session.checks.iter().map(String::as_str);
    let lease = session.id.lease().to_be_bytes();
    checks.chain([""]).map(move |check| [&named(DEPENDENT, &session.node, &[check])[..], &lease].concat())
}
