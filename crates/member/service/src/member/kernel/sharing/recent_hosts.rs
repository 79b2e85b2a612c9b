//! A bounded memory of hosts, so that those with a good or a bad record can get a share of their own.

use super::Host;
use std::collections::{BTreeMap, VecDeque};

/// Maximum number of hosts in one set. The oldest one is forgotten then.
const HOSTS_MAX: usize = 4_096;

/// The most recently added hosts, each with a `T`.
#[derive(Default)]
pub(crate) struct RecentHosts<T = ()> {
    members: BTreeMap<Host, T>,
    order: VecDeque<Host>,
}

impl<T> RecentHosts<T> {
    pub(crate) fn get(&self, host: Host) -> Option<&T> {
        self.members.get(&host)
    }

    pub(crate) fn insert(&mut self, host: Host, value: T) {
        if self.members.insert(host, value).is_none() {
            self.order.push_back(host);
        }
        if let Some(oldest) = self.order.pop_front_if(|_| self.members.len() > HOSTS_MAX) {
            self.members.remove(&oldest);
        }
    }

    pub(crate) fn remove(&mut self, host: Host) {
        if self.members.remove(&host).is_some() {
            self.order.retain(|other| *other != host);
        }
    }
}
