//! The tree after each zxid, the result of each write, and the end of each session, according to the log.

use super::imports::{self, Importer};
use super::{Checked, EPHEMERALS_CLOSED, EPHEMERALS_EXPIRED, WRITE_FENCED, WRITES_BATCHED, ensure};
use crate::engine::Run;
use crate::script::units::Span;
use std::collections::BTreeMap;
use std::rc::Rc;
use synod_replica::map::{AnyMap, MemoryState};
use synod_replica::model::{Context, DataModel, SharedMap};
use synod_zookeeper::protocol::{Event, EventKind, Request, SessionId, Zxid};
use synod_zookeeper::{Applied, Attachment, Command, Node, Tree, Written};

/// All nodes by their paths. States share the nodes that have not changed.
pub(super) type State = BTreeMap<Rc<str>, Rc<Node>>;

pub(super) struct Ledger {
    tree: Tree,
    /// The state after each zxid, and its differences from the one before.
    history: Vec<(State, Vec<Event>)>,
    /// The requests of all clients, by their xids.
    requests: Vec<Sent>,
    sessions: BTreeMap<SessionId, Session>,
}

struct Sent {
    /// The last write before it on its connection.
    previous_write: Option<i32>,
    written: Option<Written>,
}

#[derive(Default)]
struct Session {
    /// Number of its latest connection.
    attachment: u64,
    /// Virtual time at which its client has last sent something.
    used_at: u64,
    /// Lease time up to which its client relies on it.
    trusted_until: u64,
    has_ended: bool,
    /// Lease time of its expiry.
    expired_at: Option<u64>,
}

impl Ledger {
    pub(super) fn new() -> Ledger {
        let tree = Tree::open(SharedMap::new(AnyMap::new(MemoryState::default()))).expect("it is empty");
        Ledger { tree, history: vec![Default::default()], requests: Vec::new(), sessions: BTreeMap::new() }
    }

    /// Returns the last zxid that any member has committed.
    pub(super) fn zxid(&self) -> Zxid {
        self.tree.zxid()
    }

    pub(super) fn state(&self, zxid: Zxid) -> &State {
        &self.history[zxid.0 as usize].0
    }

    pub(super) fn changes(&self, zxid: Zxid) -> &[Event] {
        &self.history[zxid.0 as usize].1
    }

    /// Checks that no counter of a restored or recovered tree is below a value that it ever had.
    pub(super) fn check_successor(&self, successor: &Tree) -> Checked {
        let zxid = successor.zxid();
        let used = self.zxid();
        ensure(zxid >= used, "restore", || format!("the zxid fell from {used} to {zxid}"))?;

        for node in successor.all_nodes().expect("the new state is intact") {
            let new = node.stat;
            for (state, _) in &self.history {
                let Some(old) = state.get(node.path.as_str()).map(|old| old.stat) else { continue };
                // A container that has had no child starts again, as it would after its deletion.
                let is_raised = new.version >= old.version
                    && new.aversion >= old.aversion
                    && (new.cversion >= old.cversion || new.cversion == 0 && new.version > 0);
                ensure(is_raised, "restore", || format!("{} went back from {old:?} to {new:?}", node.path))?;
            }
        }
        Ok(())
    }

    /// Returns the xid of a new request.
    pub(super) fn register(&mut self, previous_write: Option<i32>) -> i32 {
        self.requests.push(Sent { previous_write, written: None });
        self.requests.len() as i32 - 1
    }

    pub(super) fn written(&self, xid: i32) -> Option<&Written> {
        self.requests[xid as usize].written.as_ref()
    }

    pub(super) fn on_used(&mut self, session: SessionId, now: u64) {
        self.sessions.entry(session).and_modify(|session| session.used_at = now);
    }

    pub(super) fn has_ended(&self, session: SessionId) -> bool {
        self.sessions.get(&session).is_some_and(|session| session.has_ended)
    }

