//! Carries the parts of a backup from the members that have them.

use super::link::{Caller, Question, Reply};
use super::{Transactions, with_layout};
use crate::host::Member;
use crate::host::export::{PartResult, ReadPart};
use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::{ExportRequest, GroupId};

/// Time in which a member must report its group's clock. Then the next one is asked.
const CLOCK_WAIT: Duration = Duration::from_secs(1);

/// The same for a part with data.
const PART_WAIT: Duration = Duration::from_secs(30);

/// Returns a reader that keeps its connections.
pub(crate) fn read_parts(member: &Member) -> ReadPart<'_> {
    let shared = Rc::new((Caller::new(), Cell::new(0)));
    Box::new(move |group, request| {
        let shared = Rc::clone(&shared);
        Box::pin(async move {
            let (caller, failures) = &*shared;
            let result = read(member, caller, (group, failures.get()), request).await;
            failures.set(failures.get() + usize::from(!matches!(result, Ok(Ok(_)))));
            result
        })
    })
}

async fn read(
    member: &Member,
    caller: &Caller,
    (group, turn): (GroupId, usize),
    request: ExportRequest,
) -> PartResult {
    if group == GroupId::FIRST {
        // The work must not keep the member from its other tasks.
        tokio::task::yield_now().await;
        return read_here(member, &request);
    }
    let known = with_layout(member, |layout| {
        let group = layout.group(group)?;
        Some((group.endpoints.iter().cycle().nth(turn)?.clone(), group.key))
    });
    let (endpoint, key) = known.ok_or("its addresses are unknown")?;
    let wait = if request.must_be_fresh() { CLOCK_WAIT } else { PART_WAIT };
    match caller.ask(member, (&endpoint, key), &Question::Export { request }, wait).await? {
        Reply::Export { part } => Ok(part),
        _ => Err(format!("{endpoint} has sent a wrong response")),
    }
}

fn read_here(member: &Member, request: &ExportRequest) -> PartResult {
    if !member.is_state_trusted() || member.comparison().is_disputed() {
        return Err("the member's state is being checked or repaired".into());
    }
    member.state().keyspaces().export(request).map_err(|error| error.to_string())
}

impl Transactions {
    pub(super) async fn export(&self, request: ExportRequest) -> PartResult {
        if request.must_be_fresh() {
            self.catch_up().await.map_err(|_| "it has no quorum")?;
        }
        read_here(&self.member, &request)
    }
}
