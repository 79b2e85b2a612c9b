//! Reads and writes of keys outside of transactions, and watches.

use crate::client::{after, back_off};
use crate::mirror::Mirror;
use crate::request::{Effect, millis};
use crate::watch::{Source, follow};
use crate::{Client, Error, ErrorCode, Request, Result, new_key, segment};
use futures_util::{Stream, TryStreamExt, future, stream};
use http::Method;
use serde::Serialize;
use serde::de::IgnoredAny;
use std::collections::BTreeMap;
use std::time::Duration;
use synod_api::keyspaces::{
    Batch, Condition, Consistency, CreateKeyspace, DEFAULT, Entry, KeyChanges, KeyPage, KeyRead, Kind,
    Scalar, Write, Written,
};
use synod_api::{Text, header};
use tokio::time::Instant;

/// Number of keys in the first page of a scan. It is small, because the caller may not want all.
const FIRST_PAGE_KEYS: usize = 100;
/// Number of keys in other pages. It is the API's limit.
const PAGE_KEYS: usize = 1_000;
/// Number of keys that one request deletes. It is below the default of `txn-ops-max`.
const DELETED_KEYS_MAX: usize = 100;

/// Keyspaces.
impl Client {
    /// Creates a keyspace unless it exists with this model, and begins a session with it.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn create_keyspace(&self, name: &str, model: Consistency) -> Result<Keyspace> {
        let keyspace = self.keyspace(name);
        let request = Request::new(Method::PUT, &keyspace.path).json(&CreateKeyspace::from(model));
        self.without_sequencer().call::<IgnoredAny>(&request.effect(Effect::Idempotent)).await?;
        Ok(keyspace)
    }

    /// Begins a session with the linearizable keyspace `default`, which every cluster has.
    pub fn default_keyspace(&self) -> Keyspace {
        self.keyspace(DEFAULT)
    }

    /// Begins a session with a keyspace.
    pub fn keyspace(&self, name: &str) -> Keyspace {
        let path = format!("/v1/keyspaces/{}", segment(name));
        Keyspace { client: self.clone(), path, is_weak: false, consistency: None, session: None }
    }
}

/// A session with a keyspace. Unless the level is eventual, reads include the session's writes and never go
/// back in time, even after a failover.
///
/// A session has one request at a time. For concurrent requests, clone it.
#[derive(Clone, Debug)]
pub struct Keyspace {
    /// Level of reads, if it is weaker than the keyspace's model.
    pub consistency: Option<Consistency>,
    /// Token of the session, which every call updates. Another client can continue the session with a copy.
    pub session: Option<String>,
    client: Client,
    path: String,
    /// True once the keyspace has refused an idempotency key.
    is_weak: bool,
}

/// Concurrent values of a key.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Siblings {
    /// The values.
    pub values: Vec<Text>,
    context: Option<String>,
}