    /// Notes that a client relies on its session up to a lease time, and checks that it has not expired
    /// before.
    pub(super) fn trust(&mut self, id: SessionId, until: u64) -> Checked {
        let session =
            self.sessions.get_mut(&id).ok_or(("sessions", "a session is not in the log".to_owned()))?;
        session.trusted_until = session.trusted_until.max(until);
        let early = session.expired_at.map_or(0, |at| session.trusted_until.saturating_sub(at));
        ensure(early == 0, "sessions", || format!("session {id} expired {} early", Span(early)))
    }

    /// Checks that all sessions have ended that were not used since a time.
    pub(super) fn check_ended(&self, since: u64) -> Checked {
        self.sessions.iter().try_for_each(|(id, Session { has_ended, used_at, .. })| {
            ensure(*has_ended || *used_at > since, "sessions", || {
                format!("session {id} still exists, but was last used at {}", Span(*used_at))
            })
        })
    }

    /// Applies a command in parts that have at most one zxid.
    pub(super) fn apply(
        &mut self,
        run: &mut Run<'_>,
        importer: &mut Importer,
        context: &Context,
        command: Command,
    ) -> Checked {
        let mut checks = Vec::new();
        match command {
            Command::Write { attachment, caller, users_revision, limits, frames } => {
                if frames.len() > 1 {
                    run.reach(WRITES_BATCHED);
                }
                for frame in frames {
                    let (xid, request) = Request::decode(frame.clone()).expect("a client has encoded it");
                    // Clients check the replies to reads, which are too small to end a command.
                    if !request.is_write() {
                        run.reach(super::READ_BATCHED);
                        continue;
                    }
                    let part = Command::Write {
                        attachment,
                        caller: caller.clone(),
                        users_revision,
                        limits,
                        frames: vec![frame],
                    };
                    match self.step(run, context, &part, &mut checks) {
                        Applied::Written(mut written) => {
                            checks.push(self.on_written(attachment, xid, written.remove(0)))
                        }
                        _ if self.has_ended(attachment.session)
                            || users_revision != context.cluster.users_revision => {}
                        _ => run.reach(WRITE_FENCED),
                    }
                }
            }
            Command::Expire { term, due } => {
                for lease in due {
                    self.step(run, context, &Command::Expire { term, due: vec![lease] }, &mut checks);
                }
            }
            Command::Import { id, ref step, .. } => {
                let applied = self.step(run, context, &command, &mut checks);
                importer.on_applied(run, id, step, &applied);
            }
            command => {
                if let Applied::Connected(Attachment { session, .. }) =
                    self.step(run, context, &command, &mut checks)
                {
                    self.sessions.entry(session).or_default().attachment += 1;
                    self.on_used(session, run.now);
                }
            }
        }
        checks.into_iter().collect()
    }

    fn on_written(&mut self, attachment: Attachment, xid: i32, written: Written) -> Checked {
        let is_first = self.requests[xid as usize].written.replace(written).is_none();
        ensure(is_first, "order", || format!("write {xid} was applied twice"))?;
        let is_next =
            self.requests[xid as usize].previous_write.is_none_or(|xid| self.written(xid).is_some());
        ensure(is_next, "order", || format!("write {xid} was applied without the one before it"))?;
        let is_latest = self.sessions[&attachment.session].attachment == attachment.number;
        ensure(is_latest, "order", || format!("write {xid} was applied after its session had moved"))
    }

