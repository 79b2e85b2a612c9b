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
        Effect::Link(call) => done.spawn(crate::groups::call(Rc::clone(&member.service().links), call)),
        Effect::Http(call) => super::http::start(member, *call, done),
        Effect::Participant(effect) => super::participants::start(member, *effect),
        Effect::QueryParticipant(query) => done.spawn(super::participants::query(Rc::clone(member), *query)),
        Effect::Probe(request) => done.spawn(consul::probe(Rc::clone(member), request)),
        Effect::Leave => member.service().consul.stop.wait().stop_after_transfer(),
        Effect::HashPassword(password) => done.spawn_to_end(passwords::hash(password)),
        Effect::VerifyPassword { password, hash } => done.spawn_to_end(passwords::verify(password, hash)),
    }
}
