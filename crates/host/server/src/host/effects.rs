//! Executes the member's effects.

use super::{Completer, Runtime, consul, passwords};
use std::rc::Rc;
use synod_service::member::Effect;

/// Begins an effect. Nothing of the member is borrowed meanwhile.
pub(super) fn start(member: &Rc<Runtime>, effect: Effect, done: Completer) {
    match effect {
        Effect::Etcd(effect) => super::etcd::start(member, effect, done),
        Effect::Maintenance(effect) => super::maintenance::start(member, effect, done),
        Effect::Health(effect) => super::diagnosis::start(member, effect, done),
        Effect::Link(call, ticket) => {
            done.spawn(ticket, crate::groups::call(Rc::clone(&member.service().links), call))
        }
        Effect::Http(call) => super::http::start(member, *call, done),
        Effect::Participant(effect) => super::participants::start(member, *effect),
        Effect::QueryParticipant(query) => super::participants::query(member, *query, done),
        Effect::Probe(request, ticket) => done.spawn(ticket, consul::probe(Rc::clone(member), request)),
        Effect::Leave => member.service().consul.stop.wait().stop_after_transfer(),
        Effect::Read(step) => done.spawn_read(step),
        Effect::HashPassword(password, ticket) => done.spawn_to_end(ticket, passwords::hash(password)),
        Effect::VerifyPassword { password, hash, ticket } => {
            done.spawn_to_end(ticket, passwords::verify(password, hash))
        }
    }
}