    fn step(
        &mut self,
        run: &mut Run<'_>,
        context: &Context,
        command: &Command,
        checks: &mut Vec<Checked>,
    ) -> Applied {
        let last = self.zxid();
        let applied = self.tree.apply(context, command.to_log()).expect("the tree is consistent");
        self.tree.commit().expect("memory does not fail");
        if self.zxid() != last {
            let import = if let Command::Import { id, .. } = command { Some(*id) } else { None };
            if import.is_some() {
                // It skips the zxids of its source.
                self.history.resize(self.zxid().0 as usize, (self.state(last).clone(), Vec::new()));
            }
            assert_eq!(self.zxid().0 as usize, self.history.len(), "a change has one zxid");
            let before = self.state(last);
            let shared = |node: Node| match before.get_key_value(node.path.as_str()) {
                Some((path, old)) if **old == node => (Rc::clone(path), Rc::clone(old)),
                _ => (node.path.as_str().into(), Rc::new(node)),
            };
            let nodes = self.tree.all_nodes().expect("memory does not fail");
            let after: State = nodes.into_iter().map(shared).collect();
            let changes = differences(before, &after);
            checks.push(imports::check(run, import, before, &after));
            self.history.push((after, changes));
            checks.push(self.check_ends(run, last, matches!(command, Command::Expire { .. })));
            checks.push(self.check_parents());
        }
        applied
    }

    /// Checks that the end of a session has deleted exactly its nodes, and did not come early.
    fn check_ends(&mut self, run: &mut Run<'_>, last: Zxid, is_expiry: bool) -> Checked {
        let mut open = self.sessions.iter_mut().filter(|(_, session)| !session.has_ended);
        let Some((&id, session)) = open.find(|(id, _)| self.tree.sessions().all(|info| info.id != **id))
        else {
            return Ok(());
        };
        (session.has_ended, session.expired_at) = (true, is_expiry.then_some(run.lease_now()));
        for (path, node) in self.state(last) {
            let is_owned = node.stat.ephemeral_owner == id;
            let is_left = self.state(self.zxid()).contains_key(path);
            let verb = if is_left { "left" } else { "deleted" };
            ensure(is_owned != is_left, "ephemeral nodes", || {
                format!("the end of session {id} has {verb} {path}")
            })?;
            if is_owned {
                run.reach(if is_expiry { EPHEMERALS_EXPIRED } else { EPHEMERALS_CLOSED });
            }
        }
        self.trust(id, 0)
    }

    /// Checks the stats of the nodes whose children have just changed.
    fn check_parents(&self) -> Checked {
        let zxid = self.zxid();
        let state = self.state(self.zxid());
        let mut parents = self.changes(zxid).iter().filter(|event| event.kind == EventKind::Children);
        parents.try_for_each(|Event { path, .. }| {
            let stat = state[path.as_str()].stat;
            let is_right = stat.pzxid == zxid && stat.num_children as usize == children(state, path).len();
            ensure(is_right, "tree", || {
                format!("the stat of {path} lacks the change of its children at {zxid}")
            })
        })
    }
}

/// Returns the names of a node's children, in order.
pub(super) fn children(state: &State, path: &str) -> Vec<String> {
    state
        .keys()
        .filter_map(|other| split(other))
        .filter(|(parent, _)| *parent == path)
        .map(|(_, name)| name.to_owned())
        .collect()
}

/// Returns the parent and the name of a node other than the root.
pub(super) fn split(path: &str) -> Option<(&str, &str)> {
    let (parent, name) = path.rsplit_once('/').filter(|_| path != "/")?;
    Some((if parent.is_empty() { "/" } else { parent }, name))
}

/// Returns the events of one change. No change of a simulated client touches a node twice.
fn differences(before: &State, after: &State) -> Vec<Event> {
    let mut events = Vec::new();
    for path in before.keys().chain(after.keys().filter(|path| !before.contains_key(*path))) {
        let kind = match (before.get(path), after.get(path)) {
            (None, _) => EventKind::Created,
            (_, None) => EventKind::Deleted,
            (Some(old), Some(new)) if old.stat.version != new.stat.version => EventKind::Data,
            _ => continue,
        };
        events.push(Event { kind, path: path.to_string() });
        if let Some((parent, _)) =
            split(path).filter(|(parent, _)| kind != EventKind::Data && before.contains_key(*parent))
        {
            events.push(Event { kind: EventKind::Children, path: parent.to_owned() });
        }
    }
    events
}
