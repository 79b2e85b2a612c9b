//! A bank behind a gateway, which can refuse a request without asking the bank.

use super::actor::{BankRequest, Lens, Told};
use super::parts::Part;
use std::fmt::Debug;
use std::hash::Hash;
use synod_protocols::commit::{self, Refusal, Vote};
use synod_protocols::contract::Emit;
use synod_protocols::saga::{self, Failure};
use synod_protocols::{Effects, Fingerprint, Input, Process, Recovery, Time};

const WHY: &str = "the new version requires another field";

/// The messages of a protocol in which a gateway can refuse.
pub(super) trait Refusable: Sized {
    /// Returns the gateway's answer, if this is a request for work.
    fn refusal(&self) -> Option<Self>;
}

/// A bank and its gateway. After [`BankRequest::Redeploy`], the gateway refuses one request for work.
#[derive(Clone, Debug)]
pub(super) struct Gateway<P: Process> {
    bank: P,
    lens: Lens<P>,
    refuses_next: bool,
}

/// Puts a bank behind a gateway.
pub(super) fn behind_gateway<P>(Part { id, config, lens }: Part<P>) -> Part<Gateway<P>>
where
    P: Process<Message: Refusable, Ask = ()> + Debug,
{
    let outer = Lens {
        request: |_, _, asked| matches!(asked, BankRequest::Redeploy).then_some(()),
        told: |told| told,
        locks: |gateway: &Gateway<P>| (gateway.lens.locks)(&gateway.bank),
        open_sagas: |_| Vec::new(),
        balances: |gateway| (gateway.lens.balances)(&gateway.bank),
    };
    Part { id, config: (config, lens), lens: outer }
}

impl<P: Process<Message: Refusable, Ask = ()> + Debug> Process for Gateway<P> {
    type Config = (P::Config, Lens<P>);
    type Message = P::Message;
    type Record = P::Record;
    type Request = ();
    type Ask = ();
    type Answer = ();
    type Event = Told;
    type Base = P::Base;

    fn recover(
        (config, lens): Self::Config,
        from: Recovery<'_, P::Record>,
        base: P::Base,
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        let mut effects = Effects::new();
        let bank = P::recover(config, from, base, now, &mut effects);
        let gateway = Gateway { bank, lens, refuses_next: false };
        gateway.pass_on(effects, out);
        gateway
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        let input = match input {
            Input::Request(()) => {
                self.refuses_next = true;
                return;
            }
            Input::Message { from, message } => match message.refusal() {
                Some(refusal) if self.refuses_next => {
                    self.refuses_next = false;
                    out.event(Told::Intercepted);
                    return out.send(from, refusal);
                }
                _ => Input::Message { from, message },
            },
            Input::Timeout => Input::Timeout,
            Input::LinkUp { peer, session } => Input::LinkUp { peer, session },
            Input::LinkDown { peer } => Input::LinkDown { peer },
            Input::StorageFault(fault) => Input::StorageFault(fault),
            Input::Answer(()) => return,
        };
        let mut effects = Effects::new();
        self.bank.step(now, input, &mut effects);
        self.pass_on(effects, out);
    }

    fn deadline(&self) -> Option<Time> {
        self.bank.deadline()
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        self.bank.fingerprint(now, digest);
        self.refuses_next.hash(digest);
    }
}

impl<P: Process<Message: Refusable, Ask = ()> + Debug> Gateway<P> {
    fn pass_on(&self, effects: Effects<P>, out: &mut Effects<Self>) {
        let told = |Emit { event, release }| Emit { event: (self.lens.told)(event), release };
        out.records.extend(effects.records);
        out.sends.extend(effects.sends);
        out.events.extend(effects.events.into_iter().map(told));
    }
}

impl Refusable for saga::Message {
    fn refusal(&self) -> Option<saga::Message> {
        let saga::Message::Act { saga, step, .. } = self else { return None };
        let failure = Failure::Rejected { status: 422, why: WHY.into(), retry_after_ms: None };
        Some(saga::Message::Failed { saga: *saga, step: step.clone(), is_compensation: false, failure })
    }
}

impl Refusable for commit::Message {
    fn refusal(&self) -> Option<commit::Message> {
        let commit::Message::Prepare { txn, .. } = *self else { return None };
        Some(commit::Message::Vote { txn, vote: Vote::No { why: Refusal::Declined { why: WHY.into() } } })
    }
}
