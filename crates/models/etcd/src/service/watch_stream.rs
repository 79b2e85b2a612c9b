//! A client's stream of watches: requests in, responses out.

use super::watch_sets::Polled;
use super::{Context, Login, Response, ServiceState, StreamId};
use crate::proto::etcdserverpb::watch_request::RequestUnion;
use crate::proto::etcdserverpb::{WatchCreateRequest, WatchRequest, WatchResponse};
use crate::proto::mvccpb::Event;
use crate::watch::Piece;
use crate::{Code, LargeRevision, Limit, MESSAGE_BYTES_MAX, Refusal, Revision, Watched};
use bytes::Bytes;
use prost::Message;
use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;
use synod_protocols::Time;

/// Pause before a deferred progress request is tried again.
const RETRY_PAUSE: Duration = Duration::from_millis(250);
/// Pause before a stream looks again if its client has room for changes.
const ROOM_PAUSE: Duration = Duration::from_millis(10);
/// Room for the keys and ends of ranges of a member's watchers, in bytes for each permitted watcher.
const WATCHED_BYTES: usize = 256;
/// Maximum number of unsent responses at which a stream takes further requests.
const READY_MAX: usize = 1_024;
/// Number of watchers whose permissions one step checks. Then the event loop runs.
const RECHECKED_AT_ONCE: usize = 256;
/// Reason for the end of a watcher that needs compacted history.
const COMPACTED: &str = "etcdserver: mvcc: required revision has been compacted";
/// Id in responses that belong to no watcher.
const NO_WATCHER: i64 = -1;

/// A client's stream, with any number of watchers.
#[derive(Debug)]
pub struct WatchStream {
    id: StreamId,
    login: Login,
    watches: BTreeMap<i64, Watch>,
    next_id: i64,
    /// Steps to return before any further changes.
    ready: VecDeque<WatchStep>,
    /// A request that this member's users and roles deny. It is decided after the next catch-up.
    denied: Option<RequestUnion>,
    is_catching_up: bool,
    /// Users and roles that permit the watchers, see [`Auth::checked`](crate::auth::Auth::checked).
    checked: Option<u64>,
    /// Id of the first watcher that was not checked against them yet. No changes are read until all are.
    unchecked_from: Option<i64>,
    /// Reason why the login is no longer valid. It ends the stream once all watchers are cancelled.
    revoked: Option<Refusal>,
    /// Number of requested progress notifications that wait until all watchers have received everything.
    progress_asked: u32,
    progress_at: Time,
    /// True if the client has memory for another watcher.
    has_room_for_watcher: bool,
}

/// The next thing that a host does for a [`WatchStream`].
#[derive(Debug)]
pub enum WatchStep {
    /// Send a response without changes.
    Notice(WatchResponse),
    /// Send a response with changes, or its fragments. The client had room when their read began.
    Changes(Vec<WatchResponse>),
    /// Log that a watcher was refused.
    Refused(Refusal),
    /// Begin a linearizable barrier, and pass its result to [`WatchStream::on_caught_up`]. The stream
    /// continues meanwhile.
    CatchUp,
    /// Make the read of [`ServiceState::begin_history`]. The stream takes requests meanwhile.
    ReadHistory,
    /// Read the parts of a revision, and pass each to [`WatchStream::on_part`]. The stream makes no steps and
    /// takes no requests meanwhile.
    ReadLarge(Box<LargeRevision>),
    /// Let the event loop run.
    Yield,
    /// Wait for a request, for the end of a catch-up, until the stream is woken, or until this time.
    Wait(Time),
}

/// The response to send after a part of a large revision.
#[derive(Debug)]
pub enum LargeResponse {
    /// Fragments of the revision.
    Fragments(Vec<WatchResponse>),
    /// A [`Response::WatchPiece`].
    Piece(Response),
}

