//! The body of an HTTP/1.1 request. Only its beginning is read before the member has admitted the client.

use super::ClientConnection;
use super::http1::ApiError;
use super::memory::Charge;
use axum::body::Body;
use bytes::{Bytes, BytesMut};
use http::StatusCode;
use hyper::body::Body as _;
use std::future::poll_fn;
use std::mem;
use std::pin::Pin;
use std::time::Duration;
use synod_api::error::ErrorCode;
use synod_etcd::service::SMALL_MESSAGE_BYTES_MAX;
use synod_service::member::Limit;
use synod_service::member::sharing::Resource;
use tokio::time::{Instant, timeout_at};

/// A body that is arriving. Its client is charged for it until this value is dropped.
pub(crate) struct Upload {
    body: Body,
    has_ended: bool,
    received: BytesMut,
    /// The beginning, or the reservation for all of a large body.
    memory: Charge,
    is_reserved: bool,
    bytes_max: usize,
    began: Instant,
    timeout: Duration,
}

impl Upload {
    /// Reads until the body has ended or [is large](Upload::is_large). All of it must arrive within
    /// `timeout`.
    pub(crate) async fn begin(
        body: Body,
        client: &ClientConnection,
        bytes_max: usize,
        timeout: Duration,
    ) -> Result<Upload, ApiError> {
        let mut upload = Upload {
            has_ended: body.is_end_stream(),
            body,
            received: BytesMut::new(),
            memory: client.memory.charge(Resource::Backlog, 0),
            is_reserved: false,
            bytes_max,
            began: Instant::now(),
            timeout,
        };
        while !upload.has_ended && !upload.is_large() {
            upload.read().await?;
        }
        Ok(upload)
    }

    /// True if the rest should be read only for a client that the member has admitted.
    pub(crate) fn is_large(&self) -> bool {
        self.received.len() > SMALL_MESSAGE_BYTES_MAX
    }

    /// Reads the rest when the client has memory for it, and takes the whole body.
    pub(crate) async fn finish(&mut self) -> Result<Bytes, ApiError> {
        if !self.has_ended {
            self.reserve().await?;
        }
        while !self.has_ended {
            let result = self.read().await;
            if result.as_ref().is_err_and(|error| error.status == StatusCode::PAYLOAD_TOO_LARGE) {
                self.skip_rest().await;
            }
            result?;
        }
        self.memory.end_transfer();
        self.memory.set(self.received.len());
        Ok(mem::take(&mut self.received).freeze())
    }

    /// Drops the rest of a refused request. Many clients read no response before they have sent everything.
    pub(crate) async fn discard(mut self) {
        while !self.has_ended && self.read().await.is_ok() {
            self.bytes_max -= mem::take(&mut self.received).len();
            self.release();
        }
    }

    /// Reads past a body that is too large, so that its client gets the reason instead of a broken
    /// connection.
    async fn skip_rest(&mut self) {
        self.received = BytesMut::new();
        self.release();
        let deadline = self.deadline();
        let skip =
            async { while let Some(Ok(_)) = poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx)).await {} };
        // Ignore the timeout: the request is refused anyway.
        let _ = timeout_at(deadline, skip).await;
    }

    async fn reserve(&mut self) -> Result<(), ApiError> {
        let announced = self.body.size_hint().upper().and_then(|rest| usize::try_from(rest).ok());
        let bytes = announced.unwrap_or(usize::MAX).saturating_add(self.received.len()).min(self.bytes_max);
        let reserved =
            timeout_at(self.deadline(), self.memory.account().reserve(Resource::Requests, bytes)).await;
        let reserved = reserved.map_err(|_| {
            let why = "this client's requests exceed its share of the member's memory, so nothing was \
                       done: send fewer at a time";
            ApiError::new(StatusCode::TOO_MANY_REQUESTS, ErrorCode::Busy, why).at(Limit::Memory.name())
        })?;
        self.memory = reserved.in_transfer();
        // A buffer that doubles would take up to twice the reservation, and leave as much garbage.
        self.received.reserve(announced.map_or(0, |_| bytes - self.received.len()));
        self.is_reserved = true;
        Ok(())
    }

    fn release(&mut self) {
        self.memory.end_transfer();
        self.memory.set(0);
    }

    async fn read(&mut self) -> Result<(), ApiError> {
        let frame = timeout_at(self.deadline(), poll_fn(|cx| Pin::new(&mut self.body).poll_frame(cx))).await;
        let frame = frame
            .map_err(|_| {
                ApiError::malformed("the request did not arrive in time").at(Limit::AnswerTimeout.name())
            })?
            .transpose()
            .map_err(|_| ApiError::malformed("the request was incomplete"))?;
        self.has_ended = frame.is_none() || self.body.is_end_stream();

        let data = frame.and_then(|frame| frame.into_data().ok()).unwrap_or_default();
        if self.received.len() + data.len() > self.bytes_max {
            self.has_ended = true;
            let why = format!("the body is too large: send at most {} bytes", self.bytes_max);
            return Err(ApiError::new(StatusCode::PAYLOAD_TOO_LARGE, ErrorCode::TooLarge, why)
                .at(Limit::RequestSize.name()));
        }
        self.received.extend_from_slice(&data);
        if self.is_reserved {
            self.memory.account().advance(data.len());
        } else {
            self.memory.set(self.received.len());
        }
        Ok(())
    }

    fn deadline(&self) -> Instant {
        self.began + self.memory.account().upload_timeout(self.timeout)
    }
}
