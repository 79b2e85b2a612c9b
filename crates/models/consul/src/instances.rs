//! The latest changes of instances, from which DNS updates the records of a large service.
//!
//! They are kept only in memory. A reader that is too far behind reads the whole service again.

use crate::draft::{Draft, InstanceId, Step};
use crate::records::{Index, Row};
use std::collections::{BTreeSet, VecDeque};

/// Maximum number of remembered changes. A further one replaces the oldest.
const CHANGES_MAX: usize = 4_096;

/// An instance whose service, node or checks have changed.
#[derive(Debug)]
pub struct ChangedInstance {
    pub(crate) id: InstanceId,
    /// `None` if it no longer exists.
    pub(crate) row: Option<Row>,
}

#[derive(Debug)]
pub(crate) struct InstanceLog {
    changes: VecDeque<(Index, InstanceId)>,
    /// All changes after this index are present.
    floor: Index,
}

impl InstanceLog {
    pub(crate) fn after(floor: Index) -> InstanceLog {
        InstanceLog { changes: VecDeque::new(), floor }
    }

    pub(crate) fn record(&mut self, index: Index, instance: InstanceId) {
        if self.changes.len() == CHANGES_MAX
            && let Some((oldest, _)) = self.changes.pop_front()
        {
            self.floor = oldest;
        }
        self.changes.push_back((index, instance));
    }

    /// Returns the instances of a service that have changed after an index, or `None` if that is unknown.
    pub(crate) fn since(&self, service: &str, since: Index) -> Option<BTreeSet<&InstanceId>> {
        let recent = self.changes.iter().rev().take_while(|(index, _)| *index > since);
        let own = recent.map(|(_, id)| id).filter(|id| id.service.eq_ignore_ascii_case(service));
        (since >= self.floor).then(|| own.collect())
    }
}

impl Draft<'_> {
    pub(crate) fn changed_instance(&self, id: &InstanceId) -> Step<ChangedInstance> {
        self.charge(1, 0)?;
        let row = match self.service(&id.node, &id.id)? {
            Some(service) if service.name.eq_ignore_ascii_case(&id.service) => Some(Row {
                node: self.registered(&id.node)?,
                service: Some(service),
                checks: self.instance_checks(&id.node, &id.id)?,
            }),
            _ => None,
        };
        Ok(ChangedInstance { id: id.clone(), row })
    }
}