/// A watcher as its client knows it.
#[derive(Clone, Copy, Debug)]
struct Watch {
    /// True if large responses may be sent in parts.
    has_fragments: bool,
    /// True if progress notifications were requested.
    has_progress: bool,
    /// True if nothing was sent since the last time for progress notifications.
    is_idle: bool,
}

impl WatchStream {
    /// Opens a stream. The host [closes](ServiceState::close) its [id](WatchStream::id) at the end.
    pub fn open(state: &mut ServiceState, login: Login, now: Time) -> WatchStream {
        WatchStream {
            id: state.watches.open(true),
            login,
            watches: BTreeMap::new(),
            next_id: 0,
            ready: VecDeque::new(),
            denied: None,
            is_catching_up: false,
            checked: None,
            unchecked_from: None,
            revoked: None,
            progress_asked: 0,
            progress_at: now + state.config.progress_interval,
            has_room_for_watcher: true,
        }
    }

    /// Replaces the login, if the host knows more about it than when the stream was opened.
    pub fn log_in(&mut self, login: Login) {
        self.login = login;
    }

    /// Tells the stream if its client has memory for another watcher. The host counts that memory.
    pub fn set_room_for_watcher(&mut self, has_room: bool) {
        self.has_room_for_watcher = has_room;
    }

    /// Returns the id by which the stream is woken.
    pub fn id(&self) -> StreamId {
        self.id
    }

    /// True if the stream can take a request. Otherwise its client has to read responses, or the last request
    /// is not decided yet.
    pub fn takes_requests(&self) -> bool {
        self.ready.len() < READY_MAX && self.denied.is_none()
    }

    /// Handles a client's request. [`WatchStream::step`] returns the response.
    ///
    /// # Errors
    /// The refusal that ends the stream.
    ///
    /// # Panics
    /// Unless the stream [takes requests](WatchStream::takes_requests).
    pub fn on_request(&mut self, cx: &mut Context<'_>, request: WatchRequest) -> Result<(), Refusal> {
        assert!(self.takes_requests(), "the host waits with the next request");
        let Some(mut request) = request.request_union else { return Ok(()) };
        if let RequestUnion::CreateRequest(WatchCreateRequest { key, .. }) = &mut request
            && key.is_empty()
        {
            // The smallest key, as in etcd.
            *key = Bytes::from_static(&[0]);
        }
        match self.authorize(cx, &request) {
            // Another member may have granted the permission meanwhile.
            Err(refusal) if refusal.is_denial() => {
                self.denied = Some(request);
                Ok(())
            }
            permitted => self.execute(cx, request, permitted),
        }
    }

    /// Handles the end of a [`WatchStep::CatchUp`].
    ///
    /// # Errors
    /// The refusal that ends the stream.
    ///
    /// # Panics
    /// If no catch-up is in progress.
    pub fn on_caught_up(&mut self, cx: &mut Context<'_>, result: Result<(), Refusal>) -> Result<(), Refusal> {
        assert!(std::mem::take(&mut self.is_catching_up), "a catch-up ends after it has begun");
        let request = self.denied.take().expect("only a denied request needs a catch-up");
        let permitted = result.and_then(|()| self.authorize(cx, &request));
        self.execute(cx, request, permitted)
    }

