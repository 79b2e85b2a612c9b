//! Watches of the etcd API: sessions with any number of watchers.
//!
//! [`Watchers`] knows what each watcher needs. A session asks it for the next changes whenever its client has
//! room for them. After each turn of the event loop, the sessions with new changes are woken, a few at a
//! time. So writes do not wait for thousands of watchers.

use super::api::header;
use super::ask::Client;
use super::calls::STOPPED;
use super::{Core, Member, auth};
use crate::transport::{Charge, ClientConnection};
use bytes::Bytes;
use prost::Message;
use std::cell::RefCell;
use std::collections::{BTreeSet, HashMap, VecDeque};
use std::rc::Rc;
use std::time::Duration;
use synod_etcd::proto::etcdserverpb::watch_request::RequestUnion;
use synod_etcd::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use synod_etcd::proto::mvccpb::Event;
use synod_etcd::{Code, HistoryReader, KEY_BYTES_MAX, Refusal, Revision, Watched, WatcherId, Watchers};
use synod_runtime::task::spawn_local;
use tokio::sync::{Mutex, Notify, Semaphore, oneshot};
use tokio::task::{JoinHandle, yield_now};
use tokio::time::{Instant, sleep, sleep_until};

/// Interval of progress notifications for watchers without changes, as in etcd.
const PROGRESS_EVERY: Duration = Duration::from_secs(10 * 60);
/// Pause before a deferred progress request or a failed confirmation is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Number of watchers without wanted changes that are served before other tasks run.
const FILTERED_AT_ONCE: usize = 16;
/// Maximum number of watchers of a member. More are cancelled at once, with the reason.
const WATCHERS_MAX: usize = 1_000_000;
/// Maximum size of the keys and ends of ranges of all watchers of a member, in bytes.
const WATCHED_BYTES_MAX: usize = 256 << 20;
/// Number of sessions that are woken before other tasks run.
const WOKEN_AT_ONCE: usize = 64;
/// Number of entries of the history that are read without a turn of the event loop in between.
const HISTORY_PART: usize = 2_000;
/// Maximum number of unfinished reads of the history. Each holds a batch of changes. Other watchers wait.
const HISTORY_READS_MAX: usize = 16;
/// Pause before a session looks again if its connection has room for changes.
const ROOM_PAUSE: Duration = Duration::from_millis(10);
/// Maximum number of unsent responses at which a session takes further requests.
const READY_MAX: usize = 1_024;
/// Reason for the end of a watcher that needs compacted history.
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// Id in responses that belong to no watcher.
const NO_WATCHER: i64 = -1;

/// All sessions of a member.
#[derive(Default)]
pub(super) struct Watches {
    watchers: Watchers,
    sessions: HashMap<u64, Rc<Notify>>,
    last: u64,
    /// Sessions with new changes that were not woken yet.
    waiting: BTreeSet<u64>,
    /// Session that was woken last. The others have their turns first.
    woken: u64,
    is_waking: bool,
    history: Rc<HistoryAccess>,
}

/// Limits on reads of the history, for any number of watchers.
struct HistoryAccess {
    /// A read holds a permit from its first part to its last.
    reads: Semaphore,
    /// Held while a part is read. So there is one part per turn of the event loop.
    turn: Mutex<()>,
}

impl Default for HistoryAccess {
    fn default() -> HistoryAccess {
        HistoryAccess { reads: Semaphore::new(HISTORY_READS_MAX), turn: Mutex::default() }
    }
}

impl Watches {
    /// Number of watchers, and number of those that have not received everything yet.
    pub(super) fn count(&self) -> (usize, usize) {
        (self.watchers.len(), self.watchers.behind())
    }

    /// Size of the recent changes that are kept for watchers, in bytes.
    pub(super) fn recent_bytes(&self) -> usize {
        self.watchers.recent_bytes()
    }

    /// Wakes all sessions, because the member stops.
    pub(super) fn stop(&self) {
        self.sessions.values().for_each(|wake| wake.notify_one());
    }

    /// Wakes some sessions. Returns false if none is left.
    fn wake_some(&mut self) -> bool {
        for _ in 0..WOKEN_AT_ONCE {
            let after = self.waiting.range(self.woken + 1..).next();
            let Some(session) = after.or_else(|| self.waiting.first()).copied() else {
                self.is_waking = false;
                return false;
            };
            self.waiting.remove(&session);
            self.woken = session;
            if let Some(wake) = self.sessions.get(&session) {
                wake.notify_one();
            }
        }
        true
    }
}

