//! Alarms about disk space and quotas. They concern all data models.
//!
//! A member raises and clears its own alarm as its space changes. A *lasting* alarm ends only when
//! a client disarms it, as in etcd.

use bytes::Bytes;
use std::collections::BTreeSet;
use std::convert::Infallible;
use std::ops::RangeInclusive;
use synod_protocols::{DecodeError, NodeId, Wire, wire_format};
use synod_replica::Versions;
use synod_replica::model::{Context, DataModel, ModelError, SharedMap, Table};

/// First byte of every command about alarms.
const TAG: u8 = 0x41;
/// First byte of the map keys.
const PREFIX: u8 = b'A';
/// Key of both lists of members.
const KEY: &[u8] = b"";

/// Maximum number of alarms of each kind. Each member has at most one, but those of removed members may
/// remain for a while. Further alarms are ignored.
const ALARMS_MAX: usize = 1_000;

/// A command in the log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Raises or clears the alarm of a member that is short of space, on its disk or by a quota.
    Alarm {
        /// Id of the member.
        member: NodeId,
        /// True to raise the alarm.
        is_raised: bool,
    },
    /// Raises or disarms an alarm that lasts until a client disarms it.
    LastingAlarm {
        /// Id of the member, or 0.
        member: NodeId,
        /// True to raise the alarm.
        is_raised: bool,
    },
}

wire_format!(enum Command {
    1 => Alarm { member, is_raised },
    2 => LastingAlarm { member, is_raised },
});

impl Command {
    /// Encodes the command for the log.
    pub fn to_log(&self) -> Bytes {
        let mut out = vec![TAG];
        self.encode(&mut out);
        out.into()
    }

    /// Decodes a command from the log; `None` if it belongs to another data model.
    pub fn from_log(command: &Bytes) -> Option<Result<Command, DecodeError>> {
        (command.first() == Some(&TAG)).then(|| Command::from_bytes(command.slice(1..)))
    }
}

/// The members that have an alarm.
#[derive(Debug)]
pub struct Alarms {
    table: Table,
    pub(crate) raised: BTreeSet<NodeId>,
    pub(crate) lasting: BTreeSet<NodeId>,
}

impl Alarms {
    /// Clears all alarms, because their members are not in the new cluster.
    pub(crate) fn clear(&mut self) {
        (self.raised, self.lasting) = Default::default();
        self.table.remove(KEY);
    }

    fn execute(&mut self, command: Command) {
        let (alarms, member, is_raised) = match command {
            Command::Alarm { member, is_raised } => (&mut self.raised, member, is_raised),
            Command::LastingAlarm { member, is_raised } => (&mut self.lasting, member, is_raised),
        };
        let is_changed = match is_raised {
            true => alarms.len() < ALARMS_MAX && alarms.insert(member),
            false => alarms.remove(&member),
        };
        if is_changed {
            let list = |members: &BTreeSet<NodeId>| Vec::from_iter(members.iter().copied());
            self.table.put(KEY, (list(&self.raised), list(&self.lasting)).to_bytes());
        }
    }

    fn load(&mut self) -> Result<(), ModelError> {
        let corrupt = |_| ModelError::Corrupt { table: "alarms", what: "they cannot be read" };
        let stored = self.table.get(KEY)?.map(Wire::from_bytes).transpose().map_err(corrupt)?;
        let (raised, lasting): (Vec<NodeId>, Vec<NodeId>) = stored.unwrap_or_default();
        (self.raised, self.lasting) = (raised.into_iter().collect(), lasting.into_iter().collect());
        Ok(())
    }
}

impl DataModel for Alarms {
    const TAGS: RangeInclusive<u8> = TAG..=TAG;
    const PREFIXES: RangeInclusive<u8> = PREFIX..=PREFIX;

    type Query = Infallible;
    type Answer = Infallible;
    type Response = Result<(), DecodeError>;

    fn open(map: SharedMap) -> Result<Self, ModelError> {
        let table = Table::open(map, PREFIX)?;
        let mut alarms = Alarms { table, raised: BTreeSet::new(), lasting: BTreeSet::new() };
        alarms.load()?;
        Ok(alarms)
    }

    fn reload(&mut self) -> Result<(), ModelError> {
        self.table.reload()?;
        self.load()
    }

    fn required_version(command: &Bytes) -> Option<u8> {
        match Command::from_log(command)?.ok()? {
            Command::Alarm { .. } | Command::LastingAlarm { .. } => Some(Versions::FIRST),
        }
    }

    fn apply(&mut self, _: &Context, command: Bytes) -> Result<Self::Response, ModelError> {
        Ok(Command::from_bytes(command.slice(1..)).map(|command| self.execute(command)))
    }

    fn query(&self, query: Infallible) -> Result<Infallible, ModelError> {
        match query {}
    }

    fn commit(&mut self) -> Result<(), ModelError> {
        self.table.commit()
    }

    fn uncommitted_bytes(&self) -> usize {
        self.table.uncommitted_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use synod_replica::map::{AnyMap, MemoryState};

    /// Returns the state after these commands and a commit.
    fn after(commands: [Command; 4]) -> Alarms {
        let mut alarms = Alarms::open(SharedMap::new(AnyMap::new(MemoryState::default()))).expect("empty");
        for command in commands {
            assert_eq!(alarms.apply(&Context::default(), command.to_log()), Ok(Ok(())));
        }
        alarms.commit().expect("committed");
        alarms
    }

    #[test]
    fn alarms_are_raised_and_cleared_in_the_log_and_survive_a_restart() {
        let alarm = |member, is_raised| Command::Alarm { member: NodeId(member), is_raised };
        let mut alarms = after([alarm(1, true), alarm(2, true), alarm(2, true), alarm(1, false)]);
        assert_eq!(alarms.raised, [NodeId(2)].into());
        alarms.execute(alarm(2, false));
        assert!(alarms.raised.is_empty());
        let again = Alarms::open(alarms.table.map().clone()).expect("the same");
        assert_eq!(again.raised, [NodeId(2)].into(), "the last change was lost in the crash");
    }

    #[test]
    fn lasting_alarms_are_separate_from_those_that_members_clear() {
        let lasting = |member, is_raised| Command::LastingAlarm { member: NodeId(member), is_raised };
        let cleared = Command::Alarm { member: NodeId(1), is_raised: false };
        let alarms = after([lasting(0, true), lasting(1, true), cleared, lasting(0, false)]);
        let again = Alarms::open(alarms.table.map().clone()).expect("the same");
        assert_eq!((again.lasting, again.raised), ([NodeId(1)].into(), [].into()));
    }
}
