//! The first pass: compares the items of a source with the cluster, one step at a time.

use super::plan::{Counts, Plan, Summary};
use super::target::{Place, Target};
use super::{Undo, keyspace};
use crate::common::api::print_json;
use crate::common::failure::{Done, Failure};
use crate::common::progress::{Progress, suspend};
use crate::out;
use serde_json::json;
use std::hash::{BuildHasher, RandomState};
use std::mem;
use std::ops::ControlFlow;
use synod_api::Text;
use synod_protocols::Wire;
use synod_server::undo::{Found, ITEMS_MAX, Item};

/// Size of the items in one step in bytes, unless a single item is larger.
const STEP_BYTES_MAX: usize = 128 << 10;
/// Number of keys that are listed for each action, except in a dry run.
const EXAMPLES_MAX: u64 = 5;

pub struct Planner<'a> {
    options: &'a Undo,
    target: &'a Target,
    plan: Plan,
    /// Age of the source, in milliseconds.
    age_ms: u64,
    /// Version of the source, if that is the history of a keyspace.
    pub source_version: Option<u64>,
    /// Items that are not compared yet, and their size.
    items: Vec<Item>,
    bytes: usize,
    compared: u64,
    failure: Option<Failure>,
    progress: Progress,
}

impl<'a> Planner<'a> {
    /// Begins a plan for a source with this description and time.
    pub fn new(
        options: &'a Undo,
        target: &'a Target,
        source: String,
        source_ms: u64,
    ) -> Result<Self, Failure> {
        let compared_ms = target.history(None)?.now_ms;
        let compared_version = match &target.place {
            Place::Keyspace(name) => keyspace::version(target, name)?,
            _ => None,
        };
        let run = RandomState::new().hash_one(());
        Ok(Planner {
            options,
            target,
            plan: Plan::new(Summary {
                source,
                run,
                compared_ms,
                compared_version,
                counts: Counts::default(),
            })?,
            age_ms: compared_ms.saturating_sub(source_ms),
            source_version: None,
            items: Vec::new(),
            bytes: 0,
            compared: 0,
            failure: None,
            progress: Progress::spinner(),
        })
    }

    /// Takes the next item. Breaks after a failure, which [`Planner::finish`] returns.
    pub fn visit(&mut self, mut item: Item) -> ControlFlow<()> {
        if let Item::Keyspace { ttl_ms: Some(ttl_ms), .. } = &mut item {
            *ttl_ms = ttl_ms.saturating_sub(self.age_ms);
        }
        let bytes = item.to_bytes().len();
        if self.items.len() == ITEMS_MAX || self.bytes + bytes > STEP_BYTES_MAX {
            self.failure = self.compare().err();
        }
        self.items.push(item);
        self.bytes += bytes;
        if self.failure.is_some() { ControlFlow::Break(()) } else { ControlFlow::Continue(()) }
    }

    /// Completes the plan. `other_kinds` is the number of keys that the source has left out.
    pub fn finish(mut self, name: String, other_kinds: u64) -> Result<Plan, Failure> {
        self.failure.take().map_or_else(|| self.compare(), Err)?;
        if self.compared + other_kinds == 0 {
            return Err(Failure::No(format!(
                "There is no {:?} in {}. Check the prefix and its API or keyspace, or use an earlier source.",
                self.options.prefix, self.plan.summary.source
            )));
        }
        self.plan.summary.counts.other_kinds = other_kinds;
        self.plan.finish(name)
    }

    fn compare(&mut self) -> Done {
        let items = mem::take(&mut self.items);
        self.bytes = 0;
        self.compared += items.len() as u64;
        // This comes first, or a key that a client creates between both requests would seem deleted again.
        let created = match (&self.target.place, self.source_version) {
            (Place::Keyspace(name), Some(version)) => {
                keyspace::created_since(self.target, name, version, &items)?
            }
            _ => Vec::new(),
        };
        let mut found = self.target.compare(&items)?;
        for (found, was_created) in found.iter_mut().zip(created) {
            if was_created && *found == Found::Missing {
                *found = Found::DeletedAgain;
            }
        }

        let mut changes = Vec::from_iter(items.into_iter().zip(found));
        changes.retain(|(item, found)| self.count(item, found));
        self.progress.set_message(format!("{} keys compared", self.compared));
        self.plan.add_step(&changes)
    }

    /// Counts and lists an item. Returns true if it is to be written.
    fn count(&mut self, item: &Item, found: &Found) -> bool {
        let is_ancestor = item.key().len() < self.target.prefix.len();
        let counts = &mut self.plan.summary.counts;
        let (count, action, is_written) = match found {
            Found::Missing => (&mut counts.create, "create", true),
            _ if is_ancestor => return false,
            Found::Different { .. } if self.options.overwrite => (&mut counts.overwrite, "overwrite", true),
            Found::Different { .. } => (&mut counts.keep, "keep", false),
            Found::DeletedAgain if self.options.overwrite => (&mut counts.create, "create", true),
            Found::DeletedAgain => (&mut counts.deleted_again, "leave out", false),
            Found::Ended => (&mut counts.ended, "leave out", false),
            Found::Queued => (&mut counts.queued, "leave out", false),
            Found::Same => {
                counts.unchanged += 1;
                return false;
            }
        };
        *count += 1;

        match (self.options.cluster.json, self.options.dry_run) {
            (true, true) => print_json(&json!({"action": action, "key": Text::from(item.key().to_vec())})),
            (false, is_dry) if is_dry || *count <= EXAMPLES_MAX => {
                suspend(|| println!("{action:9} {}", out::escape(item.key(), &[])));
            }
            _ => {}
        }
        is_written
    }
}