impl Keyspace {
    /// Returns the value of a key, if it exists.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn get(&mut self, key: &str) -> Result<Option<Text>> {
        Ok(self.read(key, Kind::Register).await?.entry.text().cloned())
    }

    /// Returns the TTL that the last write of a key has set, or `None` if it has none.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn ttl(&mut self, key: &str) -> Result<Option<Duration>> {
        Ok(self.read(key, Kind::Register).await?.entry.ttl_ms.map(Duration::from_millis))
    }

    /// Sets the value of a key, and removes its TTL.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn put(&mut self, key: &str, value: impl Into<Text>) -> Result<()> {
        self.write(key, &Write::put(value)).await.map(drop)
    }

    /// Sets the value of a key, which is deleted after `ttl` or a little later. The same call renews it.
    ///
    /// # Errors
    /// As [`Client::call`]. Causal and eventual keyspaces refuse it.
    pub async fn put_with_ttl(&mut self, key: &str, value: impl Into<Text>, ttl: Duration) -> Result<()> {
        self.write(key, &Write { ttl_ms: Some(millis(ttl)), ..Write::put(value) }).await.map(drop)
    }

    /// Sets the value of a key if it has the expected one, or does not exist if that is `None`. Returns true
    /// if it has written.
    ///
    /// # Errors
    /// As [`Client::call`]. Causal and eventual keyspaces refuse it.
    pub async fn put_if(
        &mut self,
        key: &str,
        expected: Option<Text>,
        value: impl Into<Text>,
        ttl: Option<Duration>,
    ) -> Result<bool> {
        let condition = Some(Condition { value: expected });
        match self.write(key, &Write { condition, ttl_ms: ttl.map(millis), ..Write::put(value) }).await {
            Err(error) if error.code() == Some(ErrorCode::Precondition) => Ok(false),
            written => written.map(|_| true),
        }
    }

    /// Deletes a key, if it exists.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn delete(&mut self, key: &str) -> Result<()> {
        self.write(key, &Write::delete()).await.map(drop)
    }

    /// Deletes the keys with a prefix, and returns their number. Counters, sets and siblings stay.
    ///
    /// This takes several requests and is not atomic, so keys that are written concurrently may remain.
    ///
    /// # Errors
    /// As [`Client::call`]. It is [`Error::OutcomeUnknown`] if some keys were already deleted.
    pub async fn delete_prefix(&mut self, prefix: &str) -> Result<usize> {
        let mut deleted = 0;
        let mut last = Text::default();
        loop {
            match self.delete_page(prefix, &last).await {
                Ok(mut keys) => {
                    deleted += keys.len();
                    let Some(key) = keys.pop() else { return Ok(deleted) };
                    last = key;
                }
                Err(error) if deleted == 0 => return Err(error),
                Err(error) => {
                    return Err(Error::OutcomeUnknown(format!("after {deleted} deleted keys: {error}")));
                }
            }
        }
    }

    /// Returns the keys with a prefix and their values in order. Counters, sets and siblings are left out.
    ///
    /// In a linearizable or sequential keyspace, all are from one state, unless the level is eventual.
    /// The stream ends after an error.
    pub fn scan<'a>(
        &'a mut self,
        prefix: &str,
    ) -> impl Stream<Item = Result<(Text, Text)>> + Send + Unpin + use<'a> {
        self.entries(prefix, Some(Kind::Register)).try_filter_map(|entry| future::ok(pair(&entry)))
    }

    /// Returns the value of a key now, and again whenever it has changed. The stream may skip values, but
    /// never misses the latest one.
    ///
    /// After the first value, it waits through outages. It ends only after an error, such as a revoked
    /// permission. Causal and eventual keyspaces cannot be watched.
    pub fn watch(&self, key: &str) -> impl Stream<Item = Result<Option<Text>>> + Send + Unpin + use<> {
        follow(WatchedKey { keyspace: self.clone(), key: key.to_owned() })
    }

    /// Like [`Keyspace::watch`], for all keys with a prefix. After the first state, only changes are
    /// transferred.
    pub fn watch_prefix(
        &self,
        prefix: &str,
    ) -> impl Stream<Item = Result<BTreeMap<Text, Text>>> + Send + Unpin + use<> {
        let path = format!("changes?prefix={}", segment(prefix));
        let watched = WatchedPrefix { keyspace: self.clone(), path, mirror: Mirror::default() };
        Box::pin(stream::try_unfold(watched, |mut watched| async move {
            Ok(Some((watched.next_state().await?, watched)))
        }))
    }

    /// Returns a counter of a causal or eventual keyspace.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn counter(&mut self, key: &str) -> Result<i64> {
        Ok(match self.read(key, Kind::Counter).await?.entry.value.flatten() {
            Some(Scalar::Number(sum)) => sum,
            _ => 0,
        })
    }

    /// Adds to a counter.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn increment(&mut self, key: &str, by: i64) -> Result<()> {
        self.write(key, &Write { add: Some(by), ..Write::of_kind(Kind::Counter) }).await.map(drop)
    }

    /// Returns a set of a causal or eventual keyspace.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn elements(&mut self, key: &str) -> Result<Vec<Text>> {
        Ok(self.read(key, Kind::Set).await?.entry.elements.unwrap_or_default())
    }

    /// Inserts an element into a set.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn insert(&mut self, key: &str, element: impl Into<Text>) -> Result<()> {
        self.write(key, &Write { insert: Some(vec![element.into()]), ..Write::of_kind(Kind::Set) })
            .await
            .map(drop)
    }

    /// Removes an element from a set. A concurrent insertion wins.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn remove(&mut self, key: &str, element: impl Into<Text>) -> Result<()> {
        self.write(key, &Write { remove: Some(vec![element.into()]), ..Write::of_kind(Kind::Set) })
            .await
            .map(drop)
    }

    /// Returns the concurrent values of a key in a causal or eventual keyspace.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn siblings(&mut self, key: &str) -> Result<Siblings> {
        let Entry { values, context, .. } = self.read(key, Kind::Siblings).await?.entry;
        Ok(Siblings { values: values.unwrap_or_default(), context })
    }

    /// Replaces the siblings that a read has returned. Concurrent values stay.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn replace(&mut self, key: &str, seen: &Siblings, value: impl Into<Text>) -> Result<()> {
        let kind = Some(Kind::Siblings.to_string());
        self.write(key, &Write { kind, context: seen.context.clone(), ..Write::put(value) }).await.map(drop)
    }
}