/// Passes the changes of a turn to the watchers.
pub(super) fn turned(member: &Rc<Member>, core: &mut Core) {
    let watches = &mut member.service_mut().watches;
    let woken = watches.watchers.update(core.state_mut().store_mut());
    watches.waiting.extend(woken.into_iter().map(|id| id.stream));
    if !watches.waiting.is_empty() && !watches.is_waking {
        watches.is_waking = true;
        let member = Rc::clone(member);
        spawn_local(async move {
            while member.service_mut().watches.wake_some() {
                tokio::task::yield_now().await;
            }
        });
    }
}

/// A number of watchers that end together.
pub(super) struct WatchSet {
    member: Rc<Member>,
    number: u64,
    wake: Rc<Notify>,
    /// Watcher that was served last. The others have their turns first.
    served: Option<i64>,
    /// Unfinished read of the history for that watcher.
    reading: Option<HistoryRead>,
    /// Connection to which the changes are sent, if any. They are read only while it has room.
    connection: Option<Rc<ClientConnection>>,
}

impl WatchSet {
    pub(super) fn open(member: &Rc<Member>) -> WatchSet {
        let watches = &mut member.service_mut().watches;
        watches.last += 1;
        let wake = Rc::new(Notify::new());
        watches.sessions.insert(watches.last, Rc::clone(&wake));
        WatchSet {
            member: Rc::clone(member),
            number: watches.last,
            wake,
            served: None,
            reading: None,
            connection: None,
        }
    }

    fn id(&self, watch: i64) -> WatcherId {
        WatcherId { stream: self.number, watch }
    }

    /// Adds a watcher with an unused id. If it needs compacted history, returns the revision of the
    /// compaction.
    pub(super) fn add(&self, watch: i64, request: &WatchCreateRequest) -> Result<(), Revision> {
        let mut state = self.member.state_mut();
        let watchers = &mut self.member.service_mut().watches.watchers;
        watchers.add(self.id(watch), request, state.store_mut())
    }

    fn remove(&mut self, watch: i64) -> bool {
        if self.served == Some(watch) {
            self.reading = None;
        }
        self.member.service_mut().watches.watchers.remove(self.id(watch))
    }

    /// Returns the next changes of any watcher, with its id. `None` if all have received everything. Can be
    /// cancelled without losing changes.
    ///
    /// # Errors
    /// The state cannot be read, or the member stops.
    async fn next(&mut self) -> Result<Option<(i64, Watched)>, Refusal> {
        let mut filtered = 0;
        while let Some(id) = self.next_behind() {
            match self.read(id).await? {
                Watched::Nothing if filtered < FILTERED_AT_ONCE => filtered += 1,
                // Finding nothing can take as long as finding changes.
                Watched::Nothing => {
                    filtered = 0;
                    yield_now().await;
                }
                watched => return Ok(Some((id.watch, watched))),
            }
        }
        Ok(None)
    }

    /// Reads the next changes of one watcher, like [`WatchSet::next`].
    async fn read(&mut self, id: WatcherId) -> Result<Watched, Refusal> {
        let WatchSet { member, reading, connection, .. } = self;
        if reading.is_none() {
            while !has_room(connection.as_deref()) && !member.is_stopping() {
                sleep(ROOM_PAUSE).await;
            }
            if !member.service().watches.watchers.needs_history(id) {
                return Ok(next_part(member, id, &mut None)?.unwrap_or(Watched::Nothing));
            }
        }
        let read =
            reading.get_or_insert_with(|| HistoryRead::start(Rc::clone(member), id, connection.clone()));
        let result = (&mut read.result).await;
        *reading = None;
        result.map_or(Err(STOPPED), |(watched, _charge)| watched)
    }

    /// Returns the watcher to serve next.
    fn next_behind(&mut self) -> Option<WatcherId> {
        if self.reading.is_none() {
            let watchers = &self.member.service().watches.watchers;
            self.served = Some(watchers.next_behind(self.number, self.served)?.watch);
        }
        self.served.map(|watch| self.id(watch))
    }

    /// Waits until there may be new changes.
    async fn changed(&self) {
        self.wake.notified().await;
    }

