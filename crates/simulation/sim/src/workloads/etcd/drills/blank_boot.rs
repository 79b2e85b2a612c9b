//! A member that boots first and without its volume, with a configuration that names only itself.
//!
//! It bootstraps a second cluster, and must stop as soon as a former peer calls it. Other callers must not
//! stop it, and former peers must not stop a cluster that exists on purpose.

use super::spare::Spare;
use super::{Broken, SPARE_KEY};
use crate::cluster::node::{Node, record};
use crate::cluster::{Cluster, situations};
use synod_protocols::NodeId;
use synod_protocols::Rng;
use synod_replica::bootstrap::{Applicant, Decision, decide, record_of};
use synod_replica::identity::{Admission, Identity, LogState, MemberRecord};
use synod_replica::{Caller, ClusterId};

/// Boots a machine with the name and the address of a member, and lets the other members call it.
pub(super) fn run(cluster: &mut Cluster<'_>, index: u8, rng: &mut Rng) -> Result<(), Broken> {
    let script = cluster.run.script;
    let own = record(cluster.node(index).id, Admission::Key(SPARE_KEY));
    let applicant = Applicant {
        founders: vec![own.name.clone()],
        record: own,
        ..cluster.node(index).applicant(script, index)
    };
    let Decision::Found(charter) = decide(&applicant, &[], ClusterId(rng.next())) else {
        return Err("a member that is alone does not bootstrap a cluster".into());
    };
    let identity = Identity { charter, member: NodeId(1), members: Vec::new(), log: LogState::New };
    let mut machine = Node::new(cluster.protocol, script, 0);
    machine.identity = Some(identity.clone());
    let mut spare = Spare::start(machine, script)?;
    spare.put()?;

    let is_stopped_by = |caller: Caller<'_>| spare.replica().is_disputed_by(&identity, caller);
    for call in calls(cluster, &applicant.record.name) {
        let caller = call.caller();
        if !is_stopped_by(caller) {
            return Err(format!(
                "{} serves a second cluster after a call of {}",
                call.expected.name, call.name
            )
            .into());
        }
        let announced = MemberRecord { admission: Admission::Address, ..call.expected.clone() };
        let other = MemberRecord { name: "other".to_owned(), ..call.expected.clone() };
        let strangers = [
            Caller { cluster_name: "other", ..caller },
            Caller { expected: &announced, ..caller },
            Caller { expected: &other, ..caller },
        ];
        if let Some(stranger) = strangers.into_iter().find(|it| is_stopped_by(*it)) {
            return Err(format!("a stranger stops a new cluster: {stranger:?}").into());
        }
        cluster.run.reach(situations::SECOND_CLUSTER_STOPPED);
    }
    Ok(())
}

/// Checks that the old members cannot stop a restored or recovered cluster.
pub(super) fn check_successor(
    cluster: &Cluster<'_>,
    spare: &Spare,
    identity: &Identity,
) -> Result<(), Broken> {
    let name = &identity.record().ok_or("a new cluster has no member")?.name;
    for call in calls(cluster, name) {
        let caller = Caller { cluster_name: &identity.charter.name, ..call.caller() };
        if spare.replica().is_disputed_by(identity, caller) {
            return Err(format!("the old {} stops a new cluster", call.name).into());
        }
    }
    Ok(())
}

/// The statements in a member's hello.
struct Call {
    cluster: ClusterId,
    cluster_name: String,
    name: String,
    expected: MemberRecord,
}

impl Call {
    fn caller(&self) -> Caller<'_> {
        let Call { cluster, cluster_name, name, expected } = self;
        Caller { cluster: *cluster, cluster_name, name, expected }
    }
}

/// Returns the calls of all running members that know the key of another member with this name.
fn calls(cluster: &Cluster<'_>, name: &str) -> Vec<Call> {
    let call = |peer: u8| {
        let node = cluster.node(peer);
        let charter = &node.identity.as_ref()?.charter;
        let members = node.replica()?.process().members();
        let mut records =
            members.iter().filter(|it| it.id != node.id).filter_map(|it| record_of(charter, it));
        let expected = records.find(|it| it.name == name && matches!(it.admission, Admission::Key(_)))?;
        Some(Call {
            cluster: charter.cluster,
            cluster_name: charter.name.clone(),
            name: node.id.to_string(),
            expected,
        })
    };
    cluster.machines_of(0).filter_map(call).collect()
}