/// Requests with the types of [`synod_api`], for tools that handle all data types alike.
impl Keyspace {
    /// Reads a key.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn read(&mut self, key: &str, kind: Kind) -> Result<KeyRead> {
        self.read_key(key, kind, None).await
    }

    /// Writes a key.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn write(&mut self, key: &str, write: &Write) -> Result<Written> {
        self.change(Method::PUT, &format!("keys/{}", segment(key)), write).await
    }

    /// Like [`Keyspace::scan`], for one data type or for all.
    pub fn entries<'a>(
        &'a mut self,
        prefix: &str,
        kind: Option<Kind>,
    ) -> impl Stream<Item = Result<Entry>> + Send + Unpin + use<'a> {
        let kind = kind.map(|kind| format!("&kind={kind}")).unwrap_or_default();
        let query = format!("prefix={}{kind}", segment(prefix));
        let first = Some(format!("{query}&limit={FIRST_PAGE_KEYS}"));
        let pages = stream::try_unfold((self, query, first), |(keyspace, query, next)| async move {
            let Some(next) = next else { return Ok::<_, Error>(None) };
            let page = keyspace.read_page(&next).await?;
            let next = next_query(&query, &page);
            Ok(Some((stream::iter(page.keys.into_iter().map(Ok)), (keyspace, query, next))))
        });
        Box::pin(pages.try_flatten())
    }

    async fn read_key(&mut self, key: &str, kind: Kind, since: Option<&str>) -> Result<KeyRead> {
        let request = self.request(Method::GET, &format!("keys/{}?kind={kind}", segment(key)));
        let read: KeyRead = self.client.read_since(request, since).await?;
        self.advance(read.session.clone());
        Ok(read)
    }

    async fn read_page(&mut self, query: &str) -> Result<KeyPage> {
        let request = self.request(Method::GET, &format!("keys?{query}"));
        let page: KeyPage = self.client.call(&request).await?;
        self.advance(page.session.clone());
        Ok(page)
    }

    /// Deletes the first keys after `last`, and returns them.
    async fn delete_page(&mut self, prefix: &str, last: &Text) -> Result<Vec<Text>> {
        let range = format!("prefix={}&start-after={}", segment(prefix), segment(&last.0));
        let page = self.read_page(&format!("{range}&kind=register&limit={DELETED_KEYS_MAX}")).await?;
        let keys: Vec<Text> = page.keys.into_iter().map(|entry| entry.key).collect();
        if !keys.is_empty() {
            let writes = keys.iter().map(|key| Write { key: Some(key.clone()), ..Write::delete() }).collect();
            self.change(Method::POST, "batch", &Batch { writes }).await?;
        }
        Ok(keys)
    }

    async fn change(
        &mut self,
        method: Method,
        path: &str,
        body: &(impl Serialize + Sync),
    ) -> Result<Written> {
        let deadline = after(self.client.timeout);
        let mut conflicts = 0;
        let written: Written = loop {
            let request = self.request(method.clone(), path).json(body);
            let request = if self.is_weak { request } else { request.idempotency_key(&new_key()) };
            match self.client.call_until(&request, deadline).await {
                Err(error) if !self.is_weak && error.code() == Some(ErrorCode::IdempotencyNotHere) => {
                    self.is_weak = true
                }
                // The refusal is the outcome of that idempotency key, so the retry gets a new one.
                Err(error) if error.code() == Some(ErrorCode::Locked) => {
                    conflicts += 1;
                    back_off(conflicts, deadline).await;
                    if Instant::now() >= deadline {
                        return Err(error);
                    }
                }
                result => break result?,
            }
        };
        self.advance(written.session.clone());
        Ok(written)
    }

    fn request(&self, method: Method, path: &str) -> Request {
        let level = self.consistency.filter(|_| method == Method::GET).map(Consistency::name);
        Request::new(method, format!("{}/{path}", self.path))
            .header(header::SESSION, self.session.as_deref())
            .header(header::CONSISTENCY, level)
    }

    fn advance(&mut self, session: Option<String>) {
        self.session = session.or(self.session.take());
    }
}