    /// Continues the stream. Changes are read only if the client `has_room` for them.
    ///
    /// # Errors
    /// The refusal that ends the stream: the state cannot be read, or the login was revoked.
    pub fn step(&mut self, cx: &mut Context<'_>, has_room: bool) -> Result<WatchStep, Refusal> {
        if self.denied.is_some() && !std::mem::replace(&mut self.is_catching_up, true) {
            return Ok(WatchStep::CatchUp);
        }
        if self.ready.is_empty() {
            self.maybe_recheck(cx);
        }
        loop {
            if let Some(step) = self.ready.pop_front() {
                return Ok(step);
            }
            if self.unchecked_from.is_some() {
                return Ok(WatchStep::Yield);
            }
            if let Some(refusal) = self.revoked.take() {
                return Err(refusal);
            }
            match cx.state.watches.poll(self.id, cx.store, has_room)? {
                Polled::Watcher(id, Watched::Events { events, through }) => {
                    if let Some(responses) = self.on_events(cx, id, events, through) {
                        return Ok(WatchStep::Changes(responses));
                    }
                }
                Polled::Watcher(id, Watched::Compacted { revision }) => {
                    self.cancel_compacted(cx, id, Revision(revision));
                }
                Polled::Watcher(_, Watched::Nothing) => {}
                Polled::Large(id) => {
                    let compactions_max = cx.state.config.limits.response_compactions_max;
                    let watchers = &cx.state.watches.watchers;
                    if let Some(large) = watchers.begin_large(self.id.watcher(id), cx.store, compactions_max)
                    {
                        return Ok(WatchStep::ReadLarge(Box::new(large)));
                    }
                }
                Polled::History => return Ok(WatchStep::ReadHistory),
                Polled::Unfinished => return Ok(WatchStep::Yield),
                Polled::NoRoom => return Ok(WatchStep::Wait(cx.now + ROOM_PAUSE)),
                Polled::Synced if self.progress_asked > 0 && self.have_all_begun(cx) => {
                    self.progress_asked -= 1;
                    // Without watchers, no changes are recorded.
                    let seen = (!self.watches.is_empty()).then_some(cx.state.watches.watchers.seen());
                    return Ok(WatchStep::Notice(response(cx, NO_WATCHER, seen)));
                }
                Polled::Synced if cx.now >= self.progress_at => self.notify_progress(cx),
                Polled::Synced if self.progress_asked > 0 => {
                    return Ok(WatchStep::Wait(self.progress_at.min(cx.now + RETRY_PAUSE)));
                }
                Polled::Synced => return Ok(WatchStep::Wait(self.progress_at)),
            }
        }
    }

    /// Ends a part of a [`WatchStep::ReadLarge`]. Returns what to send, and true after the last part.
    pub fn on_part(
        &mut self,
        cx: &mut Context<'_>,
        large: &mut LargeRevision,
    ) -> (Option<LargeResponse>, bool) {
        let Some(Piece { events, rest_len, is_first }) = large.end_part() else { return (None, false) };
        let id = large.id.watch;
        let is_last = rest_len == 0;
        if is_last {
            cx.state.watches.watchers.end_large(large);
        }
        let Some(watch) = self.watches.get_mut(&id).filter(|_| !events.is_empty()) else {
            return (None, true);
        };
        watch.is_idle = false;

        let whole = WatchResponse { events, ..response(cx, id, Some(large.revision)) };
        let response = if watch.has_fragments {
            let mut parts = fragments(whole, cx.state.config.fragment_bytes_max);
            parts.iter_mut().for_each(|part| part.fragment |= !is_last);
            LargeResponse::Fragments(parts)
        } else if !is_first {
            let piece = WatchResponse { events: whole.events, ..WatchResponse::default() };
            LargeResponse::Piece(Response::WatchPiece { piece, whole_len: None })
        } else if let whole_len @ ..=MESSAGE_BYTES_MAX = whole.encoded_len() + rest_len {
            LargeResponse::Piece(Response::WatchPiece { piece: whole, whole_len: Some(whole_len as u32) })
        } else {
            // A watcher cannot ask for less than a revision, so a lower option does not apply to it.
            self.ready.push_back(WatchStep::Refused(Refusal::MESSAGE_TOO_LARGE));
            self.cancel(cx, id, reason_of(&Refusal::MESSAGE_TOO_LARGE));
            return (None, true);
        };
        (Some(response), is_last)
    }

