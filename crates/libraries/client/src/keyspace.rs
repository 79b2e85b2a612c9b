//! Reads and writes of single keys.

use crate::client::{after, back_off};
use crate::request::Effect;
use crate::{Client, Request, Result, new_key, segment};
use http::Method;
use serde::de::IgnoredAny;
use synod_api::keyspaces::{
    Consistency, CreateKeyspace, Entry, KeyPage, KeyRead, Kind, Scalar, Write, Written,
};
use synod_api::{Text, header};
use tokio::time::Instant;

/// Keyspaces.
impl Client {
    /// Creates a keyspace unless it exists with this model, and begins a session with it.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn create_keyspace(&self, name: &str, model: Consistency) -> Result<Keyspace> {
        let keyspace = self.keyspace(name);
        let request = Request::new(Method::PUT, &keyspace.path).json(&CreateKeyspace::from(model));
        self.call::<IgnoredAny>(&request.effect(Effect::Idempotent)).await?;
        Ok(keyspace)
    }

    /// Begins a session with a keyspace.
    pub fn keyspace(&self, name: &str) -> Keyspace {
        let path = format!("/v1/keyspaces/{}", segment(name));
        Keyspace { client: self.clone(), path, is_weak: false, consistency: None, session: None }
    }
}

/// A session with a keyspace. Unless the level is eventual, reads include the session's writes and never go
/// back in time, even after a failover.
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
        Ok(self.read(key, Kind::Register).await?.text().cloned())
    }

    /// Sets the value of a key.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn put(&mut self, key: &str, value: impl Into<Text>) -> Result<()> {
        self.write(key, Write::put(value)).await
    }

    /// Deletes a key, if it exists.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn delete(&mut self, key: &str) -> Result<()> {
        self.write(key, Write::delete()).await
    }

    /// Returns the keys with a prefix and their values in order. Counters, sets and siblings are left out.
    ///
    /// In a linearizable or sequential keyspace, all pages show one state, unless the level is eventual.
    pub fn scan(&mut self, prefix: &str) -> Scan<'_> {
        let first = format!("keys?limit=1000&prefix={}", segment(prefix));
        Scan { keyspace: self, next: Some(first.clone()), first, page: Vec::new().into_iter() }
    }

    /// Returns a counter of a causal or eventual keyspace.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn counter(&mut self, key: &str) -> Result<i64> {
        Ok(match self.read(key, Kind::Counter).await?.value.flatten() {
            Some(Scalar::Number(sum)) => sum,
            _ => 0,
        })
    }

    /// Adds to a counter.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn increment(&mut self, key: &str, by: i64) -> Result<()> {
        self.write(key, Write { add: Some(by), ..Write::of_kind(Kind::Counter) }).await
    }

    /// Returns a set of a causal or eventual keyspace.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn elements(&mut self, key: &str) -> Result<Vec<Text>> {
        Ok(self.read(key, Kind::Set).await?.elements.unwrap_or_default())
    }

    /// Inserts an element into a set.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn insert(&mut self, key: &str, element: impl Into<Text>) -> Result<()> {
        self.write(key, Write { insert: Some(vec![element.into()]), ..Write::of_kind(Kind::Set) }).await
    }

    /// Removes an element from a set. A concurrent insertion wins.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn remove(&mut self, key: &str, element: impl Into<Text>) -> Result<()> {
        self.write(key, Write { remove: Some(vec![element.into()]), ..Write::of_kind(Kind::Set) }).await
    }

    /// Returns the concurrent values of a key in a causal or eventual keyspace.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn siblings(&mut self, key: &str) -> Result<Siblings> {
        let Entry { values, context, .. } = self.read(key, Kind::Siblings).await?;
        Ok(Siblings { values: values.unwrap_or_default(), context })
    }

    /// Replaces the siblings that a read has returned. Concurrent values stay.
    ///
    /// # Errors
    /// As [`Client::call`].
    pub async fn replace(&mut self, key: &str, seen: &Siblings, value: impl Into<Text>) -> Result<()> {
        let kind = Some(Kind::Siblings.to_string());
        self.write(key, Write { kind, context: seen.context.clone(), ..Write::put(value) }).await
    }

    async fn read(&mut self, key: &str, kind: Kind) -> Result<Entry> {
        let request = self.request(Method::GET, &format!("keys/{}?kind={kind}", segment(key)));
        let KeyRead { entry, session, .. } = self.client.call(&request).await?;
        self.advance(session);
        Ok(entry)
    }

    async fn write(&mut self, key: &str, write: Write) -> Result<()> {
        let deadline = after(self.client.timeout);
        let mut conflicts = 0;
        let written: Written = loop {
            let request = self.request(Method::PUT, &format!("keys/{}", segment(key))).json(&write);
            let request = if self.is_weak { request } else { request.idempotency_key(&new_key()) };
            match self.client.call_until(&request, deadline).await {
                Err(error) if !self.is_weak && error.code() == Some("idempotency-not-here") => {
                    self.is_weak = true
                }
                // The refusal is the outcome of that idempotency key, so the retry gets a new one.
                Err(error) if error.code() == Some("locked") => {
                    conflicts += 1;
                    back_off(conflicts, deadline).await;
                    if Instant::now() >= deadline {
                        return Err(error);
                    }
                }
                result => break result?,
            }
        };
        self.advance(written.session);
        Ok(())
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

/// Iterator of [`Keyspace::scan`], which fetches one page at a time.
#[derive(Debug)]
pub struct Scan<'a> {
    keyspace: &'a mut Keyspace,
    /// Paths of the first page and of the next one.
    first: String,
    next: Option<String>,
    page: std::vec::IntoIter<Entry>,
}

impl Scan<'_> {
    /// Returns the next key with its value, or `None` after the last one.
    ///
    /// # Errors
    /// As [`Client::call`]. Another call continues at the same key.
    pub async fn next(&mut self) -> Result<Option<(Text, Text)>> {
        loop {
            if let Some(pair) = self.page.find_map(|entry| Some((entry.key.clone(), entry.text()?.clone()))) {
                return Ok(Some(pair));
            }
            let Some(path) = &self.next else { return Ok(None) };
            let page: KeyPage = self.keyspace.client.call(&self.keyspace.request(Method::GET, path)).await?;
            self.keyspace.advance(page.session);
            self.next = page
                .next
                .filter(|_| page.more)
                .map(|after| format!("{}&after={}", self.first, segment(&after)));
            self.page = page.keys.into_iter();
        }
    }
}
