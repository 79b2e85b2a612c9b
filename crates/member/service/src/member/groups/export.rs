//! Reads the parts of a backup from the members that have them.

use super::layout;
use super::link::{LinkError, LinkRequest, LinkResponse, Rpc};
use crate::member::Context;
use crate::member::reads::Reader;
use std::task::{Poll, ready};
use std::time::Duration;
use synod_keyspaces::{ExportError, ExportPart, ExportRequest, GroupId};
use synod_replica::model::ModelError;

/// Time in which a member must send a part with data. Then the backup asks the next one.
const PART_TIMEOUT: Duration = Duration::from_secs(30);

type PartResult = Result<Result<ExportPart, ExportError>, LinkError>;

/// The first group's request for one part.
#[derive(Default)]
pub(super) struct FetchPart {
    own: PartReader,
    rpc: Option<Rpc>,
}

/// The read of one part from this member's state.
#[derive(Default)]
pub(super) struct PartReader(Reader<(), Result<Result<ExportPart, ExportError>, ModelError>>);

impl FetchPart {
    pub(super) fn poll(
        &mut self,
        cx: &mut Context<'_>,
        group: GroupId,
        failures: usize,
        request: &ExportRequest,
    ) -> Poll<PartResult> {
        if group == GroupId::FIRST {
            return self.own.poll(cx, request);
        }
        let rpc = match &mut self.rpc {
            Some(rpc) => rpc,
            unsent => unsent.insert(
                send(cx, group, failures, request).ok_or(LinkError::Refused("its addresses are unknown"))?,
            ),
        };
        Poll::Ready(match ready!(rpc.poll(cx))? {
            LinkResponse::Export { part } => Ok(part),
            _ => Err(LinkError::Unexpected),
        })
    }
}

impl PartReader {
    pub(super) fn poll(&mut self, cx: &mut Context<'_>, request: &ExportRequest) -> Poll<PartResult> {
        let unusable = LinkError::Refused("the member's state is being checked or repaired");
        if cx.replica.comparison().is_disputed() {
            return Poll::Ready(Err(unusable));
        }
        let request = request.clone();
        self.0.read_keyspaces(cx, move |state| state.export(&request)).map_err(|error| {
            cx.on_view_error("a part of a backup", error);
            unusable
        })
    }
}

fn send(cx: &mut Context<'_>, group: GroupId, failures: usize, request: &ExportRequest) -> Option<Rpc> {
    let group = layout(cx)?.group(group)?.clone();
    let endpoint = &group.endpoints[failures.checked_rem(group.endpoints.len())?];
    let timeout = if request.must_be_fresh() { cx.config.groups.call_timeout } else { PART_TIMEOUT };
    Some(Rpc::send(cx, endpoint, Some(group.key), LinkRequest::Export { request: request.clone() }, timeout))
}
