//! The way from an effect in progress back to the member, and to the client of its call.

use super::runner::Runner;
use super::settings::readers_max;
use crate::net::grpc::Disconnected;
use std::cell::RefCell;
use std::collections::HashMap;
use std::rc::Rc;
use std::sync::LazyLock;
use synod_protocols::log::Ticket;
use synod_runtime::task::{Pool, spawn_local};
use synod_service::member::{EffectTicket, Input, Output, ReadStep, Response, TaskId};
use tokio::sync::{Notify, watch};

/// The effects that are neither complete nor abandoned.
#[derive(Default)]
pub(super) struct RunningEffects {
    /// Dropping a sender tells the effect that it is abandoned.
    wanted: RefCell<HashMap<Ticket, watch::Sender<()>>>,
    /// Effects that stream to a client, by their calls.
    credits: RefCell<HashMap<TaskId, Rc<Notify>>>,
}

/// Returns the result of one effect. An effect without a result just drops it.
pub(crate) struct Completer {
    ticket: Ticket,
    sink: Sink,
}

/// Sends responses directly to the client of an effect's call, for as long as the member permits the call.
#[derive(Clone)]
pub(crate) struct Sink {
    runner: Rc<Runner>,
    call: TaskId,
    wanted: watch::Receiver<()>,
}

impl RunningEffects {
    pub(super) fn abandon(&self, ticket: Ticket) {
        self.wanted.borrow_mut().remove(&ticket);
    }

    pub(super) fn on_credit(&self, call: TaskId) {
        if let Some(credit) = self.credits.borrow().get(&call) {
            credit.notify_one();
        }
    }
}

impl Completer {
    pub(super) fn new(runner: &Rc<Runner>, call: TaskId, ticket: Ticket) -> Completer {
        let (sender, wanted) = watch::channel(());
        runner.effects.wanted.borrow_mut().insert(ticket, sender);
        Completer { ticket, sink: Sink { runner: Rc::clone(runner), call, wanted } }
    }

    pub(crate) fn complete<T: Send + 'static>(self, ticket: EffectTicket<T>, result: T) {
        self.sink.runner.tell(Input::Completed(ticket.complete(result)));
    }

    /// Executes the effect in a task, which is cancelled if the effect is abandoned.
    pub(crate) fn spawn<T: Send + 'static>(
        self,
        ticket: EffectTicket<T>,
        work: impl Future<Output = T> + 'static,
    ) {
        let sink = self.sink();
        spawn_local(async move {
            tokio::select! {
                biased;
                () = sink.abandoned() => {}
                result = work => self.complete(ticket, result),
            }
        });
    }

    /// Executes the effect in a task that always runs to its end.
    pub(crate) fn spawn_to_end<T: Send + 'static>(
        self,
        ticket: EffectTicket<T>,
        work: impl Future<Output = T> + 'static,
    ) {
        spawn_local(async move { self.complete(ticket, work.await) });
    }

    /// Executes a read on another thread. It always runs to its end.
    pub(crate) fn spawn_read(self, step: ReadStep) {
        static READERS: LazyLock<Pool> = LazyLock::new(|| Pool::new("synod-reader", readers_max()));
        spawn_local(async move { self.sink.runner.tell(Input::Completed(READERS.run(|| step.run()).await)) });
    }

    pub(crate) fn sink(&self) -> Sink {
        self.sink.clone()
    }
}

impl Drop for Completer {
    fn drop(&mut self) {
        let effects = &self.sink.runner.effects;
        effects.abandon(self.ticket);
        // A sink that waits for credit has a reference too, and may belong to another effect of the call.
        let mut credits = effects.credits.borrow_mut();
        if credits.get(&self.sink.call).is_some_and(|credit| Rc::strong_count(credit) == 1) {
            credits.remove(&self.sink.call);
        }
    }
}

impl Sink {
    /// Sends a response, and waits until the client has taken it.
    pub(crate) async fn send(&self, response: Response) -> Result<(), Disconnected> {
        self.wanted.has_changed().map_err(|_| Disconnected)?;
        let credit = Rc::clone(self.runner.effects.credits.borrow_mut().entry(self.call).or_default());
        self.runner.deliver([(self.call, Output::Part(response))]);
        tokio::select! {
            () = credit.notified() => Ok(()),
            () = self.abandoned() => Err(Disconnected),
        }
    }

    /// Waits until the call has ended.
    pub(crate) async fn abandoned(&self) {
        // Nothing is ever sent, so this returns only when the sender is dropped.
        let _ = self.wanted.clone().changed().await;
    }
}
