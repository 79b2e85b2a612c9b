//! Refuses the removal of a member if causal or eventual keyspaces would lose data.
//!
//! The member that received the call decides, from the digests that all replicas send each other. It has
//! applied the log up to the call by then, so it knows all keyspaces and members.

use super::Member;
use super::api::refuse;
use super::calls::ResponseKind;
use super::unary::Recipient;
use std::rc::Rc;
use synod_etcd::proto::etcdserverpb::MemberRemoveRequest;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::weak::Loss;
use synod_protocols::NodeId;
use synod_replica::{Change, Request};
use synod_runtime::runtime::weak::{self, DataAtRisk};
use synod_runtime::task::spawn_local;

/// True if the member to remove may hold data of weak keyspaces, and the request is not forced.
pub(super) fn needs_check(member: &Member, request: &MemberRemoveRequest) -> bool {
    let leaving = NodeId(request.id);
    let is_forced = request.force;
    let members = member.member_infos();
    // The log refuses to remove the only member in any case.
    let has_started = members.len() > 1 && members.iter().any(|found| found.id == leaving && found.started);
    !is_forced && has_started && !member.weak().is_empty()
}

/// Removes a member if others keep its data, in a task of its own.
pub(super) fn serve(member: &Rc<Member>, leaving: NodeId, recipient: Recipient) {
    let member = Rc::clone(member);
    spawn_local(async move {
        match weak::keepers(&member, leaving).await {
            Ok(keepers) => {
                let kind = ResponseKind::MemberRemove;
                let ticket =
                    member.submit(Request::Change(Change::RemoveIfKept { member: leaving, keepers }));
                member.service_mut().wait_for_members(ticket, kind, recipient);
            }
            Err(why) => {
                let name = member.name_of(leaving);
                refuse(&member, recipient.responder, &refusal(&name, why));
            }
        }
    });
}

fn refusal(name: &str, why: DataAtRisk) -> Refusal {
    let text = match why {
        DataAtRisk::NotStarted { keyspace } => {
            let text = format!("the keyspace `{keyspace}` does not run on this member: use another member");
            return Refusal::new(Code::Unavailable, text);
        }
        DataAtRisk::Loss { keyspace, loss: Loss::LastReplica } => format!(
            "{name} may have the last complete replica of the keyspace `{keyspace}`: no other member reports \
             one. Keep the data of {name}, and try again when `synod status` shows another member as ready"
        ),
        DataAtRisk::Loss { keyspace, loss: Loss::Updates(count) } => format!(
            "{name} has {count} updates of the keyspace `{keyspace}` that no other reachable member has. Let \
             it run until it has sent them, and try again"
        ),
    };
    let force = "To lose these data, add --force to `synod member remove` or `synod member replace`";
    Refusal::new(Code::FailedPrecondition, format!("{text}. {force}"))
}
