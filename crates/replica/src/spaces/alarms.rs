//! Alarms about disk space.
//!
//! A member raises and clears its own alarm as its free space changes. A *lasting* alarm ends only when
//! a client disarms it, as in etcd.

use super::SpacesMachine;
use crate::kv::KvError;
use std::collections::BTreeSet;
use synod_etcd::Error;
use synod_protocols::{NodeId, Wire};

/// Key of the list of members with an alarm.
const ALARMS_KEY: &[u8] = b"a";
/// Key of the list of members with a lasting alarm.
const LASTING_ALARMS_KEY: &[u8] = b"m";

/// Maximum number of alarms. Each member has at most one, but those of removed members may remain for a
/// while. Further alarms are ignored.
const ALARMS_MAX: usize = 1_000;

impl SpacesMachine {
    /// Members with too little free disk space, as they have reported in the log.
    pub fn alarms(&self) -> &BTreeSet<NodeId> {
        &self.alarms
    }

    /// Members with an alarm that lasts until a client disarms it. Clients may also raise one for the id 0.
    pub fn lasting_alarms(&self) -> &BTreeSet<NodeId> {
        &self.lasting_alarms
    }

    pub(super) fn load_alarms(&mut self) -> Result<(), KvError> {
        self.alarms = self.stored_alarms(ALARMS_KEY)?;
        self.lasting_alarms = self.stored_alarms(LASTING_ALARMS_KEY)?;
        Ok(())
    }

    fn stored_alarms(&self, key: &[u8]) -> Result<BTreeSet<NodeId>, KvError> {
        let stored = self.kv.store().node_get(key).map_err(Error::Map)?;
        let members: Vec<NodeId> = match stored {
            Some(bytes) => Vec::from_bytes(bytes)
                .map_err(|_| Error::Corrupt { table: "alarms", what: "they cannot be read" })?,
            None => Vec::new(),
        };
        Ok(members.into_iter().collect())
    }

    /// Clears all alarms, because their members are not in the new cluster.
    pub(super) fn clear_alarms(&mut self) {
        for member in &self.alarms | &self.lasting_alarms {
            self.set_alarm(member, false, false);
            self.set_alarm(member, false, true);
        }
    }

    /// Raises or clears the alarm of a member, or its lasting one.
    pub(super) fn set_alarm(&mut self, member: NodeId, is_raised: bool, is_lasting: bool) {
        let (alarms, key) = match is_lasting {
            true => (&mut self.lasting_alarms, LASTING_ALARMS_KEY),
            false => (&mut self.alarms, ALARMS_KEY),
        };
        let is_changed = match is_raised {
            true => alarms.len() < ALARMS_MAX && alarms.insert(member),
            false => alarms.remove(&member),
        };
        if is_changed {
            let members: Vec<NodeId> = alarms.iter().copied().collect();
            self.kv.store_mut().node_put(key, members.to_bytes());
        }
    }
}
