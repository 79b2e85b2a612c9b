//! Keys of causal and eventual keyspaces. This member serves them alone.

use super::super::prelude::*;
use super::{Change, KeyWrite, LIST_BYTES_MAX, List, Target, continue_session, session_token};
use crate::member::session::seal_of_shown;
use crate::member::weak::WeakTicket;
use bytes::Bytes;
use synod_api::Text;
use synod_api::keyspaces::{Entry, KeyPage, KeyRead, Scalar, Written};
use synod_keyspaces::session::{Seal, SessionError, from_text, to_text};
use synod_keyspaces::weak::WeakError;
use synod_keyspaces::weak::host::{WeakRequest, WeakResponse};
use synod_keyspaces::{Keyspace, Limit, Model};
use synod_protocols::Wire;
use synod_protocols::weak::store::Store;
use synod_protocols::weak::token::open;
use synod_protocols::weak::{Content, KeyspaceId, Kind, Name, Refusal, Write};

/// A request's session, if its keyspace has sessions.
///
/// A request with the eventual level on a causal keyspace does not wait for the session's token. It gets the
/// same token back, so its result does not count as seen by the session.
struct Session {
    token: Option<Bytes>,
    waits: bool,
}

impl Session {
    fn of(cx: &Context<'_, '_>, Target { space, level }: &Target) -> Result<Session, ApiError> {
        let token = session_token(cx).map(from_text).transpose()?;
        if space.model == Model::Eventual && token.is_some() {
            return Err(refusal(Refusal::NoSessions));
        }
        let waits = *level == Model::Causal;
        if let Some(token) = token.as_ref().filter(|_| !waits) {
            // Verify the token before returning it.
            let Seal { secret, cluster } = seal_of_shown(cx)?;
            open(token, secret, cluster, KeyspaceId(space.id.0)).map_err(SessionError::Token)?;
        }
        Ok(Session { token, waits })
    }

    /// Returns the token that the replica must wait for.
    fn awaited(&self) -> Option<Bytes> {
        self.token.clone().filter(|_| self.waits)
    }

    /// Returns a read of an arbitrary object, which waits for the session's updates and yields a new token.
    fn barrier(&self) -> WeakRequest {
        WeakRequest::Read {
            token: self.awaited(),
            name: Name { kind: Kind::Register, key: Bytes::from("-") },
        }
    }

    /// Returns the token for the response.
    fn next(&self, cx: &mut Context<'_, '_>, issued: Option<Bytes>) -> Option<String> {
        let kept = self.token.clone().filter(|_| !self.waits);
        continue_session(cx, kept.or(issued).map(|token| to_text(&token)))
    }
}

pub(super) fn read(cx: &mut Context<'_, '_>, target: &Target, kind: Kind, key: Bytes) -> Handled<KeyRead> {
    let session = Session::of(cx, target)?;
    let consistency = in_api(target.level);
    let name = Name { kind, key };
    let request = WeakRequest::Read { token: session.awaited(), name: name.clone() };
    ask(cx, &target.space, request)?.map(move |cx, response| {
        let WeakResponse { content, token } = response?;
        let entry = entry((name, content.expect("a read returns its object")));
        Ok(KeyRead { entry, consistency, version: None, session: session.next(cx, token) })
    })
}

pub(super) fn list(cx: &mut Context<'_, '_>, target: Target, list: List) -> Handled<KeyPage> {
    let session = Session::of(cx, &target)?;
    let after = list.after.clone().map(Name::from_bytes).transpose().map_err(|_| invalid_after())?;
    // Objects are sorted by kind, and keys are never empty.
    let after = after.max(list.kind.map(|kind| Name { kind, key: list.start_after.clone() }));

    // The first barrier waits for the session, and the second one's token covers everything that is listed.
    let mut caught_up = ask(cx, &target.space, session.barrier())?.map(|_, response| Ok(response?))?;
    let mut listed = None;
    let mut covered = None;
    Ok(Wait::new(move |cx| {
        ready!(caught_up.result(cx))?;
        let begin = || {
            listed = Some(page(&list, target.level, store(cx, &target.space)?, after.as_ref()));
            ask(cx, &target.space, session.barrier())
        };
        let token = ready!(begun(&mut covered, begin)?.poll(cx))??.token;
        let page = listed.take().expect("it precedes the second barrier");
        Poll::Ready(Ok(KeyPage { session: session.next(cx, token), ..page }))
    }))
}