struct WatchedKey {
    keyspace: Keyspace,
    key: String,
}

impl Source for WatchedKey {
    type State = Option<Text>;

    async fn read(&mut self, since: Option<&str>) -> Result<(Self::State, String)> {
        let read = self.keyspace.read_key(&self.key, Kind::Register, since).await?;
        Ok((read.entry.text().cloned(), read.version.ok_or_else(cannot_watch)?))
    }
}

struct WatchedPrefix {
    keyspace: Keyspace,
    path: String,
    mirror: Mirror,
}

impl WatchedPrefix {
    /// Returns the first state, or waits for one that differs from the last.
    async fn next_state(&mut self) -> Result<BTreeMap<Text, Text>> {
        let is_first = self.mirror.next.is_none();
        loop {
            let after = self.mirror.next.as_ref().map(|next| format!("&after={}", segment(next)));
            let request =
                self.keyspace.request(Method::GET, &(self.path.clone() + &after.unwrap_or_default()));
            let client = &self.keyspace.client;
            let response =
                if is_first { client.call(&request).await } else { client.long_poll(request).await };
            let mut page: KeyChanges = match response {
                Err(Error::Unavailable(_)) if !is_first => continue,
                Err(error) if error.code() == Some(ErrorCode::Since) => return Err(cannot_watch()),
                page => page?,
            };

            let is_complete = !page.more;
            self.keyspace.advance(page.session.take());
            self.mirror.apply(page);
            if is_complete && (self.mirror.take_changed() || is_first) {
                return Ok(self.mirror.keys.clone());
            }
        }
    }
}

fn next_query(query: &str, page: &KeyPage) -> Option<String> {
    let after = page.next.as_ref().filter(|_| page.more)?;
    Some(format!("{query}&limit={PAGE_KEYS}&after={}", segment(after)))
}

fn pair(entry: &Entry) -> Option<(Text, Text)> {
    Some((entry.key.clone(), entry.text()?.clone()))
}

fn cannot_watch() -> Error {
    Error::Invalid(
        "causal and eventual reads cannot wait for changes: use a stronger keyspace or level".into(),
    )
}
