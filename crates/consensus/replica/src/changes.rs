//! Encoding of membership changes and leadership transfers, for forwarding to the leader.

use synod_protocols::log::{Member, MembershipChange};
use synod_protocols::{NodeId, wire_format};

/// A membership change, a leadership transfer, or the end of an upgrade.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Membership change. An `Add` with id 0 asks the leader to choose the id.
    Members(MembershipChange),
    /// Leadership transfer to this member, or to the best candidate if none is given.
    TransferLeadership(Option<NodeId>),
    /// Removal of a member whose data other members must keep. The leader refuses it with
    /// [`Changed`](synod_protocols::log::ChangeRefusal::Changed) if one of those has left, so two removals
    /// cannot rely on each other.
    RemoveIfKept {
        /// The member to remove.
        member: NodeId,
        /// Members that must still be present.
        keepers: Vec<NodeId>,
    },
    /// Raises the cluster's [version](crate::versions), which cannot be undone. The leader refuses it with
    /// [`NotCaughtUp`](synod_protocols::log::ChangeRefusal::NotCaughtUp) if a connected member is too old.
    /// Check the others first, with [`Replica::member_without`](crate::Replica::member_without).
    RaiseVersion(u8),
}

wire_format!(enum Change {
    0 => Members(change),
    1 => TransferLeadership(to),
    2 => RemoveIfKept { member, keepers },
    3 => RaiseVersion(version),
});

/// Result of a change: the id of the added member (0 if none was added), and the members.
pub(crate) type Changed = (NodeId, Vec<Member>);

#[cfg(test)]
mod tests {
    use super::*;
    use crate::types::ClientError;
    use bytes::Bytes;
    use synod_protocols::log::MemberPart;
    use synod_protocols::{Reader, Wire};

    #[test]
    fn every_change_and_its_outcome_survive_a_round_trip_and_no_cut() {
        let id = NodeId(300);
        let add = MembershipChange::Add { id, context: Bytes::from_static(b"addr"), promote: true };
        let changes = [
            Change::Members(add),
            Change::Members(MembershipChange::Promote(id)),
            Change::Members(MembershipChange::Remove(id)),
            Change::Members(MembershipChange::Replace(vec![NodeId(1), id])),
            Change::Members(MembershipChange::Update {
                id,
                before: Bytes::from_static(b"old"),
                context: Bytes::from_static(b"new"),
            }),
            Change::TransferLeadership(None),
            Change::TransferLeadership(Some(id)),
            Change::RaiseVersion(200),
            Change::RemoveIfKept { member: id, keepers: vec![NodeId(1), NodeId(2)] },
        ];
        changes.into_iter().for_each(check);

        let parts = [
            MemberPart::Voter,
            MemberPart::Leaving,
            MemberPart::Entering,
            MemberPart::Learner { promote: false },
            MemberPart::Learner { promote: true },
        ];
        let members =
            (1..).zip(parts).map(|(id, part)| Member { id: NodeId(id), part, context: Bytes::new() });
        check::<Result<Changed, ClientError>>(Ok((id, members.collect())));

        let error = |kind, refusal| ClientError::decode(&mut Reader::new(vec![kind, refusal, 7].into()));
        let errors = (0..8).map(|kind| error(kind, 0)).chain((0..10).map(|refusal| error(8, refusal)));
        errors.for_each(|error| check(error.expect("every kind is known")));
        assert!(error(9, 0).is_err() && error(8, 10).is_err());
    }

    fn check<T: Wire + PartialEq + std::fmt::Debug>(value: T) {
        let bytes = value.to_bytes();
        for len in 0..bytes.len() {
            assert!(T::from_bytes(bytes.slice(..len)).is_err(), "{value:?}");
        }
        assert_eq!(T::from_bytes(bytes), Ok(value));
    }
}
