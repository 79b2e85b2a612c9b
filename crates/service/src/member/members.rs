//! The members of this group.

use super::Context;
use synod_protocols::log::{Member, MemberPart};
use synod_replica::address::MemberInfo;

/// True until a member's promotion to voter is complete. Before that, losing another member may cost the
/// quorum.
pub fn is_learner(part: MemberPart) -> bool {
    matches!(part, MemberPart::Learner { .. } | MemberPart::Entering)
}

/// Returns the membership as this member's log has it. Its latest change may not be committed.
pub(super) fn list(cx: &Context<'_>) -> Vec<MemberInfo> {
    cx.replica.process().members().iter().map(|member| describe(cx, member)).collect()
}

pub(super) fn describe(cx: &Context<'_>, member: &Member) -> MemberInfo {
    MemberInfo::new(member, cx.env.record(member), cx.env.client_address(member.id))
}
