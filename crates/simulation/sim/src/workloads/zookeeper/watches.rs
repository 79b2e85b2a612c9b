//! The watches of a client, and the events that its connection owes it.

use super::ledger::{Ledger, split};
use super::{Checked, ensure};
use std::collections::BTreeSet;
use synod_zookeeper::protocol::EventKind::{Children, Created, Data, Deleted};
use synod_zookeeper::protocol::{Event, Request, SetWatches, Zxid};

#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Mode {
    Data,
    Missing,
    Children,
    Persistent,
    Recursive,
}

/// The watches that have not fired, as a client's library keeps them.
#[derive(Clone, Default)]
pub(super) struct Watches(BTreeSet<(Mode, String)>);

/// The events of one connection.
#[derive(Default)]
pub(super) struct Events {
    /// The watches that the member must have at `position`.
    watches: Watches,
    /// Zxid of the last event or reply.
    position: Zxid,
    /// Events at `position` that have not arrived.
    due: Vec<Event>,
    /// Received events without a zxid.
    missed: Vec<Event>,
}

impl Watches {
    /// Follows the reply to a request.
    pub(super) fn on_reply(&mut self, request: &Request, is_ok: bool) {
        let (mode, path) = match (request, is_ok) {
            (Request::Exists { path, watch: true }, false) => (Mode::Missing, path),
            (Request::Exists { path, watch: true } | Request::GetData { path, watch: true }, true) => {
                (Mode::Data, path)
            }
            (Request::GetChildren { path, watch: true, .. }, true) => (Mode::Children, path),
            (Request::AddWatch { path, mode: 0 }, true) => (Mode::Persistent, path),
            (Request::AddWatch { path, .. }, true) => (Mode::Recursive, path),
            (Request::RemoveWatches { path, .. }, _) => return self.0.retain(|(_, own)| own != path),
            _ => return,
        };
        self.0.insert((mode, path.clone()));
    }

    /// True if a watch wants the event. Removes those that fire once.
    pub(super) fn fire(&mut self, Event { kind, path }: &Event) -> bool {
        let mut is_wanted = false;
        self.0.retain(|(mode, own)| {
            let mut ancestors = std::iter::successors(Some(path.as_str()), |path| Some(split(path)?.0));
            let fires = match mode {
                Mode::Data | Mode::Missing => own == path && *kind != Children,
                Mode::Children => own == path && matches!(kind, Children | Deleted),
                Mode::Persistent => own == path,
                Mode::Recursive => *kind != Children && ancestors.any(|ancestor| ancestor == own),
            };
            is_wanted |= fires;
            !fires || *mode >= Mode::Persistent
        });
        is_wanted
    }

    /// Returns the first request of a new connection.
    pub(super) fn request(&self, zxid: Zxid) -> Request {
        let of = |mode| self.0.iter().filter(|(own, _)| *own == mode).map(|(_, path)| path.clone()).collect();
        let [data, exist, children, persistent, recursive] =
            [Mode::Data, Mode::Missing, Mode::Children, Mode::Persistent, Mode::Recursive].map(of);
        Request::SetWatches(SetWatches { zxid, data, exist, children, persistent, recursive })
    }
}

impl Events {
    pub(super) fn on_event(&mut self, ledger: &Ledger, zxid: Zxid, event: Event) -> Checked {
        if zxid.0 < 0 {
            self.missed.push(event);
            return Ok(());
        }
        self.advance(ledger, zxid)?;
        let at = self.due.iter().position(|due| *due == event);
        self.due.remove(
            at.ok_or_else(|| ("watches", format!("{event:?} at {zxid} has no watch, or no change")))?,
        );
        Ok(())
    }

    /// Checks that all events up to a reply have arrived.
    pub(super) fn on_reply(
        &mut self,
        ledger: &Ledger,
        zxid: Zxid,
        request: &Request,
        is_ok: bool,
    ) -> Checked {
        self.advance(ledger, zxid)?;
        self.check_complete()?;
        self.watches.on_reply(request, is_ok);
        let mut expected = match request {
            Request::SetWatches(set) => self.restore(ledger, set),
            _ => Vec::new(),
        };
        let mut missed = std::mem::take(&mut self.missed);
        expected.sort();
        missed.sort();
        ensure(missed == expected, "watches", || format!("a reconnect got {missed:?}, and not {expected:?}"))
    }

    /// Sets the watches of an earlier connection. Returns the events that they have missed.
    fn restore(&mut self, ledger: &Ledger, set: &SetWatches) -> Vec<Event> {
        let mut missed = Vec::new();
        let lists = [
            (Mode::Data, &set.data),
            (Mode::Missing, &set.exist),
            (Mode::Children, &set.children),
            (Mode::Persistent, &set.persistent),
            (Mode::Recursive, &set.recursive),
        ];
        for (mode, path) in
            lists.into_iter().flat_map(|(mode, paths)| paths.iter().map(move |path| (mode, path)))
        {
            let mut watch = Watches([(mode, path.clone())].into());
            let mut changes = (set.zxid.0 + 1..=self.position.0).flat_map(|zxid| ledger.changes(Zxid(zxid)));
            let has_fired = changes.any(|change| watch.fire(change));
            // As in ZooKeeper, a node that came and went is not reported. Lasting watches miss events.
            let kind = match (mode, ledger.state(self.position).contains_key(path.as_str())) {
                (Mode::Data | Mode::Children, false) => Deleted,
                (Mode::Missing, true) => Created,
                (Mode::Data, true) if has_fired => Data,
                (Mode::Children, true) if has_fired => Children,
                _ => {
                    self.watches.0.insert((mode, path.clone()));
                    continue;
                }
            };
            missed.push(Event { kind, path: path.clone() });
        }
        missed
    }

    fn advance(&mut self, ledger: &Ledger, zxid: Zxid) -> Checked {
        ensure(zxid >= self.position, "order", || {
            format!("zxid {zxid} follows {} on a connection", self.position)
        })?;
        if self.watches.0.is_empty() && self.due.is_empty() {
            self.position = zxid;
        }
        while self.position < zxid {
            self.check_complete()?;
            self.position.0 += 1;
            self.due.extend(
                ledger.changes(self.position).iter().filter(|change| self.watches.fire(change)).cloned(),
            );
        }
        Ok(())
    }

    fn check_complete(&self) -> Checked {
        ensure(self.due.is_empty(), "watches", || {
            format!("{:?} at {} is late or lost", self.due[0], self.position)
        })
    }
}