    /// Waits for the next changes of any watcher. Returns `None` if a watcher needs compacted history.
    ///
    /// # Errors
    /// The state cannot be read, or the member stops.
    pub(super) async fn events(&mut self) -> Result<Option<Vec<Event>>, Refusal> {
        loop {
            if self.member.is_stopping() {
                return Err(STOPPED);
            }
            match self.next().await? {
                Some((_, Watched::Events { events, .. })) => return Ok(Some(events)),
                Some((_, Watched::Compacted { .. })) => return Ok(None),
                Some((_, Watched::Nothing)) => {}
                None => self.changed().await,
            }
        }
    }

    /// Returns the revision up to which the watchers have received everything, if none is behind.
    fn synced_revision(&self) -> Option<i64> {
        let watchers = &self.member.service().watches.watchers;
        watchers.next_behind(self.number, None).is_none().then(|| watchers.seen())
    }
}

impl Drop for WatchSet {
    fn drop(&mut self) {
        let watches = &mut self.member.service_mut().watches;
        watches.watchers.remove_stream(self.number);
        watches.sessions.remove(&self.number);
    }
}

/// A read of the history. It has a task of its own, so its client cannot delay it and keep others waiting.
struct HistoryRead {
    task: JoinHandle<()>,
    /// The changes count as unread while they wait here.
    result: oneshot::Receiver<(Result<Watched, Refusal>, Option<Charge>)>,
}

impl HistoryRead {
    fn start(member: Rc<Member>, id: WatcherId, connection: Option<Rc<ClientConnection>>) -> HistoryRead {
        let (send, result) = oneshot::channel();
        let task = spawn_local(async move {
            let watched = read_history(&member, id, connection.as_deref()).await;
            let charge = match (&watched, connection) {
                (Ok(Watched::Events { events, .. }), Some(connection)) => {
                    Some(connection.charge_changes(events.iter().map(Message::encoded_len).sum()))
                }
                _ => None,
            };
            // Ignore errors: the watcher has ended.
            let _ = send.send((watched, charge));
        });
        HistoryRead { task, result }
    }
}

impl Drop for HistoryRead {
    fn drop(&mut self) {
        self.task.abort();
    }
}

/// Reads one batch of the history. Finds nothing if the connection has no room when the read may begin.
async fn read_history(
    member: &Member,
    id: WatcherId,
    connection: Option<&ClientConnection>,
) -> Result<Watched, Refusal> {
    let history = Rc::clone(&member.service().watches.history);
    let _of_connection = match connection {
        Some(connection) => Some(connection.history_reads.acquire().await),
        None => None,
    };
    let _permit = history.reads.acquire().await;
    let mut reader = None;
    loop {
        let _turn = history.turn.lock().await;
        yield_now().await;
        if reader.is_none() && !has_room(connection) && !member.is_stopping() {
            return Ok(Watched::Nothing);
        }
        let watched = next_part(member, id, &mut reader)?;
        if reader.is_none() {
            return Ok(watched.unwrap_or(Watched::Nothing));
        }
    }
}

fn has_room(connection: Option<&ClientConnection>) -> bool {
    connection.is_none_or(ClientConnection::has_room_for_changes)
}

fn next_part(
    member: &Member,
    id: WatcherId,
    reader: &mut Option<HistoryReader>,
) -> Result<Option<Watched>, Refusal> {
    if member.is_stopping() {
        return Err(STOPPED);
    }
    let state = member.state();
    let watchers = &mut member.service_mut().watches.watchers;
    watchers
        .next_part(id, state.store(), reader, HISTORY_PART)
        .map_err(|error| Refusal::new(Code::Internal, format!("the history cannot be read: {error}")))
}

/// A watcher as its client knows it.
#[derive(Clone, Copy, Debug, Default)]
struct Watch {
    /// True if large responses may be sent in parts.
    has_fragments: bool,
    /// True if progress notifications were requested.
    has_progress: bool,
    /// True if nothing was sent since the last time for progress notifications.
    is_idle: bool,
    /// Number of the watcher among all that its session has created.
    number: u64,
    /// Users and roles by which it was permitted, see [`auth::checked`].
    checked: Option<u64>,
}

/// Finds out if the watchers of a session were permitted by current users and roles.
///
/// A watcher begins at once, also without a leader. A linearizable read follows. If users and roles are the
/// same after it, the watcher is confirmed. Any other watcher is checked again before each response.
#[derive(Default)]
struct Confirmations {
    /// Number of watchers that were created.
    created: u64,
    is_reading: bool,
    /// For each state of users and roles, the last watcher that was created before a read that found it.
    found: HashMap<Option<u64>, u64>,
}