    fn authorize(&self, cx: &Context<'_>, request: &RequestUnion) -> Result<(), Refusal> {
        let auth = cx.store.auth();
        match request {
            RequestUnion::CreateRequest(create) => {
                Ok(auth.check_read(self.login.user(auth)?, &create.key, &create.range_end)?)
            }
            // The response has the revision. A stream with watchers is permitted to know it.
            RequestUnion::ProgressRequest(_) if self.watches.is_empty() && auth.is_enabled() => {
                Ok(auth.check_user(self.login.user(auth)?)?)
            }
            RequestUnion::ProgressRequest(_) | RequestUnion::CancelRequest(_) => Ok(()),
        }
    }

    fn execute(
        &mut self,
        cx: &mut Context<'_>,
        request: RequestUnion,
        permitted: Result<(), Refusal>,
    ) -> Result<(), Refusal> {
        match (request, permitted) {
            (RequestUnion::CreateRequest(request), Ok(())) => self.create(cx, &request),
            // etcd's clients expect the refusal of a watcher in a response.
            (RequestUnion::CreateRequest(_), Err(refusal)) => {
                let reason = reason_of(&refusal);
                self.ready.push_back(WatchStep::Refused(refusal));
                self.refuse(cx, reason);
            }
            (_, Err(refusal)) => return Err(refusal),
            (RequestUnion::CancelRequest(cancel), Ok(())) => self.cancel(cx, cancel.watch_id, String::new()),
            (RequestUnion::ProgressRequest(_), Ok(())) => {
                self.progress_asked = self.progress_asked.saturating_add(1);
            }
        }
        Ok(())
    }

    fn create(&mut self, cx: &mut Context<'_>, request: &WatchCreateRequest) {
        let id = match self.choose_id(cx, request) {
            Ok(id) => id,
            Err(reason) => return self.refuse(cx, reason.to_owned()),
        };
        let added = cx.state.watches.watchers.add(self.id.watcher(id), request, cx.store);
        let watch =
            Watch { has_fragments: request.fragment, has_progress: request.progress_notify, is_idle: true };
        self.watches.insert(id, watch);
        self.notify(WatchResponse { created: true, ..response(cx, id, None) });
        if let Err(compacted) = added {
            self.cancel_compacted(cx, id, compacted);
        }
    }

