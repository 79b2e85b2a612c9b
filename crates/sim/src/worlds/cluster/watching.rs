//! Clients that watch all keys. They must receive every revision once, in order, and with all of its changes
//! together. They reconnect to another member now and then, and when their member crashes. The checker judges
//! what they received, see [`coordination`].

use super::{World, coordination};
use bytes::Bytes;
use synod_etcd::proto::etcdserverpb::WatchCreateRequest;
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::{Revision, Store, Watched, WatcherId, Watchers};
use synod_replica::model::SharedMap;

/// Number of responses after which a client reconnects.
const RESPONSES_MAX: u32 = 20;
/// As first key and as end of a range: all keys.
const ALL: Bytes = Bytes::from_static(&[0]);

#[derive(Debug)]
pub(super) struct Watching {
    clients: Vec<Client>,
    /// Watchers at each member, with the machine's incarnation that has them. The node's own number repeats
    /// if it crashes before its start is synced.
    members: Vec<(u32, Watchers)>,
}

#[derive(Clone, Copy, Debug)]
struct Client {
    /// Member that the client is connected to.
    member: Option<u8>,
    /// Next revision to receive.
    next: i64,
    /// Number of responses on this connection.
    responses: u32,
}

impl Watching {
    pub(super) fn new(clients: u16, members: usize) -> Watching {
        // An empty store has revision 1.
        let client = Client { member: None, next: 2, responses: 0 };
        Watching {
            clients: vec![client; clients.into()],
            members: (0..members).map(|_| Default::default()).collect(),
        }
    }
}

impl World<'_> {
    /// Connects clients without a member to this one, and checks the changes that its clients receive.
    pub(super) fn observe_watchers(&mut self, index: u8) {
        let Watching { clients, members } = &mut self.watching;
        if clients.is_empty() {
            return;
        }
        let (incarnation, watchers) = &mut members[usize::from(index)];
        let current = self.members[usize::from(index)].state.incarnation;
        let restarted = current != *incarnation;
        if restarted {
            (*incarnation, *watchers) = (current, Watchers::default());
        }
        for client in clients.iter_mut() {
            let is_lost =
                |member: u8| (member == index && restarted) || !self.members[usize::from(member)].is_up();
            client.member = client.member.filter(|member| !is_lost(*member));
        }
        let Some(node) = &mut self.members[usize::from(index)].node else { return };
        let store = node.machine_mut().store_mut();
        watchers.update(store);
        for (number, client) in (0..).zip(clients) {
            let id = WatcherId { stream: number, watch: 0 };
            if client.member.is_none() {
                match watchers.add(id, &all_keys_from(client.next), store) {
                    Ok(()) => (client.member, client.responses) = (Some(index), 0),
                    // The client would read all keys, and continue from there.
                    Err(Revision(compacted)) => {
                        let (recorder, watcher) = (&mut self.coordination, (number, index));
                        coordination::record_watch(recorder, self.run.now, watcher, client.next, None);
                        client.next = compacted;
                    }
                }
            }
            if client.member != Some(index) {
                continue;
            }
            let mut wrong = Vec::new();
            while let Watched::Events { events, .. } =
                watchers.next(id, store).expect("the simulated map can be read")
            {
                client.responses += 1;
                let (recorder, watcher) = (&mut self.coordination, (number, index));
                coordination::record_watch(recorder, self.run.now, watcher, client.next, Some(&events));
                for together in events.chunk_by(|a, b| revision_of(a) == revision_of(b)) {
                    let revision = revision_of(&together[0]);
                    if revision != client.next {
                        wrong.push(format!("received revision {revision} instead of {}", client.next));
                    }
                    client.next = revision + 1;
                    self.run.counts.watched += 1;
                }
            }
            if client.next <= store.revision().0 {
                wrong.push(format!("has not received revision {}", client.next));
            }
            for what in wrong {
                let why = format!("a client that watches at n{} {what}", index + 1);
                self.checkers.violation(self.run.now, "watches", why);
            }
            if client.responses >= RESPONSES_MAX {
                watchers.remove(id);
                client.member = None;
            }
        }
    }
}

/// Returns all changes that a store has applied.
pub(super) fn all_changes(store: &mut Store<SharedMap>) -> Vec<Event> {
    let (mut watchers, id) = (Watchers::default(), WatcherId { stream: 0, watch: 0 });
    let first = store.compacted_revision().0.max(2);
    watchers.add(id, &all_keys_from(first), store).expect("this revision is not compacted");
    let mut changes = Vec::new();
    while let Watched::Events { events, .. } =
        watchers.next(id, store).expect("the simulated map can be read")
    {
        changes.extend(events);
    }
    changes
}

fn all_keys_from(start_revision: i64) -> WatchCreateRequest {
    WatchCreateRequest { key: ALL, range_end: ALL, start_revision, ..WatchCreateRequest::default() }
}

fn revision_of(event: &Event) -> i64 {
    event.kv.as_ref().map_or(0, |kv| kv.mod_revision)
}
