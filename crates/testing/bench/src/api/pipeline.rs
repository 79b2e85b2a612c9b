//! A connection whose responses keep the order of its requests.

use std::collections::VecDeque;
use std::time::Instant;

use crate::connection::{Failure, Finished, Protocol};
use crate::options::VALUE_BYTES_MAX;
use crate::request::{Operation, Requests};
use crate::wire::{Fault, code, fault};

/// Maximum size of a response in bytes. A larger one closes the connection.
const RESPONSE_BYTES_MAX: usize = 2 * VALUE_BYTES_MAX;

/// Encoding of the requests and responses of one connection.
pub(super) trait Codec: std::fmt::Debug {
    /// Appends the first message. Calls begin when the server has answered it.
    fn write_handshake(&mut self, out: &mut Vec<u8>);

    /// Appends a request. Only a put uses `value`.
    fn write(&mut self, operation: Operation, key: &[u8], value: &[u8], out: &mut Vec<u8>);

    /// Returns the length and meaning of the first message, or `None` if it is incomplete.
    fn read(&mut self, bytes: &[u8]) -> Result<Option<(usize, Received)>, String>;
}

/// Meaning of a server's message.
pub(super) enum Received {
    /// The end of the greeting or of the oldest call, with the reason if that has failed.
    Response(Option<(Failure, String)>),
    /// A message that ends no call.
    Other,
}

#[derive(Debug)]
pub(super) struct Pipeline {
    codec: Box<dyn Codec>,
    out: Vec<u8>,
    /// Bytes that are no complete message yet.
    received: Vec<u8>,
    calls: VecDeque<(Operation, Instant)>,
    is_ready: bool,
    /// True after a timeout. A call cannot be cancelled, so the connection must be replaced.
    is_spent: bool,
}

impl Pipeline {
    pub(super) fn new(mut codec: Box<dyn Codec>) -> Self {
        let mut out = Vec::new();
        codec.write_handshake(&mut out);
        Self { codec, out, received: Vec::new(), calls: VecDeque::new(), is_ready: false, is_spent: false }
    }

    fn fail_all(&mut self, failure: &Failure, why: &str, finished: &mut Vec<Finished>) {
        self.is_spent = true;
        for (operation, started) in self.calls.drain(..) {
            finished.push(Finished { operation, started, failure: Some((failure.clone(), why.to_owned())) });
        }
    }

    fn read_messages(&mut self, finished: &mut Vec<Finished>) -> Result<(), String> {
        let mut at = 0;
        while let Some((length, message)) = self.codec.read(&self.received[at..])? {
            at += length;
            match message {
                Received::Other => {}
                Received::Response(failure) if self.is_ready => {
                    let (operation, started) = self.calls.pop_front().ok_or("a response has no request")?;
                    finished.push(Finished { operation, started, failure });
                }
                Received::Response(None) => self.is_ready = true,
                Received::Response(Some((_, why))) => return Err(why),
            }
        }
        self.received.drain(..at);
        if self.received.len() > RESPONSE_BYTES_MAX { Err("a response is too large".into()) } else { Ok(()) }
    }
}

impl Protocol for Pipeline {
    fn out(&self) -> &[u8] {
        &self.out
    }

    fn take_close_reason(&mut self) -> Option<String> {
        self.is_spent.then(|| "a call has timed out".into())
    }

    fn open(&self) -> usize {
        self.calls.len()
    }

    fn is_ready(&self) -> bool {
        self.is_ready
    }

    fn is_spent(&self) -> bool {
        self.is_spent
    }

    fn is_flush_due(&self) -> bool {
        !self.out.is_empty()
    }

    fn flushed(&mut self) {
        self.out.clear();
    }

    fn can_start(&self) -> bool {
        self.is_ready && !self.is_spent
    }

    fn start(&mut self, requests: &mut Requests, now: Instant) {
        let operation = requests.draw();
        let (key, value) = requests.draw_pair();
        self.codec.write(operation, key, value, &mut self.out);
        self.calls.push_back((operation, now));
    }

    fn time_out(&mut self, limit: Instant, finished: &mut Vec<Finished>) {
        if self.calls.front().is_some_and(|(_, started)| *started < limit) {
            self.fail_all(&Failure::TimedOut, "", finished);
        }
    }

    fn lose(&mut self, why: &str, finished: &mut Vec<Finished>) {
        self.fail_all(&Failure::ConnectionLost, why, finished);
    }

    fn receive(&mut self, bytes: &[u8], finished: &mut Vec<Finished>) -> Result<(), Fault> {
        self.received.extend_from_slice(bytes);
        self.read_messages(finished).or_else(|why| fault(code::PROTOCOL_ERROR, why))
    }
}