pub(super) fn write(cx: &mut Context<'_, '_>, target: Target, writes: &[KeyWrite]) -> Handled<Written> {
    if writes.iter().any(KeyWrite::is_conditional) {
        let Keyspace { name, model, .. } = target.space;
        let why = format!(
            "the keyspace `{name}` is {model}, so no member knows the current value for \"if\": use a \
             linearizable keyspace"
        );
        return Err(bad_request(ErrorCode::IfNotHere, why).into());
    }

    let session = Session::of(cx, &target)?;
    let written = writes.len();
    let mut updates = updates(writes).into_iter();
    let first = WeakRequest::Write { token: session.awaited(), writes: updates.next().unwrap_or_default() };
    let mut pending = ask(cx, &target.space, first)?;
    let mut completed = 0;
    Ok(Wait::new(move |cx| {
        loop {
            let token = ready!(pending.poll(cx))?.map_err(|error| failure_after(completed, error))?.token;
            completed += 1;
            let Some(writes) = updates.next() else {
                return Poll::Ready(Ok(Written { written, version: None, session: session.next(cx, token) }));
            };
            pending = ask(cx, &target.space, WeakRequest::Write { token, writes })?;
        }
    }))
}

/// True if this member sees any keys in the keyspace. Fails if its replica is not complete.
pub(in super::super) fn holds_keys(cx: &Context<'_, '_>, space: &Keyspace) -> Result<bool, WeakError> {
    Ok(store(cx, space)?.shown(b"", None).next().is_some())
}

/// Returns the objects, for a read without a session.
pub(in super::super) fn store<'a>(cx: &'a Context<'_, '_>, space: &Keyspace) -> Result<&'a Store, WeakError> {
    let replica = cx.services.weak.host().replica(space.id).ok_or(WeakError::NotHere)?.state();
    replica.may_read().map_err(WeakError::Refused)?;
    Ok(replica.store())
}

pub(in super::super) fn ask(
    cx: &mut Context<'_, '_>,
    space: &Keyspace,
    request: WeakRequest,
) -> Handled<Result<WeakResponse, WeakError>> {
    match WeakTicket::begin(cx.member, space.id, request) {
        Ok(ticket) => Ok(Wait::new(move |cx| ticket.poll(cx.member).map(Ok))),
        Err(error) => done(Err(error)),
    }
}

fn page(list: &List, level: Model, store: &Store, after: Option<&Name>) -> KeyPage {
    let is_listed = |name: &&Name| list.kind.is_none_or(|kind| kind == name.kind);
    let mut names = store.shown(&list.prefix, after).take_while(is_listed).peekable();
    // An object may be large, so none is read once the page is full.
    let mut objects = Vec::new();
    let mut bytes = 0;
    while let Some(name) = names.next_if(|_| objects.len() < list.limit && bytes <= LIST_BYTES_MAX) {
        let content = store.read(name);
        bytes += name.key.len() + size(&content);
        objects.push((name.clone(), content));
    }
    let is_cut = list.truncate(&mut objects, |(name, content)| name.key.len() + size(content));
    let more = is_cut || names.peek().is_some();
    KeyPage {
        more,
        next: objects.last().filter(|_| more).map(|(last, _)| to_text(&last.to_bytes())),
        keys: objects.into_iter().map(entry).collect(),
        consistency: in_api(level),
        version: None,
        session: None,
    }
}

fn entry((name, content): (Name, Content)) -> Entry {
    let entry = Entry { key: name.key.into(), kind: Some(in_api(name.kind)), ..Entry::default() };
    match content {
        Content::Value(value) => Entry { value: Some(value.map(Text).map(Scalar::Text)), ..entry },
        Content::Sum(sum) => Entry { value: Some(Some(Scalar::Number(sum))), ..entry },
        Content::Elements(elements) => {
            Entry { elements: Some(elements.into_iter().map(Text).collect()), ..entry }
        }
        Content::Siblings(siblings) => {
            let (dots, values): (Vec<_>, _) =
                siblings.into_iter().map(|(dot, value)| (dot, Text(value))).unzip();
            Entry { values: Some(values), context: Some(to_text(&dots.to_bytes())), ..entry }
        }
    }
}

