//! Commands that no release has, on real replicas with the server's data models.

use super::cluster::Cluster;
use crate::{Models, alarms};
use bytes::Bytes;
use synod_protocols::NodeId;
use synod_replica::{ClientError, Outcome, Request};

/// The guard of a sequencer.
const GUARD: &[u8] = b"\x81a:shared:1:2\0";

#[test]
fn undecodable_commands_of_every_data_model_are_refused_and_stop_no_member() {
    let mut cluster = Cluster::<Models>::new("raft");
    let leader = cluster.leader();
    let valid = alarms::Command::Alarm { member: NodeId(1), is_raised: false }.to_log();

    let mut commands = vec![Vec::new(), [GUARD, GUARD, &valid[..]].concat(), [&valid[..], &[0]].concat()];
    commands.extend((0..=u8::MAX).map(|tag| vec![tag, 0xff, 0xff]));
    for (at, command) in commands.iter().enumerate() {
        for command in [command.clone(), [GUARD, &command[..]].concat()].map(Bytes::from) {
            let outcome = cluster.request(at % 3, Request::Command(command.clone()));
            assert!(
                matches!(outcome, Outcome::Failed(ClientError::UnknownCommand)),
                "{command:?}: {outcome:?}"
            );
        }
    }

    for command in [Bytes::from([GUARD, &valid[..]].concat()), valid] {
        let outcome = cluster.request((leader + 1) % 3, Request::Command(command));
        assert!(matches!(outcome, Outcome::Applied { .. }), "{outcome:?}");
    }
}
