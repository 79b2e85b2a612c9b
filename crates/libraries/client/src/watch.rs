//! Streams of the states of something that changes, from long polls.

use crate::client::after;
use crate::{Client, Error, Request, Result, segment};
use futures_util::{Stream, stream};
use serde::de::DeserializeOwned;
use std::time::Duration;

/// Time for which one request waits for a change. Health checks notice a frozen member earlier.
const WAIT: Duration = Duration::from_secs(10);

/// Something that can be read with its version.
pub(crate) trait Source: Send + 'static {
    type State: Clone + PartialEq + Send;

    /// Returns the state and its version. With `since`, first waits until it may have changed.
    fn read(&mut self, since: Option<&str>) -> impl Future<Output = Result<(Self::State, String)>> + Send;
}

/// Returns the current state, and then each one that differs from the previous. Once it has begun, the stream
/// outlasts outages, and ends only with a refusal.
pub(crate) fn follow<S: Source>(source: S) -> impl Stream<Item = Result<S::State>> + Send + Unpin {
    Box::pin(stream::try_unfold((source, None), |(mut source, known)| async move {
        let (state, version) = match known {
            None => source.read(None).await?,
            Some((state, version)) => next_state(&mut source, state, version).await?,
        };
        Ok(Some((state.clone(), (source, Some((state, version))))))
    }))
}

async fn next_state<S: Source>(
    source: &mut S,
    known: S::State,
    mut since: String,
) -> Result<(S::State, String)> {
    loop {
        match source.read(Some(&since)).await {
            Ok((state, version)) if state != known => return Ok((state, version)),
            Ok((_, version)) => since = version,
            Err(Error::Unavailable(_)) => {}
            Err(error) => return Err(error),
        }
    }
}

impl Client {
    /// Sends a read. With `since`, the member first waits for a change after that version.
    pub(crate) async fn read_since<T: DeserializeOwned>(
        &self,
        mut request: Request,
        since: Option<&str>,
    ) -> Result<T> {
        let Some(since) = since else { return self.call(&request).await };
        let separator = if request.path.contains('?') { '&' } else { '?' };
        request.path = format!("{}{separator}since={}", request.path, segment(since));
        self.long_poll(request).await
    }

    /// Sends a read that has a query, and lets the member wait for a change.
    pub(crate) async fn long_poll<T: DeserializeOwned>(&self, mut request: Request) -> Result<T> {
        request.path = format!("{}&wait={}s", request.path, WAIT.as_secs());
        self.call_until(&request.wait(WAIT), after(self.timeout.saturating_add(WAIT))).await
    }
}
