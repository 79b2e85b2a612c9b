//! Lists that are too large to hold. Each call reads its own, and sends it as fast as its client takes it.
//!
//! Consul's data has no history, so all parts come from one view. That view keeps old memtables and files
//! alive, so the call holds much more memory than a part needs. Few such lists are therefore sent at once,
//! and a client that is too slow loses its connection when others wait.

use crate::member::reads::Reader;
use crate::member::{Context, Memory, Rejection};
use std::task::{Poll, ready};
use synod_consul::{Answer, ConsulView, Index, ListReader, Listing, Refusal};
use synod_replica::model::ModelError;

/// Ratio of the largest list that is not streamed to the memory that a stream holds.
const HELD_DIVISOR: u64 = 4;

type Step = Result<Option<Result<Answer, Refusal>>, ModelError>;

pub(super) struct ListStream {
    reader: Reader<Progress, Step>,
    /// Index of the list before the view was taken. The client needs one with the first part, and a query
    /// that blocks on an earlier one misses no change.
    index: Index,
}

/// The next records of a list.
pub(super) struct Part {
    pub answer: Result<Answer, Refusal>,
    pub is_last: bool,
}

struct Progress {
    listing: Listing,
    /// `None` until the call has its memory.
    view: Option<ConsulView>,
    reader: ListReader,
}

impl ListStream {
    pub(super) fn new(listing: Listing, index: Index) -> ListStream {
        let progress = Progress { listing, view: None, reader: ListReader::default() };
        ListStream { reader: Reader::new(progress), index }
    }

    /// Reads the next part, when the client has taken the previous one.
    pub(super) fn poll(&mut self, cx: &mut Context<'_>) -> Poll<Result<Part, Rejection>> {
        ready!(cx.credit());
        ready!(cx.declare(Memory::Working((cx.config.consul.list_bytes_max / HELD_DIVISOR) as usize)));
        let (progress, step) = ready!(self.reader.step(cx, |cx, progress| {
            progress.view.get_or_insert_with(|| cx.state().consul().view());
            let limits = cx.config.consul.part_limits();
            let records = cx.config.consul.part_records;
            Ok::<_, Rejection>(move |Progress { listing, view, reader }: &mut Progress| {
                view.as_ref().expect("it was just taken").read_part(listing, reader, limits, records)
            })
        }))?;

        Poll::Ready(match step {
            Ok(None) => {
                let items = progress.reader.take_items();
                Ok(Part { answer: Ok(Answer { index: self.index, items }), is_last: false })
            }
            Ok(Some(answer)) => Ok(Part { answer, is_last: true }),
            Err(error) => Err(cx.on_view_error("a list of Consul's data", error)),
        })
    }
}
