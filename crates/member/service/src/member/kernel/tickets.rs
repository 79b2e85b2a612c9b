//! Tickets, whose types say what a task waits for.
//!
//! An effect carries its [`EffectTicket`], so the compiler checks the host's result. The replica and the
//! coordinator have one enum for all of their replies. So each request to them is created together with the
//! [`Selector`] of its variant, in `requests.rs`.

use crate::{Machine, Query};
use std::any::{Any, type_name};
use std::fmt;
use std::marker::PhantomData;
use synod_protocols::log;
use synod_replica::{ClientError, Outcome, Request};

/// A request to the replica that yields a `T`, unless it fails.
pub(crate) struct ToReplica<T> {
    pub request: Request<Query>,
    pub selector: Selector<Outcome<Machine>, T>,
}

/// A request to the replica that is in progress, and yields a `T` unless it fails.
pub(crate) struct Ticket<T = ()> {
    pub id: log::Ticket,
    pub selector: Selector<Outcome<Machine>, T>,
}

/// An effect that is in progress, and yields a `T`.
pub struct EffectTicket<T> {
    id: log::Ticket,
    result: PhantomData<fn(T) -> T>,
}

/// The result of an effect, from [`EffectTicket::complete`].
#[derive(Debug)]
pub struct Completion {
    id: log::Ticket,
    result: Box<dyn Any + Send>,
}

/// A function that returns the content of a reply `R`, if that is of the kind that its request has.
pub type Selector<R, T> = fn(R) -> Option<T>;

/// Creates a [`Selector`](crate::member::Selector) from the arms of a `match`.
#[macro_export]
macro_rules! selector {
    ($($reply:pat => $content:expr),+ $(,)?) => {
        |reply| match reply {
            $($reply => Some($content),)+
            _ => None,
        }
    };
}

/// Returns the content of a reply.
///
/// # Panics
/// If the reply belongs to another kind of request.
pub fn select<R, T>(reply: R, selector: Selector<R, T>) -> T {
    selector(reply).unwrap_or_else(|| unreachable!("the reply to this request is a {}", type_name::<T>()))
}

/// A plain request is for a task that needs to know only whether it has succeeded.
impl From<Request<Query>> for ToReplica<()> {
    fn from(request: Request<Query>) -> Self {
        ToReplica { request, selector: |_| Some(()) }
    }
}

/// Waits until this member has applied all writes that were acknowledged before.
pub(crate) fn barrier() -> ToReplica<()> {
    Request::Read(Query::Reached).into()
}

impl<T> Ticket<T> {
    /// Returns the result in the replica's reply to this request.
    pub(crate) fn result(self, outcome: Outcome<Machine>) -> Result<T, ClientError> {
        match outcome {
            Outcome::Failed(error) => Err(error),
            outcome => Ok(select(outcome, self.selector)),
        }
    }
}

impl<T> EffectTicket<T> {
    pub(crate) fn new(id: log::Ticket) -> Self {
        EffectTicket { id, result: PhantomData }
    }

    /// Returns the id of the effect in the [`Outbox`](super::Outbox).
    pub fn id(self) -> log::Ticket {
        self.id
    }
}

impl<T: Send + 'static> EffectTicket<T> {
    /// Returns the completion that the host passes to the member.
    pub fn complete(self, result: T) -> Completion {
        Completion { id: self.id, result: Box::new(result) }
    }
}

impl Completion {
    /// Returns the id of the effect.
    pub fn id(&self) -> log::Ticket {
        self.id
    }

    /// Returns the result, if it is a `T`.
    pub fn get<T: 'static>(&self) -> Option<&T> {
        self.result.downcast_ref()
    }

    pub(crate) fn into_result<T: 'static>(self) -> T {
        select(self.result, |result| result.downcast().ok().map(|result| *result))
    }
}

// The derived implementations would require the same traits of `T`.

impl<T> Copy for Ticket<T> {}

impl<T> Clone for Ticket<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> Copy for EffectTicket<T> {}

impl<T> Clone for EffectTicket<T> {
    fn clone(&self) -> Self {
        *self
    }
}

impl<T> fmt::Debug for EffectTicket<T> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.id.fmt(f)
    }
}
