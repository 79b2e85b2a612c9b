//! Reads of the store that may be long, on the [reader threads](crate::member::reads).

use super::{PART_BYTES, Response, with_service};
use crate::member::reads::Reader;
use crate::member::trial::LONG_STEPS_MAX;
use crate::member::{Context, Memory};
use std::mem;
use std::task::{Poll, ready};
use synod_etcd::proto::etcdserverpb::{TxnRequest, TxnResponse};
use synod_etcd::service::{
    self, LargeResponse, LongRead, Reading, Response as Message, StoreError, StreamId, WatchStream,
};
use synod_etcd::{Error, HistoryPart, LargeRevision, PastReads, Refusal, kv};
use synod_replica::map::MapError;

const UNREADABLE: &str = "the state machine cannot be read";

/// A range or a hash.
pub(super) struct PartRead {
    read: LongRead,
    reader: Reader<Reading, Result<(), StoreError>>,
    /// True once it has returned a part of the response.
    pub has_responded: bool,
}

/// A transaction without writes.
pub(super) struct TxnRead {
    reader: Reader<TxnRequest, Result<TxnResponse, StoreError>>,
    /// The transaction, until it has turned out to be long.
    short: Option<TxnRequest>,
    long_steps: u64,
    past_reads: Option<Box<PastReads>>,
}

/// The ranges at earlier revisions that the response to a transaction lacks.
pub(super) struct PastRead {
    reader: Reader<Box<PastReads>, Result<(), StoreError>>,
    response: Message,
}

/// The next changes for a watcher that is behind.
#[derive(Default)]
pub(super) struct HistoryRead(Reader<(), Result<HistoryPart, StoreError>>);

/// A revision that a watcher receives in pieces.
pub(super) struct LargeRead(Reader<Box<LargeRevision>, Result<(), StoreError>>);

impl PartRead {
    pub(super) fn new(read: LongRead) -> Box<PartRead> {
        Box::new(PartRead { read, reader: Reader::default(), has_responded: false })
    }

    /// Reads up to the next part of the response, when the client has taken the last one. Also returns true
    /// with the last part.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<(Message, bool), Refusal>> {
        ready!(cx.credit());
        let sorted_bytes = cx.config.etcd.command_limits.result_bytes_max as usize;
        ready!(cx.declare(Memory::Working(if self.read.sorts_much() { sorted_bytes } else { PART_BYTES })));
        loop {
            let (reading, result) = ready!(self.reader.step(cx, |cx, reading| {
                with_service(cx, |service| self.read.prepare_part(service, reading))
            }))?;
            settle_view(cx, result)?;
            let part = with_service(cx, |service| self.read.end_part(service, reading, self.has_responded))?;
            if let Some(part) = part {
                self.has_responded = true;
                return Poll::Ready(Ok(part));
            }
        }
    }
}

/// A response, and the reads that must complete it.
type TxnAnswer = (Message, Option<Box<PastReads>>);

impl TxnRead {
    pub(super) fn new(txn: &TxnRequest) -> Box<TxnRead> {
        let reader = Reader::new(txn.clone());
        Box::new(TxnRead { reader, short: Some(txn.clone()), long_steps: 0, past_reads: None })
    }

    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<TxnAnswer, Refusal>> {
        let limits = cx.config.etcd.command_limits;
        if let Some(txn) = &self.short {
            if let Some((reads, memory)) = begin_past_reads(cx, txn) {
                ready!(cx.declare(memory));
                self.past_reads = Some(reads);
            }
            let result = cx.if_short(|cx| cx.state().store().read_txn(txn, limits));
            self.short = None;
            if let Some(result) = result {
                let response = read_store(cx, |_| result)?;
                return Poll::Ready(Ok(self.finish(cx, response)));
            }
        }

        // As in a trial, each attempt gets further, because the state engine jumps over known deleted keys.
        while self.long_steps < LONG_STEPS_MAX {
            let (_, result) = ready!(self.reader.read(cx, |cx| {
                let view = cx.state().store().limited_view(cx.long_trial_entries());
                move |txn: &mut TxnRequest| view.read_txn(txn, limits)
            }));
            self.long_steps += 1;
            if !matches!(&result, Err(Error::Map(error)) if *error == MapError::limit()) {
                let response = settle_view(cx, result)?;
                return Poll::Ready(Ok(self.finish(cx, response)));
            }
        }
        Poll::Ready(Err(Refusal::TXN_PASSES_DELETED_KEYS))
    }

    fn finish(&mut self, cx: &mut Context<'_>, response: TxnResponse) -> TxnAnswer {
        (with_service(cx, |service| service.answered(kv::Answer::Txn(response))), self.past_reads.take())
    }
}

