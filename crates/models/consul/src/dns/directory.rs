//! The records of a name, updated one instance at a time.

use super::{Records, Target, address, is_selected, target};
use crate::command::Item;
use crate::instances::ChangedInstance;
use crate::records::Row;
use core::net::IpAddr;
use std::collections::BTreeMap;
use std::collections::btree_map::Entry;
use std::sync::Arc;

/// Estimated memory for an instance in all maps and lists, without its names, in bytes.
const INSTANCE_BYTES: usize = 600;
/// Number of places that have the name of a target.
const NAME_COPIES: usize = 3;

/// The [`Records`] of the results of a query that are not critical, and have a tag.
#[derive(Debug, Default)]
pub struct Directory {
    tag: Option<String>,
    datacenter: String,
    /// By the node in lower case, and the id of the service.
    instances: BTreeMap<(String, String), Instance>,
    targets: Places<Target>,
    ipv4: Places<IpAddr>,
    ipv6: Places<IpAddr>,
    records: Arc<Records>,
    bytes: usize,
}

/// The records of one instance.
#[derive(Debug, PartialEq)]
struct Instance {
    target: Target,
    ipv4: Option<IpAddr>,
    ipv6: Option<IpAddr>,
}

/// The index of a list without duplicates.
#[derive(Debug)]
struct Places<T>(BTreeMap<T, Place>);

#[derive(Debug)]
struct Place {
    position: usize,
    /// Number of instances that have the record.
    users: usize,
}

impl Directory {
    /// Takes the results of a [`Lookup::Catalog`](super::Lookup::Catalog).
    pub fn new(items: &[Item], tag: Option<&str>, datacenter: &str) -> Directory {
        let mut directory =
            Directory { tag: tag.map(str::to_owned), datacenter: datacenter.into(), ..Directory::default() };
        for row in items.iter().filter_map(Item::row) {
            let id = row.service.as_ref().map(|service| service.id.clone()).unwrap_or_default();
            directory.set((row.node.name.to_ascii_lowercase(), id), Some(row));
        }
        directory
    }

    /// Applies the [changes](crate::Consul::changed_instances) of its service. Records that were returned
    /// before stay as they are, so they are copied if they are still in use.
    pub fn update(&mut self, changes: Vec<ChangedInstance>) {
        for ChangedInstance { id, row } in changes {
            self.set((id.node, id.id), row.as_ref());
        }
    }

    /// Returns the current records, in no particular order.
    pub fn records(&self) -> Arc<Records> {
        Arc::clone(&self.records)
    }

    /// Returns the approximate memory, in bytes.
    pub fn bytes(&self) -> usize {
        self.bytes
    }

    fn set(&mut self, key: (String, String), row: Option<&Row>) {
        let new = row.filter(|row| is_selected(row, self.tag.as_deref())).map(|row| Instance {
            target: target(row, &self.datacenter),
            ipv4: address(row, "lan_ipv4", IpAddr::is_ipv4),
            ipv6: address(row, "lan_ipv6", IpAddr::is_ipv6),
        });
        let key_bytes = key.0.len() + key.1.len();
        let entry = self.instances.entry(key);
        let old = if let Entry::Occupied(entry) = &entry { Some(entry.get()) } else { None };
        if old == new.as_ref() {
            return;
        }

        let bytes = |it: &Instance| INSTANCE_BYTES + key_bytes + NAME_COPIES * it.target.name.len();
        let records = Arc::make_mut(&mut self.records);
        if let Some(old) = old {
            self.bytes -= bytes(old);
            self.targets.remove(&mut records.targets, &old.target);
            old.ipv4.iter().for_each(|address| self.ipv4.remove(&mut records.ipv4, address));
            old.ipv6.iter().for_each(|address| self.ipv6.remove(&mut records.ipv6, address));
        }
        if let Some(new) = new {
            self.bytes += bytes(&new);
            self.targets.insert(&mut records.targets, &new.target);
            new.ipv4.iter().for_each(|address| self.ipv4.insert(&mut records.ipv4, address));
            new.ipv6.iter().for_each(|address| self.ipv6.insert(&mut records.ipv6, address));
            entry.insert_entry(new);
        } else if let Entry::Occupied(entry) = entry {
            entry.remove();
        }
    }
}

impl<T> Default for Places<T> {
    fn default() -> Self {
        Places(BTreeMap::new())
    }
}

impl<T: Clone + Ord> Places<T> {
    fn insert(&mut self, list: &mut Vec<T>, record: &T) {
        let place = self.0.entry(record.clone()).or_insert(Place { position: list.len(), users: 0 });
        place.users += 1;
        if place.users == 1 {
            list.push(record.clone());
        }
    }

    fn remove(&mut self, list: &mut Vec<T>, record: &T) {
        let place = self.0.get_mut(record).expect("the record was inserted");
        place.users -= 1;
        if place.users > 0 {
            return;
        }

        let position = place.position;
        self.0.remove(record);
        list.swap_remove(position);
        if let Some(moved) = list.get(position) {
            self.0.get_mut(moved).expect("each record has a place").position = position;
        }
    }
}
