//! The loss of a group's majority, and its recovery from one member.

use super::Cluster;
use super::clocks::true_time;
use super::node::{Fate, Membership};
use super::releases::first_version;
use crate::engine::queue::Due;
use synod_keyspaces::Secret;
use synod_protocols::Rng;
use synod_replica::Versions;
use synod_replica::identity::Digits;
use synod_replica::{Salvaged, StateMachine};
use synod_service::Machine;
use synod_service::backup::{BootstrapError, Omitted, RevisionBump, Skip, recover};

impl Cluster<'_> {
    /// Cuts a member off from its peers for good. Clients and other groups still reach it.
    pub(crate) fn strand(&mut self, survivor: u8) {
        self.nodes[usize::from(survivor)].fate = Fate::Survivor;
    }

    /// Stops a machine so that no script restarts it, or starts it again.
    pub(crate) fn set_power(&mut self, member: u8, is_on: bool) {
        self.nodes[usize::from(member)].is_unplugged = !is_on;
        self.run.queue.push(self.run.now, Due::Power { member, is_on });
    }

    /// Does what `synod recover` does to the files of a stopped survivor, which is its whole group
    /// afterwards.
    pub(crate) fn recover_group(&mut self, survivor: u8, rng: &mut Rng) -> Result<(), BootstrapError> {
        let node = &mut self.nodes[usize::from(survivor)];
        assert!(!node.is_up() && node.fate == Fate::Survivor, "the survivor is stranded and stopped");
        let old = node.identity.as_ref().expect("it has run");
        let map = node.map.copy();
        let machine = Machine::open(map.open().expect("the copy has space"))?
            .with_first_version(first_version(self.run.script));
        let keys = (Digits([0xfe; 32]), Secret([rng.next(), rng.next()]));
        let skip = Skip { clock: true_time(self.run.now), bump: Some(RevisionBump::default()) };
        let (identity, mut salvaged) = recover(
            self.protocol,
            (machine, &mut node.host.disk.copy()),
            old,
            keys,
            skip,
            &Omitted::default(),
            Versions::SUPPORTED,
        )?;
        salvaged.machine.persisted(Salvaged::TICKET);

        node.wipe();
        node.identity = Some(identity);
        node.map = map;
        let group = node.group;
        for old in self.nodes.iter_mut().filter(|it| it.group == group && it.fate == Fate::Member) {
            old.fate = Fate::Replaced;
            old.membership = Membership::Removed;
        }
        self.logs.fork(self.protocol, survivor);
        self.run.mark("fault", || format!("group {} is recovered from n{}", group + 1, survivor + 1));
        Ok(())
    }
}