impl PastRead {
    pub(super) fn new(reads: Box<PastReads>, response: Message) -> Box<PastRead> {
        Box::new(PastRead { reader: Reader::new(reads), response })
    }

    /// Returns the complete response.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Message, Refusal>> {
        let refusal = loop {
            // The preparation ends with `None` if no part is left.
            let step = self.reader.step(cx, |cx, reads| {
                let has_part =
                    with_service(cx, |service| service.prepare_past_part(reads, &mut self.response))?;
                let view = has_part.then(|| cx.state().store().view()).ok_or(None)?;
                Ok(move |reads: &mut Box<PastReads>| view.read_past_part(reads))
            });
            if let Err(end) = ready!(step).and_then(|(_, result)| settle_view(cx, result).map_err(Some)) {
                break end;
            }
        };
        Poll::Ready(match refusal {
            None => Ok(mem::replace(&mut self.response, Message::ReadTxn(TxnResponse::default()))),
            Some(refusal) if self.response.is_change() => Err(after_commit(&refusal)),
            Some(refusal) => Err(refusal),
        })
    }
}

impl HistoryRead {
    /// Reads one batch of the history for a stream.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, stream: StreamId) -> Poll<()> {
        ready!(cx.declare(Memory::Working(PART_BYTES)));
        let step = self.0.step(cx, |cx, ()| {
            let store = cx.replica.machine().store();
            let read = cx.services.etcd.state.begin_history(stream, store).ok_or(())?;
            let view = store.view();
            let entries_max = cx.config.etcd.part_entries;
            Ok::<_, ()>(move |(): &mut ()| view.read_history(read, entries_max))
        });
        if let Ok(((), part)) = ready!(step) {
            cx.services.etcd.state.end_history(stream, part);
        }
        cx.release();
        Poll::Ready(())
    }

    /// Discards the read, because its watcher has ended.
    pub(super) fn cancel(&mut self, cx: &mut Context<'_>) {
        self.0.cancel(cx);
        cx.release();
    }
}

impl LargeRead {
    pub(super) fn new(large: Box<LargeRevision>) -> LargeRead {
        LargeRead(Reader::new(large))
    }

    /// Sends the revision, as fast as the client takes it.
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        stream: &mut WatchStream,
    ) -> Poll<Result<(), Refusal>> {
        loop {
            ready!(cx.credit());
            ready!(cx.declare(Memory::Working(PART_BYTES)));
            let (large, result) = ready!(self.0.step(cx, |cx, large| {
                let read = large.prepare_part(cx.state().store(), cx.config.etcd.part_entries)?;
                Ok::<_, Refusal>(move |large: &mut Box<LargeRevision>| read(large))
            }))?;
            settle_view(cx, result)?;

            let (response, is_last) = with_service(cx, |service| stream.on_part(service, large));
            cx.release();
            match response {
                Some(LargeResponse::Fragments(parts)) => cx.send(Response::Changes(parts).into()),
                Some(LargeResponse::Piece(piece)) => cx.send(Response::from(piece).into()),
                None => {}
            }
            if is_last {
                return Poll::Ready(Ok(()));
            }
        }
    }
}

/// Prepares the past reads of a transaction, and returns the memory that they need. Its other results wait
/// for them, so they must not be built without it.
pub(super) fn begin_past_reads(cx: &mut Context<'_>, txn: &TxnRequest) -> Option<(Box<PastReads>, Memory)> {
    let reads = with_service(cx, |service| service.begin_past_reads(txn))?;
    Some((reads, Memory::Working(cx.config.etcd.command_limits.result_bytes_max as usize)))
}

/// Runs a read on the member's thread. If the state cannot be read, that begins a quarantine.
pub(super) fn read_store<T>(
    cx: &mut Context<'_>,
    read: impl FnOnce(&mut service::Context<'_>) -> Result<T, StoreError>,
) -> Result<T, Refusal> {
    kv::settle(with_service(cx, read)).map_err(|error| cx.on_state_error(UNREADABLE, error))?
}

fn settle_view<T>(cx: &mut Context<'_>, result: Result<T, StoreError>) -> Result<T, Refusal> {
    kv::settle(result).map_err(|error| cx.on_view_error(UNREADABLE, error))?
}

/// Returns the error of a committed transaction without a response. It is a timeout, because clients take
/// other errors to mean that nothing was done.
fn after_commit(why: &Refusal) -> Refusal {
    let text = format!(
        "{}\nthe transaction was committed, but its ranges at earlier revisions cannot be read: {}",
        Refusal::TIMEOUT.message,
        why.text_and_reason().0
    );
    Refusal { message: text.into(), limit: why.limit, ..Refusal::TIMEOUT }
}