impl Confirmations {
    /// Returns the number of a new watcher, and begins a read unless one is in progress.
    fn add(shared: &Rc<RefCell<Confirmations>>, member: &Rc<Member>) -> u64 {
        let mut confirmations = shared.borrow_mut();
        confirmations.created += 1;
        if !std::mem::replace(&mut confirmations.is_reading, true) {
            spawn_local(Confirmations::read(Rc::clone(shared), Rc::clone(member)));
        }
        confirmations.created
    }

    async fn read(shared: Rc<RefCell<Confirmations>>, member: Rc<Member>) {
        // The other reference is that of the session.
        while shared.borrow().is_reading && Rc::strong_count(&shared) > 1 {
            let last = shared.borrow().created;
            if auth::up_to_date(&member).await.is_err() {
                sleep(RETRY_PAUSE).await;
                continue;
            }
            let mut confirmations = shared.borrow_mut();
            confirmations.found.insert(auth::checked(&member), last);
            confirmations.is_reading = confirmations.created > last;
        }
    }

    fn confirm(&self, watch: &Watch) -> bool {
        self.found.get(&watch.checked).is_some_and(|last| watch.number <= *last)
    }
}

/// The next output of a session.
pub(super) enum Next {
    /// A response without changes.
    Notice(WatchResponse),
    /// A response with changes, or its fragments. The connection had room when their read began.
    Changes(Vec<WatchResponse>),
}

/// A client's session: requests in, responses out.
pub(super) struct WatchSession {
    client: Rc<Client>,
    set: WatchSet,
    watches: HashMap<i64, Watch>,
    confirmations: Rc<RefCell<Confirmations>>,
    next_id: i64,
    /// Responses to send before any further changes.
    ready: VecDeque<WatchResponse>,
    /// Number of requested progress notifications that wait until all watchers have received everything.
    progress_asked: u32,
    progress_at: Instant,
    /// Maximum size of a response in bytes, if it may be sent in parts.
    response_bytes_max: usize,
}

impl WatchSession {
    pub(super) fn open(client: &Rc<Client>, connection: Rc<ClientConnection>) -> WatchSession {
        let member = &client.member;
        let mut set = WatchSet::open(member);
        set.connection = Some(connection);
        WatchSession {
            client: Rc::clone(client),
            set,
            watches: HashMap::new(),
            confirmations: Rc::default(),
            next_id: 0,
            ready: VecDeque::new(),
            progress_asked: 0,
            progress_at: Instant::now() + PROGRESS_EVERY,
            response_bytes_max: usize::try_from(member.config.request_size_max).unwrap_or(usize::MAX),
        }
    }

    /// True if the client should read responses before it sends further requests.
    pub(super) fn is_full(&self) -> bool {
        self.ready.len() >= READY_MAX
    }

    /// Handles a client's request. [`WatchSession::next`] returns the response.
    pub(super) async fn take(&mut self, request: WatchRequest) -> Result<(), Refusal> {
        match request.request_union {
            Some(RequestUnion::CreateRequest(request)) => self.create(request).await,
            Some(RequestUnion::CancelRequest(cancel)) => self.cancel(cancel.watch_id, String::new()),
            Some(RequestUnion::ProgressRequest(_)) => {
                // The response has the revision. Watchers that were permitted before may still ask for it.
                if self.watches.is_empty() && self.client.is_restricted() {
                    self.client.permit(&|auth, user| auth.check_user(user)).await?;
                }
                self.progress_asked = self.progress_asked.saturating_add(1);
            }
            None => {}
        }
        Ok(())
    }

    /// Checks the permission of a watcher that is not confirmed.
    fn check_again(&self, id: i64) -> Result<(), Refusal> {
        let is_confirmed = |watch| self.confirmations.borrow().confirm(watch);
        if auth::checked(&self.set.member).is_none() || self.watches.get(&id).is_none_or(is_confirmed) {
            return Ok(());
        }
        let keys = self.set.member.service().watches.watchers.keys_of(self.set.id(id));
        let (key, range_end) = keys.unwrap_or_default();
        self.client.check(&|auth, user| auth.check_read(user, &key, &range_end))
    }

