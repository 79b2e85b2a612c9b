//! Refuses the removal of a member if causal or eventual keyspaces would lose data.
//!
//! The member that received the call decides, from the digests that all replicas send each other. It has
//! applied the log up to the call by then, so it knows all keyspaces and members.

use super::Member;
use super::calls::ResponseKind;
use super::etcd::{decode, refuse};
use super::session::Session;
use crate::base::{clock, spawn_local};
use crate::member::Event;
use crate::member::weak::{self, Unkept};
use crate::transport::grpc::Responder;
use bytes::Bytes;
use std::rc::Rc;
use synod_node::{Change, Loss, Request};
use synod_protocols::{NodeId, Time};
use synod_store::proto::etcdserverpb::MemberRemoveRequest;
use synod_store::{Code, Refusal};

/// True if the member to remove may hold data of weak keyspaces, and the request is not forced.
pub(super) fn needs_check(member: &Member, leaving: NodeId, request: Bytes) -> bool {
    let is_forced = decode::<MemberRemoveRequest>(request).is_ok_and(|request| request.force);
    let core = member.core.borrow();
    let members = member.member_infos(&core, &core.node.process().members());
    // The log refuses to remove the only member in any case.
    let has_started = members.len() > 1 && members.iter().any(|found| found.id == leaving && found.started);
    !is_forced && has_started && !core.weak.is_empty()
}

/// Removes a member if others keep its data, in a task of its own.
pub(super) fn serve(
    member: &Rc<Member>,
    leaving: NodeId,
    responder: Responder,
    deadline: Option<Time>,
    session: Option<Session>,
) {
    let member = Rc::clone(member);
    spawn_local(async move {
        match weak::keepers(&member, leaving).await {
            Ok(keepers) => {
                let kind = ResponseKind::MemberRemove;
                let ticket = member.calls.borrow_mut().wait(clock::now(), kind, responder, deadline, session);
                let request = Request::Change(Change::RemoveIfKept { member: leaving, keepers });
                member.tell(Event::Client { ticket, request });
            }
            Err(why) => {
                let name = member.core.borrow().members.name(leaving);
                refuse(&member, responder, &refusal(&name, why));
            }
        }
    });
}

fn refusal(name: &str, why: Unkept) -> Refusal {
    let text = match why {
        Unkept::NotStarted { keyspace } => {
            let text = format!("the keyspace `{keyspace}` does not run on this member: use another member");
            return Refusal::new(Code::Unavailable, text);
        }
        Unkept::Loss { keyspace, loss: Loss::LastReplica } => format!(
            "{name} may have the last complete replica of the keyspace `{keyspace}`: no other member reports \
             one. Keep the data of {name}, and try again when `synod status` shows another member as ready"
        ),
        Unkept::Loss { keyspace, loss: Loss::Updates(count) } => format!(
            "{name} has {count} updates of the keyspace `{keyspace}` that no other reachable member has. Let \
             it run until it has sent them, and try again"
        ),
    };
    let force = "To lose these data, add --force to `synod member remove` or `synod member replace`";
    Refusal::new(Code::FailedPrecondition, format!("{text}. {force}"))
}
