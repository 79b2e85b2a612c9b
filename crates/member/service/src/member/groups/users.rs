//! A further group's copy of the first group's users and roles.
//!
//! A member refreshes the copy before it denies a request, and when the first group reports a newer version.
//! If that refresh fails, the member permits nothing until it has the reported version.

use super::link::{LinkError, LinkRequest, LinkResponse, Rpc};
use crate::member::tasks::Tasks;
use crate::member::{Context, Job, Notice, Ticket};
use bytes::Bytes;
use std::fmt;
use std::task::{Poll, ready};
use synod_auth::Auth;
use synod_etcd::copy_entry;
use synod_keyspaces::Group;
use synod_protocols::{Time, wire_format};
use synod_replica::Request;

/// The first group's users and roles, with the hashes of their passwords.
#[derive(Clone)]
pub struct UsersCopy {
    version: u64,
    entry: Bytes,
}

wire_format!(struct UsersCopy { version, entry });

impl fmt::Debug for UsersCopy {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "UsersCopy({})", self.version)
    }
}

impl UsersCopy {
    pub(super) fn of(users: &Auth) -> UsersCopy {
        UsersCopy { version: users.version(), entry: copy_entry(users) }
    }

    pub(super) fn is_newer_than(&self, users: &Auth) -> bool {
        self.version > users.version()
    }

    /// Writes the copy to this group's log. Succeeds only if the state then has these users, or newer ones.
    pub(super) fn store(
        &self,
        cx: &mut Context<'_>,
        ticket: &mut Option<Ticket>,
    ) -> Poll<Result<(), LinkError>> {
        // The first byte of an entry selects its kind.
        if self.entry.first() != copy_entry(&Auth::default()).first() {
            return Poll::Ready(Err(LinkError::Unexpected));
        }
        if self.entry.len() > cx.config.groups.users_bytes_max {
            let why = "users and roles exceed request-size-max: delete some, or raise it";
            return Poll::Ready(Err(LinkError::Refused(why)));
        }

        ready!(cx.request(ticket, || Request::Command(self.entry.clone())))?;
        let is_stored = cx.state().users().version() >= self.version;
        Poll::Ready(if is_stored { Ok(()) } else { Err(LinkError::Unexpected) })
    }
}

/// Returns the users of this member of the first group, if they are newer than the version `known`.
pub(super) fn read_newer(
    cx: &mut Context<'_>,
    ticket: &mut Option<Ticket>,
    known: u64,
) -> Poll<Option<UsersCopy>> {
    if cx.state().users().version() <= known {
        // Without a quorum, the last known users apply.
        let _ = ready!(cx.barrier(ticket));
    }
    let users = cx.state().users();
    Poll::Ready((users.version() > known).then(|| UsersCopy::of(users)))
}

/// Starts an attempt to copy the users. It gives up at `deadline`.
pub(in crate::member) fn copy_users(tasks: &mut Tasks, first: Group, deadline: Time) {
    tasks.spawn(Attempt { first, deadline, stage: Stage::Idle });
}

struct Attempt {
    /// The first group, with the endpoints that were not tried yet.
    first: Group,
    deadline: Time,
    stage: Stage,
}

enum Stage {
    Idle,
    Fetching(Rpc),
    Storing(UsersCopy, Option<Ticket>),
}

impl Job for Attempt {
    fn poll(&mut self, cx: &mut Context<'_>) -> Poll<()> {
        if cx.until(self.deadline).is_pending()
            && let Err(why) = ready!(self.copy(cx))
        {
            cx.notify(Notice::RepeatedWarning(format!(
                "this member cannot copy the first group's users: {why}"
            )));
        }

        cx.kernel.standing.on_refreshed(cx.tasks);
        Poll::Ready(())
    }
}

impl Attempt {
    fn copy(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), LinkError>> {
        loop {
            self.stage = match &mut self.stage {
                Stage::Idle if self.first.endpoints.is_empty() => {
                    return Poll::Ready(Err(LinkError::Refused("none of its members has sent them")));
                }
                Stage::Idle => {
                    let endpoint = self.first.endpoints.remove(0);
                    let request = LinkRequest::Users { known: cx.state().users().version() };
                    Stage::Fetching(Rpc::send(
                        cx,
                        &endpoint,
                        Some(self.first.key),
                        request,
                        cx.config.groups.call_timeout,
                    ))
                }
                Stage::Fetching(rpc) => match ready!(rpc.poll(cx)) {
                    Ok(LinkResponse::Users { copy: Some(copy) }) => Stage::Storing(copy, None),
                    Ok(LinkResponse::Users { copy: None }) => return Poll::Ready(Ok(())),
                    _ => Stage::Idle,
                },
                Stage::Storing(copy, ticket) => return copy.store(cx, ticket),
            };
        }
    }
}