    /// Ends a watcher. As in etcd, there is no response if it does not exist.
    fn cancel(&mut self, id: i64, cancel_reason: String) {
        if self.watches.remove(&id).is_some() {
            self.set.remove(id);
            let response = self.response(id, None);
            self.ready.push_back(WatchResponse { canceled: true, cancel_reason, ..response });
        }
    }

    /// Returns the next response. Can be cancelled without losing one.
    ///
    /// # Errors
    /// The state cannot be read, or the member stops.
    pub(super) async fn next(&mut self) -> Result<Next, Refusal> {
        loop {
            if self.set.member.is_stopping() {
                return Err(STOPPED);
            }
            if let Some(response) = self.ready.pop_front() {
                return Ok(Next::Notice(response));
            }
            match self.set.next().await? {
                Some((id, Watched::Events { events, through })) => {
                    if let Err(refusal) = self.check_again(id) {
                        self.cancel(id, reason_of(&refusal));
                        continue;
                    }
                    let response = WatchResponse { events, ..self.response(id, Some(through)) };
                    let Some(watch) = self.watches.get_mut(&id) else { continue };
                    watch.is_idle = false;
                    return Ok(Next::Changes(match watch.has_fragments {
                        true => fragments(response, self.response_bytes_max),
                        false => vec![response],
                    }));
                }
                Some((id, Watched::Compacted { revision })) => self.cancel_compacted(id, Revision(revision)),
                Some((_, Watched::Nothing)) => {}
                None if self.progress_asked > 0 && self.have_all_begun() => {
                    self.progress_asked -= 1;
                    let response = self.response(NO_WATCHER, self.synced());
                    self.ready.push_back(response);
                }
                None => tokio::select! {
                    () = self.set.changed() => {}
                    () = sleep(RETRY_PAUSE), if self.progress_asked > 0 => {}
                    () = sleep_until(self.progress_at) => self.notify_progress(),
                },
            }
        }
    }

    async fn create(&mut self, mut request: WatchCreateRequest) {
        if request.key.is_empty() {
            // The smallest key, as in etcd.
            request.key = Bytes::from_static(&[0]);
        }
        let (key, range_end) = (&request.key, &request.range_end);
        let permitted = self.client.permit(&|auth, user| auth.check_read(user, key, range_end)).await;
        let chosen = match permitted {
            Ok(()) => self.choose_id(&request).map_err(str::to_owned),
            Err(refusal) => {
                super::audit::refused(&self.client, "Watch", &refusal);
                Err(reason_of(&refusal))
            }
        };
        let response = self.response(NO_WATCHER, None);
        let id = match chosen {
            Ok(id) => id,
            Err(cancel_reason) => {
                let refused = WatchResponse { created: true, canceled: true, cancel_reason, ..response };
                return self.ready.push_back(refused);
            }
        };
        let added = self.set.add(id, &request);
        let watch = Watch {
            has_fragments: request.fragment,
            has_progress: request.progress_notify,
            is_idle: true,
            number: Confirmations::add(&self.confirmations, &self.set.member),
            checked: auth::checked(&self.set.member),
        };
        self.watches.insert(id, watch);
        self.ready.push_back(WatchResponse { watch_id: id, created: true, ..response });
        if let Err(compacted) = added {
            self.cancel_compacted(id, compacted);
        }
    }