    fn choose_id(&mut self, cx: &Context<'_>, request: &WatchCreateRequest) -> Result<i64, &'static str> {
        if request.start_revision < 0 {
            return Err(COMPACTED);
        }
        let is_from_key = *request.range_end == [0];
        if !request.range_end.is_empty() && !is_from_key && request.key >= request.range_end {
            return Err("mvcc: watcher range is empty");
        }
        let watchers = &cx.state.watches.watchers;
        let watchers_max = cx.state.config.watchers_max;
        if watchers.len() >= watchers_max || watchers.key_bytes() / WATCHED_BYTES >= watchers_max {
            let reason = "this member has reached watchers-max: use another member, or raise it";
            self.ready.push_back(WatchStep::Refused(Refusal::exhausted(Limit::Watchers, reason)));
            return Err(reason);
        }
        if !self.has_room_for_watcher {
            let reason = "this client's watchers exceed its share of the member's memory: use another \
                          member, or raise `memory`";
            let refusal = Refusal::new(Code::ResourceExhausted, reason).at_option("memory");
            self.ready.push_back(WatchStep::Refused(refusal));
            return Err(reason);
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

    /// Returns a watcher's changes as responses.
    fn on_events(
        &mut self,
        cx: &mut Context<'_>,
        id: i64,
        events: Vec<Event>,
        through: i64,
    ) -> Option<Vec<WatchResponse>> {
        let response = WatchResponse { events, ..response(cx, id, Some(through)) };
        let watch = self.watches.get_mut(&id)?;
        watch.is_idle = false;
        Some(match watch.has_fragments {
            true => fragments(response, cx.state.config.fragment_bytes_max),
            false => vec![response],
        })
    }

    /// Checks the next watchers if users or roles have changed, and cancels those that are not permitted.
    fn maybe_recheck(&mut self, cx: &mut Context<'_>) {
        let auth = cx.store.auth();
        if std::mem::replace(&mut self.checked, auth.checked()) != auth.checked() {
            self.unchecked_from = auth.is_enabled().then_some(i64::MIN);
        }
        let Some(first) = self.unchecked_from else { return };

        let user = self.login.user(auth).and_then(|user| auth.check_user(user).map(|()| user));
        let mut ids = self.watches.range(first..).map(|(id, _)| *id);
        let mut refused = Vec::new();
        for id in ids.by_ref().take(RECHECKED_AT_ONCE) {
            // A watcher without keys has met a compaction, and receives only that notice.
            let Some((key, end)) = cx.state.watches.watchers.keys_of(self.id.watcher(id)) else { continue };
            let permitted = user.clone().and_then(|user| auth.check_read(user, &key, &end));
            refused.extend(permitted.err().map(|error| (id, Refusal::from(error))));
        }
        self.unchecked_from = ids.next();

        let Some((_, refusal)) = refused.first() else { return };
        self.ready.push_back(WatchStep::Refused(refusal.clone()));
        self.revoked = user.err().map(Refusal::from);
        for (id, refusal) in refused {
            self.cancel(cx, id, reason_of(&refusal));
        }
    }

    fn refuse(&mut self, cx: &Context<'_>, cancel_reason: String) {
        let response = response(cx, NO_WATCHER, None);
        self.notify(WatchResponse { created: true, canceled: true, cancel_reason, ..response });
    }

    /// Ends a watcher. As in etcd, there is no response if it does not exist.
    fn cancel(&mut self, cx: &mut Context<'_>, id: i64, cancel_reason: String) {
        if self.watches.remove(&id).is_some() {
            cx.state.watches.remove(self.id, id);
            self.notify(WatchResponse { canceled: true, cancel_reason, ..response(cx, id, None) });
        }
    }

    fn cancel_compacted(&mut self, cx: &Context<'_>, id: i64, Revision(compact_revision): Revision) {
        self.watches.remove(&id);
        let cancel_reason = COMPACTED.to_owned();
        self.notify(WatchResponse {
            canceled: true,
            compact_revision,
            cancel_reason,
            ..response(cx, id, None)
        });
    }

    fn notify(&mut self, response: WatchResponse) {
        self.ready.push_back(WatchStep::Notice(response));
    }

    /// Reports the progress of the watchers that had no changes since the last time. None is behind.
    fn notify_progress(&mut self, cx: &Context<'_>) {
        self.progress_at = cx.now + cx.state.config.progress_interval;
        let seen = cx.state.watches.watchers.seen();
        let have_all_begun = self.have_all_begun(cx);
        for (id, watch) in self.watches.iter_mut().filter(|(_, watch)| watch.has_progress) {
            if watch.is_idle && have_all_begun {
                self.ready.push_back(WatchStep::Notice(response(cx, *id, Some(seen))));
            }
            watch.is_idle = true;
        }
    }

    /// True unless a watcher begins at a revision that this member has not reached. A client resumes after
    /// a progress notification, so none may be sent until then.
    fn have_all_begun(&self, cx: &Context<'_>) -> bool {
        !cx.state.watches.has_future(self.id)
    }
}

/// Creates a response without content. Its revision is the current one, unless another one is given.
fn response(cx: &Context<'_>, watch_id: i64, revision: Option<i64>) -> WatchResponse {
    let header = revision.map_or_else(|| cx.header(), |revision| cx.header_at(revision));
    WatchResponse { header: Some(header), watch_id, ..WatchResponse::default() }
}

/// Returns the text of an error in Go, as in etcd. Its clients compare it.
fn reason_of(Refusal { code, message, .. }: &Refusal) -> String {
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
    use crate::proto::mvccpb::KeyValue;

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
