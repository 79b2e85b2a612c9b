//! Types of objects that a history can record, and the models that apply to each.

use serde_json::Value;

use super::Consistency;
use crate::delivery::queue::is_draining;
use crate::history::{History, Outcome};

/// Type of object that a history records.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
#[allow(missing_docs)]
pub enum Object {
    Register,
    Kv,
    Etcd,
    Set,
    Counter,
    Queue,
    Stack,
    Mutex,
    Lock,
    Election,
    ListAppend,
    RwRegister,
    Bank,
    Watch,
    UniqueIds,
    Echo,
    Log,
    /// The object of a user's model; see [`super::Criteria::program`].
    Custom,
}

const OBJECTS: [(Object, &str); 18] = [
    (Object::Register, "register"),
    (Object::Kv, "kv"),
    (Object::Etcd, "etcd"),
    (Object::Set, "set"),
    (Object::Counter, "counter"),
    (Object::Queue, "queue"),
    (Object::Stack, "stack"),
    (Object::Mutex, "mutex"),
    (Object::Lock, "lock"),
    (Object::Election, "election"),
    (Object::ListAppend, "list-append"),
    (Object::RwRegister, "rw-register"),
    (Object::Bank, "bank"),
    (Object::Watch, "watch"),
    (Object::UniqueIds, "unique-ids"),
    (Object::Echo, "echo"),
    (Object::Log, "log"),
    (Object::Custom, "custom"),
];

impl Object {
    /// Returns the object with this name.
    pub fn named(name: &str) -> Option<Object> {
        OBJECTS.iter().find(|(_, other)| *other == name).map(|(object, _)| *object)
    }

    /// Returns the name, such as `rw-register`.
    pub fn name(self) -> &'static str {
        OBJECTS.iter().find(|(object, _)| *object == self).map_or("", |(_, name)| name)
    }

    /// Returns the object for use in a sentence, such as `a queue`.
    pub(crate) fn noun(self) -> String {
        match self {
            Object::UniqueIds => "a generator of unique ids".to_owned(),
            Object::Echo => "an echo service".to_owned(),
            Object::Custom => "a custom object".to_owned(),
            other => format!("a {}", other.name()),
        }
    }

    /// Returns the names of all objects.
    pub fn names() -> impl Iterator<Item = &'static str> {
        OBJECTS.iter().map(|(_, name)| *name)
    }

    /// Returns the object named in the history's header; otherwise infers it from the operations.
    ///
    /// ```
    /// use synod_check::{history::*, judge::Object};
    /// let mut recorder = Recorder::new(Header::new(""));
    /// drop(recorder.invoke(Nanos(0), "a", Call::new("dequeue")));
    /// assert_eq!(Object::of(&recorder.finish()), Object::Queue);
    /// ```
    pub fn of(history: &History) -> Object {
        if let Some(named) = Object::named(&history.header.object) {
            return named;
        }
        let has =
            |names: &[&str]| history.operations.iter().any(|operation| names.contains(&&*operation.call.op));
        let answers = |operation: &&str, is: fn(&Value) -> bool| {
            history.operations.iter().filter(|found| &*found.call.op == *operation).any(
                |found| matches!(&found.outcome, Outcome::Ok(reply) if reply.value.as_ref().is_some_and(is)),
            )
        };
        let branches = |operation: &crate::history::Operation| {
            ["compare", "then", "else"].iter().any(|field| operation.call.more.contains_key(*field))
        };
        if has(&["txn"]) && !history.operations.iter().any(branches) {
            let uses = |function: &str| {
                let ops =
                    history.operations.iter().filter_map(|found| found.call.more.get("ops")?.as_array());
                ops.flatten().any(|op| op[0] == function)
            };
            let reads_list = |ops: &Value| ops.as_array().into_iter().flatten().any(|op| op[2].is_array());
            return match uses("append") || !uses("w") && answers(&"txn", reads_list) {
                true => Object::ListAppend,
                false => Object::RwRegister,
            };
        }
        let kinds: [(&[&str], Object); 8] = [
            (&["generate"], Object::UniqueIds),
            (&["echo"], Object::Echo),
            (&["transfer"], Object::Bank),
            (&["enqueue", "dequeue", "drain"], Object::Queue),
            (&["send", "poll"], Object::Log),
            (&["push", "pop"], Object::Stack),
            (&["campaign", "resign", "leader"], Object::Election),
            (&["contains", "remove"], Object::Set),
        ];
        if let Some((_, object)) = kinds.iter().find(|(names, _)| has(names)) {
            return *object;
        }
        if has(&["acquire", "release"]) {
            return if has(&["use"]) || answers(&"acquire", Value::is_number) {
                Object::Lock
            } else {
                Object::Mutex
            };
        }
        if has(&["add", "increment", "decrement", "inc", "dec"]) {
            let is_empty = answers(&"read", Value::is_null) && !answers(&"read", Value::is_number);
            let sets = answers(&"read", Value::is_array) || is_empty && has(&["add"]);
            return if sets || !(has(&["read"]) || answers(&"add", Value::is_number)) {
                Object::Set
            } else {
                Object::Counter
            };
        }
        let revisions = |operation: &crate::history::Operation| matches!(&operation.outcome, Outcome::Ok(reply) if reply.more.contains_key("revision"));
        if has(&["range", "txn"]) || history.operations.iter().any(revisions) {
            return Object::Etcd;
        }
        let keyed = history.operations.iter().any(|operation| operation.call.key.is_some());
        if keyed { Object::Kv } else { Object::Register }
    }

    /// Describes a name that is not that of an object.
    pub(crate) fn unknown(name: &str) -> String {
        let names = Object::names().collect::<Vec<_>>().join(", ");
        format!("line 1: the object {name:?} in the header is unknown; expected one of {names}")
    }

    /// Models to check by default, strongest first.
    pub(super) fn hierarchy(self, history: &History) -> &'static [Consistency] {
        use Consistency::*;
        match self {
            Object::Register | Object::Kv => &[
                Linearizable,
                Sequential,
                CausalConvergence,
                CausalMemory,
                Causal,
                ReadYourWrites,
                MonotonicReads,
                MonotonicWrites,
                WritesFollowReads,
                Eventual,
            ],
            Object::ListAppend => &[
                StrictSerializable,
                StrongSessionSerializable,
                Serializable,
                StrongSnapshotIsolation,
                StrongSessionSnapshotIsolation,
                SnapshotIsolation,
                ReadAtomic,
                MonotonicAtomicView,
                ReadCommitted,
                ReadUncommitted,
            ],
            Object::RwRegister => &[
                StrictSerializable,
                StrongSessionSerializable,
                Serializable,
                StrongSnapshotIsolation,
                StrongSessionSnapshotIsolation,
                SnapshotIsolation,
                CausalConvergence,
                Causal,
                ReadAtomic,
                MonotonicAtomicView,
                ReadCommitted,
                ReadUncommitted,
            ],
            Object::Bank => &[Linearizable, Sequential, Conservation],
            Object::Watch => &[Coordination],
            Object::UniqueIds => &[Uniqueness],
            Object::Echo => &[Echo],
            Object::Log => &[Ordered, ExactlyOnce, AtLeastOnce],
            Object::Queue if history.operations.iter().any(is_draining) => {
                &[Ordered, ExactlyOnce, AtLeastOnce]
            }
            Object::Set | Object::Counter => &[Linearizable, Sequential, Eventual],
            _ => &[Linearizable, Sequential],
        }
    }
}