    fn choose_id(&mut self, request: &WatchCreateRequest) -> Result<i64, &'static str> {
        if request.start_revision < 0 {
            return Err(COMPACTED);
        }
        if request.key.len().max(request.range_end.len()) > KEY_BYTES_MAX {
            return Err("the watched key is longer than any key can be: use a shorter one");
        }
        let is_from_key = *request.range_end == [0];
        if !request.range_end.is_empty() && !is_from_key && request.key >= request.range_end {
            return Err("mvcc: watcher range is empty");
        }
        let watchers = &self.set.member.service().watches.watchers;
        if watchers.len() >= WATCHERS_MAX || watchers.key_bytes() >= WATCHED_BYTES_MAX {
            return Err("this member has the maximum number of watchers: use another member");
        }
        if request.watch_id != 0 {
            let is_new = !self.watches.contains_key(&request.watch_id);
            return if is_new {
                Ok(request.watch_id)
            } else {
                Err("mvcc: duplicate watch ID provided on the WatchStream")
            };
        }
        while self.watches.contains_key(&self.next_id) {
            self.next_id += 1;
        }
        self.next_id += 1;
        Ok(self.next_id - 1)
    }

    fn cancel_compacted(&mut self, id: i64, Revision(compact_revision): Revision) {
        self.watches.remove(&id);
        let response = self.response(id, None);
        let cancel_reason = COMPACTED.to_owned();
        self.ready.push_back(WatchResponse { canceled: true, compact_revision, cancel_reason, ..response });
    }

    /// Reports the progress of the watchers that had no changes since the last time.
    fn notify_progress(&mut self) {
        self.progress_at = Instant::now() + PROGRESS_EVERY;
        let synced = self.synced().filter(|_| self.have_all_begun());
        let mut idle = Vec::new();
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.has_progress) {
            if watch.is_idle && synced.is_some() {
                idle.push(*id);
            }
            watch.is_idle = true;
        }
        let responses: Vec<_> = idle.into_iter().map(|id| self.response(id, synced)).collect();
        self.ready.extend(responses);
    }

    /// True unless a watcher begins at a revision that this member has not reached. A client resumes after
    /// a progress notification, so none may be sent until then.
    fn have_all_begun(&self) -> bool {
        !self.set.member.service().watches.watchers.has_future(self.set.number)
    }

    /// Returns the revision for a progress notification, if all watchers have received everything up to it.
    fn synced(&self) -> Option<i64> {
        // Without watchers, no changes are recorded.
        if self.watches.is_empty() { None } else { self.set.synced_revision() }
    }

    /// Creates a response without content. Its revision is the current one, unless another one is given.
    fn response(&self, watch_id: i64, revision: Option<i64>) -> WatchResponse {
        let mut header = header(&self.set.member);
        header.revision = revision.unwrap_or(header.revision);
        WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() }
    }
}

/// Returns the text of an error in Go, as in etcd. Its clients compare it.
fn reason_of(Refusal { code, message }: &Refusal) -> String {
    format!("rpc error: code = {code:?} desc = {message}")
}

/// Splits a response into parts of at most `bytes_max`, each with at least one event.
fn fragments(mut response: WatchResponse, bytes_max: usize) -> Vec<WatchResponse> {
    if response.encoded_len() <= bytes_max {
        return vec![response];
    }
    let events = std::mem::take(&mut response.events);
    let empty = response.encoded_len();
    let mut parts = vec![response.clone()];
    let mut bytes = empty;
    for event in events {
        // The prefix of an event has at most six bytes.
        let more = event.encoded_len() + 6;
        let part = parts.last_mut().expect("there is one from the beginning");
        if bytes + more > bytes_max && !part.events.is_empty() {
            part.fragment = true;
            parts.push(WatchResponse { events: vec![event], ..response.clone() });
            bytes = empty + more;
        } else {
            part.events.push(event);
            bytes += more;
        }
    }
    parts
}

#[cfg(test)]
mod tests {
    use super::*;
    use futures_util::FutureExt;
    use synod_etcd::proto::mvccpb::KeyValue;

    #[test]
    fn sessions_with_constant_changes_do_not_keep_the_others_waiting() {
        let mut watches = Watches::default();
        let all = 1..=3 * WOKEN_AT_ONCE as u64;
        watches.sessions = all.clone().map(|session| (session, Rc::default())).collect();
        for _ in 0..3 {
            watches.waiting.extend(all.clone());
            assert!(watches.wake_some());
        }
        let last = Rc::clone(&watches.sessions[all.end()]);
        assert!(last.notified().now_or_never().is_some());
    }

    #[test]
    fn a_large_response_is_split_between_events_and_the_last_part_is_marked() {
        let event = |len: usize| {
            let kv = KeyValue { key: vec![b'k'; len].into(), ..KeyValue::default() };
            Event { kv: Some(kv), ..Event::default() }
        };
        let events: Vec<Event> = [10, 10, 500, 10, 10].map(event).into();
        let response = WatchResponse { watch_id: 7, events: events.clone(), ..WatchResponse::default() };
        assert_eq!(fragments(response.clone(), 10_000), std::slice::from_ref(&response));
        let parts = fragments(response, 100);
        assert_eq!(parts.iter().map(|part| part.events.len()).collect::<Vec<_>>(), [2, 1, 2]);
        assert_eq!(parts.iter().map(|part| part.fragment).collect::<Vec<_>>(), [true, true, false]);
        assert!(parts.iter().all(|part| part.watch_id == 7));
        assert_eq!(parts.into_iter().flat_map(|part| part.events).collect::<Vec<_>>(), events);
    }
}
