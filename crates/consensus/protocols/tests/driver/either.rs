//! A process of one of two types, for worlds with two types of machines.

use synod_protocols::wire::{DecodeError, Reader};
use synod_protocols::{Describe, Effects, Emit, Fingerprint, Input, Process, Recovery, Time, Wire};

/// A value of the first or the second type.
#[derive(Clone, Debug)]
pub enum Either<A, B> {
    Left(A),
    Right(B),
}

impl<A, B> Either<A, B> {
    pub fn left(self) -> Option<A> {
        match self {
            Either::Left(left) => Some(left),
            Either::Right(_) => None,
        }
    }

    pub fn right(self) -> Option<B> {
        match self {
            Either::Left(_) => None,
            Either::Right(right) => Some(right),
        }
    }
}

impl<A: Wire, B: Wire> Wire for Either<A, B> {
    fn encode(&self, out: &mut Vec<u8>) {
        match self {
            Either::Left(left) => {
                out.push(0);
                left.encode(out);
            }
            Either::Right(right) => {
                out.push(1);
                right.encode(out);
            }
        }
    }

    fn decode(input: &mut Reader) -> Result<Self, DecodeError> {
        match input.byte("side")? {
            0 => A::decode(input).map(Either::Left),
            1 => B::decode(input).map(Either::Right),
            side => Err(DecodeError::Invalid { what: "side", value: u64::from(side) }),
        }
    }
}

impl<A: Describe, B: Describe> Describe for Either<A, B> {
    fn name(&self) -> &'static str {
        match self {
            Either::Left(left) => left.name(),
            Either::Right(right) => right.name(),
        }
    }

    fn detail(&self) -> String {
        match self {
            Either::Left(left) => left.detail(),
            Either::Right(right) => right.detail(),
        }
    }
}

/// Processes of two types that exchange the same messages.
impl<A, B> Process for Either<A, B>
where
    A: Process<Base = (), Ask = (), Answer = ()>,
    B: Process<Base = (), Ask = (), Answer = (), Message = A::Message>,
{
    type Config = Either<A::Config, B::Config>;
    type Message = A::Message;
    type Record = Either<A::Record, B::Record>;
    type Request = Either<A::Request, B::Request>;
    type Ask = ();
    type Answer = ();
    type Event = Either<A::Event, B::Event>;
    type Base = ();

    fn recover(
        config: Self::Config,
        from: Recovery<'_, Self::Record>,
        (): (),
        now: Time,
        out: &mut Effects<Self>,
    ) -> Self {
        match config {
            Either::Left(config) => {
                let mut inner = Effects::new();
                let left = recover(config, from, Either::left, now, &mut inner);
                take(inner, Either::Left, Either::Left, out);
                Either::Left(left)
            }
            Either::Right(config) => {
                let mut inner = Effects::new();
                let right = recover(config, from, Either::right, now, &mut inner);
                take(inner, Either::Right, Either::Right, out);
                Either::Right(right)
            }
        }
    }

    fn step(&mut self, now: Time, input: Input<Self>, out: &mut Effects<Self>) {
        let wrong = "a request for the other type of process";
        match self {
            Either::Left(left) => {
                let mut inner = Effects::new();
                let request = |request: Self::Request| request.left().expect(wrong);
                left.step(now, convert(input, request), &mut inner);
                take(inner, Either::Left, Either::Left, out);
            }
            Either::Right(right) => {
                let mut inner = Effects::new();
                let request = |request: Self::Request| request.right().expect(wrong);
                right.step(now, convert(input, request), &mut inner);
                take(inner, Either::Right, Either::Right, out);
            }
        }
    }

    fn deadline(&self) -> Option<Time> {
        match self {
            Either::Left(left) => left.deadline(),
            Either::Right(right) => right.deadline(),
        }
    }

    fn fingerprint(&self, now: Time, digest: &mut Fingerprint) {
        match self {
            Either::Left(left) => left.fingerprint(now, digest),
            Either::Right(right) => right.fingerprint(now, digest),
        }
    }
}

fn recover<R, P: Process<Base = ()>>(
    config: P::Config,
    from: Recovery<'_, R>,
    own: fn(R) -> Option<P::Record>,
    now: Time,
    out: &mut Effects<P>,
) -> P {
    match from {
        Recovery::First => P::recover(config, Recovery::First, (), now, out),
        Recovery::Join => P::recover(config, Recovery::Join, (), now, out),
        Recovery::Resume { records } => {
            let mut records = records.filter_map(own);
            P::recover(config, Recovery::Resume { records: &mut records }, (), now, out)
        }
        Recovery::Damaged { records } => {
            let mut records = records.map(|record| record.and_then(own));
            P::recover(config, Recovery::Damaged { records: &mut records }, (), now, out)
        }
    }
}

fn convert<P, Q>(input: Input<P>, request: impl FnOnce(P::Request) -> Q::Request) -> Input<Q>
where
    P: Process<Ask = (), Answer = ()>,
    Q: Process<Ask = (), Answer = (), Message = P::Message>,
{
    match input {
        Input::Message { from, message } => Input::Message { from, message },
        Input::LinkUp { peer, session } => Input::LinkUp { peer, session },
        Input::LinkDown { peer } => Input::LinkDown { peer },
        Input::Request(asked) => Input::Request(request(asked)),
        Input::Answer(()) => Input::Answer(()),
        Input::StorageFault(fault) => Input::StorageFault(fault),
        Input::Timeout => Input::Timeout,
    }
}

/// Adds the effects of a process of one type to those of the common type.
fn take<P, Q>(
    from: Effects<P>,
    record: fn(P::Record) -> Q::Record,
    event: fn(P::Event) -> Q::Event,
    out: &mut Effects<Q>,
) where
    P: Process<Ask = (), Answer = ()>,
    Q: Process<Ask = (), Answer = (), Message = P::Message>,
{
    out.records.extend(from.records.into_iter().map(record));
    out.sends.extend(from.sends);
    let emit = |emit: Emit<_>| Emit { event: event(emit.event), release: emit.release };
    out.events.extend(from.events.into_iter().map(emit));
    out.asks.extend(from.asks);
}