/// Converts writes to updates of the replica. This is one update, except for a write that changes several
/// elements of a set: an update can change only one.
fn updates(writes: &[KeyWrite]) -> Vec<Vec<Write>> {
    if let [KeyWrite { key, change: Change::Set { insert, remove }, .. }] = writes {
        let insert =
            insert.iter().map(|element| Write::Insert { key: key.clone(), element: element.clone() });
        let remove =
            remove.iter().map(|element| Write::Remove { key: key.clone(), element: element.clone() });
        return insert.chain(remove).map(|write| vec![write]).collect();
    }
    let write = |KeyWrite { key, change, .. }: &KeyWrite| {
        let key = key.clone();
        match change.clone() {
            Change::Put(Some(value)) => Write::Put { key, value },
            Change::Put(None) => Write::Delete { key },
            Change::Siblings { seen, value } => Write::Replace { key, siblings: seen, value },
            Change::Add(units) => Write::Add { key, units },
            Change::Set { insert, remove } => match insert.into_iter().next() {
                Some(element) => Write::Insert { key, element },
                None => Write::Remove { key, element: remove.into_iter().next().unwrap_or_default() },
            },
        }
    };
    vec![writes.iter().map(write).collect()]
}

fn size(content: &Content) -> usize {
    match content {
        Content::Value(value) => value.as_ref().map_or(0, Bytes::len),
        Content::Siblings(siblings) => siblings.iter().map(|(_, value)| value.len()).sum(),
        Content::Elements(elements) => elements.iter().map(Bytes::len).sum(),
        Content::Sum(_) => 8,
    }
}

/// Converts the error of an update that followed `done` others of the same request.
fn failure_after(done: usize, error: WeakError) -> ApiError {
    let (why, limit) = match error {
        _ if done == 0 => return error.into(),
        WeakError::Refused(why) => (why.to_string(), limit_of(&why)),
        _ => ("the keyspace stopped answering: repeat the request".to_owned(), None),
    };
    // Other codes promise that nothing was done.
    let text = format!("{done} of the elements were changed, and then {why}");
    ApiError::new(StatusCode::GATEWAY_TIMEOUT, ErrorCode::UnknownOutcome, text).maybe_at(limit)
}

fn refusal(why: Refusal) -> ApiError {
    let (status, code) = match why {
        Refusal::Token(error) => return SessionError::Token(error).into(),
        Refusal::NoSessions => (StatusCode::BAD_REQUEST, ErrorCode::NoSessions),
        Refusal::Empty => (StatusCode::BAD_REQUEST, ErrorCode::Empty),
        Refusal::Twice { .. } => (StatusCode::BAD_REQUEST, ErrorCode::Twice),
        Refusal::TooLarge { .. } => (StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge),
        Refusal::Busy => (StatusCode::TOO_MANY_REQUESTS, ErrorCode::Busy),
        Refusal::Full => (StatusCode::INSUFFICIENT_STORAGE, ErrorCode::DiskFull),
        Refusal::OverQuota { .. } | Refusal::NoRoom => {
            (StatusCode::INSUFFICIENT_STORAGE, ErrorCode::KeyspaceFull)
        }
        Refusal::Behind { .. } => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Behind),
        Refusal::Joining => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Joining),
        Refusal::Damaged => (StatusCode::SERVICE_UNAVAILABLE, ErrorCode::Damaged),
        Refusal::Removed
        | Refusal::WasMember
        | Refusal::NoMember
        | Refusal::LastMember
        | Refusal::RosterFull => (StatusCode::CONFLICT, ErrorCode::Refused),
    };
    ApiError::new(status, code, why.to_string()).maybe_at(limit_of(&why))
}

fn limit_of(why: &Refusal) -> Option<&'static str> {
    match why {
        Refusal::TooLarge { .. } => Some(Limit::RequestSize.name()),
        Refusal::Busy => Some(Limit::Requests.name()),
        Refusal::Full => Some(crate::member::Limit::DiskReserve.name()),
        Refusal::OverQuota { .. } => Some(Limit::WeakQuota.name()),
        Refusal::NoRoom => Some(crate::member::Limit::Memory.name()),
        _ => None,
    }
}

impl From<WeakError> for ApiError {
    fn from(error: WeakError) -> ApiError {
        match error {
            WeakError::Refused(why) => refusal(why),
            WeakError::TimedOut => ApiError::unknown_outcome("no response in time"),
            WeakError::NotHere => unavailable(
                ErrorCode::NotStarted,
                "the keyspace has not started on this member yet: try again in a moment, or use another \
                 member",
            ),
        }
    }
}
