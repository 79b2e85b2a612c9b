//! Correction of requests whose authority is not a host with a port.
//!
//! `etcdctl` sends `:authority: http://127.0.0.1:2379` if an endpoint has a scheme, and other clients send
//! their whole list of endpoints. etcd accepts that, but `h2` resets the stream. So this wrapper replaces
//! such an authority before `h2` decodes the headers.
//!
//! The client and `h2` both add the header to their compression tables. The replacement is shorter, so `h2`
//! drops old entries later than the client, which never refers to them.

use bytes::{BufMut, BytesMut};
use http::uri::Authority;
use std::io::{self, IoSlice};
use std::ops::Range;
use std::pin::Pin;
use std::task::{Context, Poll, ready};
use tokio::io::{AsyncRead, AsyncWrite, ReadBuf};

/// Replacement for an invalid authority. Members do not use the authority of gRPC calls.
const REPLACEMENT: &[u8] = b"etcd";
/// Length of the text with which HTTP/2 begins.
const PREFACE_BYTES: usize = 24;
/// Length of a frame's header: length, type, flags and stream.
const HEAD_BYTES: usize = 9;
/// Maximum length of a frame that is buffered. `h2` refuses longer ones.
const FRAME_BYTES_MAX: usize = HEAD_BYTES + (16 << 10);
/// Maximum number of bytes that are read at once until there is nothing to correct.
const READ_BYTES: usize = 16 << 10;
/// Frame type of a request's headers.
const HEADERS: u8 = 1;
/// Flag for headers with padding. Clients in Go do not send it.
const PADDED: u8 = 0x8;
/// Flag for headers that begin with a priority.
const PRIORITY: u8 = 0x20;
const PRIORITY_BYTES: usize = 5;
/// Index of `:authority` in the static compression table.
const AUTHORITY: usize = 1;
/// Flag in the length of a text that is in the Huffman code of HTTP/2.
const HUFFMAN: u8 = 0x80;
/// Beginnings of the invalid authorities of Go's clients in that code: `http://`, `https://` and
/// `#initially`. gRPC's C library does not compress the authority.
const HUFFMAN_PREFIXES: [&[u8]; 3] =
    [&[0x9d, 0x29, 0xae, 0xe3, 0x0c], &[0x9d, 0x29, 0xad, 0x17, 0x18], &[0xff, 0xa3, 0x54, 0x64]];

/// A client connection whose requests may have an invalid authority.
pub(super) struct Corrected<S> {
    stream: S,
    progress: Progress,
    /// Received bytes without a complete frame.
    received: BytesMut,
    /// Bytes for the reader.
    ready: BytesMut,
}

/// All requests on a connection have the same authority, so its first one decides.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Progress {
    Preface,
    FirstRequest,
    /// The authority is invalid.
    Correcting,
    /// There is nothing to correct.
    Done,
}

impl<S> Corrected<S> {
    pub(super) fn new(stream: S) -> Corrected<S> {
        Corrected { stream, progress: Progress::Preface, received: BytesMut::new(), ready: BytesMut::new() }
    }

    /// Moves complete frames to the reader.
    fn take_frames(&mut self) {
        if self.progress == Progress::Preface {
            if self.received.len() < PREFACE_BYTES {
                return;
            }
            self.ready.put(self.received.split_to(PREFACE_BYTES));
            self.progress = Progress::FirstRequest;
        }
        while self.progress != Progress::Done
            && let Some(head) = self.received.first_chunk::<HEAD_BYTES>()
        {
            let len = HEAD_BYTES + u32::from_be_bytes([0, head[0], head[1], head[2]]) as usize;
            if len > FRAME_BYTES_MAX {
                self.progress = Progress::Done;
            } else if self.received.len() < len {
                return;
            } else {
                let frame = self.received.split_to(len);
                self.take_frame(&frame);
            }
        }
        if self.progress == Progress::Done {
            self.ready.put(self.received.split());
        }
    }

    fn take_frame(&mut self, frame: &[u8]) {
        match (frame[3] == HEADERS).then(|| corrected(frame)) {
            Some(Some(frame)) => {
                self.ready.extend_from_slice(&frame);
                self.progress = Progress::Correcting;
            }
            is_request => {
                self.ready.extend_from_slice(frame);
                if is_request.is_some() && self.progress == Progress::FirstRequest {
                    self.progress = Progress::Done;
                }
            }
        }
    }
}

/// Replaces the authority in a frame of headers, if it is invalid.
fn corrected(frame: &[u8]) -> Option<Vec<u8>> {
    let flags = frame[4];
    if flags & PADDED != 0 {
        return None;
    }
    let begin = HEAD_BYTES + if flags & PRIORITY == 0 { 0 } else { PRIORITY_BYTES };
    let block = frame.get(begin..)?;
    let (at, value) = authority(block)?;
    let text = &block[value.clone()];
    let is_invalid = match block[at] & HUFFMAN {
        0 => text.len() >= REPLACEMENT.len() && Authority::try_from(text).is_err(),
        _ => HUFFMAN_PREFIXES.iter().any(|prefix| text.starts_with(prefix)),
    };
    if !is_invalid {
        return None;
    }
    let mut out = frame[..begin + at].to_vec();
    out.push(REPLACEMENT.len() as u8);
    out.extend_from_slice(REPLACEMENT);
    out.extend_from_slice(&block[value.end..]);
    let len = u32::try_from(out.len() - HEAD_BYTES).ok()?.to_be_bytes();
    out[..3].copy_from_slice(&len[1..]);
    Some(out)
}

/// Finds the authority in compressed headers (RFC 7541, section 6). Returns the position of its length, and
/// the range of its text. `None` if it is a reference to an earlier request.
fn authority(block: &[u8]) -> Option<(usize, Range<usize>)> {
    let mut at = 0;
    while let Some(first) = block.get(at) {
        let (bits, has_value) = match first {
            0x80.. => (7, false),
            0x40.. => (6, true),
            0x20.. => (5, false),
            _ => (4, true),
        };
        let name = integer(block, &mut at, bits)?;
        if has_value {
            let is_authority = match name {
                0 => block[text(block, &mut at)?] == *b":authority",
                index => index == AUTHORITY,
            };
            let begin = at;
            let value = text(block, &mut at)?;
            if is_authority {
                return Some((begin, value));
            }
        }
    }
    None
}

/// Reads an integer whose first byte has `bits` bits of it (section 5.1).
fn integer(block: &[u8], at: &mut usize, bits: u32) -> Option<usize> {
    let mut next = || {
        let byte = usize::from(*block.get(*at)?);
        *at += 1;
        Some(byte)
    };
    let prefix_max = (1 << bits) - 1;
    let mut value = next()? & prefix_max;
    if value < prefix_max {
        return Some(value);
    }
    for shift in [0, 7, 14, 21] {
        let byte = next()?;
        value += (byte & 0x7f) << shift;
        if byte & 0x80 == 0 {
            return Some(value);
        }
    }
    None
}

/// Returns the range of a text, and moves behind it.
fn text(block: &[u8], at: &mut usize) -> Option<Range<usize>> {
    let len = integer(block, at, 7)?;
    let value = *at..*at + len;
    *at = value.end;
    (value.end <= block.len()).then_some(value)
}

impl<S: AsyncRead + Unpin> AsyncRead for Corrected<S> {
    fn poll_read(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        let this = self.get_mut();
        while this.ready.is_empty() {
            if this.progress == Progress::Done {
                return Pin::new(&mut this.stream).poll_read(cx, buffer);
            }
            let mut chunk = [0; READ_BYTES];
            let mut chunk = ReadBuf::new(&mut chunk);
            ready!(Pin::new(&mut this.stream).poll_read(cx, &mut chunk))?;
            if chunk.filled().is_empty() {
                this.progress = Progress::Done;
            }
            this.received.extend_from_slice(chunk.filled());
            this.take_frames();
        }
        let len = this.ready.len().min(buffer.remaining());
        buffer.put_slice(&this.ready.split_to(len));
        Poll::Ready(Ok(()))
    }
}

impl<S: AsyncWrite + Unpin> AsyncWrite for Corrected<S> {
    fn poll_write(self: Pin<&mut Self>, cx: &mut Context<'_>, bytes: &[u8]) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write(cx, bytes)
    }

    fn poll_write_vectored(
        self: Pin<&mut Self>,
        cx: &mut Context<'_>,
        slices: &[IoSlice<'_>],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.get_mut().stream).poll_write_vectored(cx, slices)
    }

    fn is_write_vectored(&self) -> bool {
        self.stream.is_write_vectored()
    }

    fn poll_flush(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_flush(cx)
    }

    fn poll_shutdown(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.get_mut().stream).poll_shutdown(cx)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use tokio::io::AsyncWriteExt;

    /// `http://127.0.0.1:2379` in the Huffman code, as clients in Go send it.
    const URL: [u8; 15] =
        [0x9d, 0x29, 0xae, 0xe3, 0x0c, 0x04, 0x4e, 0xae, 0x05, 0xc0, 0xb8, 0x6e, 0x09, 0x97, 0x5f];

    /// Returns a POST request without a body.
    fn request(stream: u8, path: &[u8], authority: &[u8]) -> Vec<u8> {
        let path = [&[0x04, path.len() as u8][..], path].concat();
        let block = [&[0x83, 0x86][..], &path, authority].concat();
        [&[0, 0, block.len() as u8, HEADERS, 0x5, 0, 0, 0, stream][..], &block].concat()
    }

    /// Returns path and authority of each request that the server accepts.
    fn accepted(requests: &[Vec<u8>]) -> Vec<(String, String)> {
        let runtime = tokio::runtime::Builder::new_current_thread().build().expect("a runtime");
        runtime.block_on(async {
            let (mut near, far) = tokio::io::duplex(1 << 16);
            let settings = [0, 0, 0, 4, 0, 0, 0, 0, 0];
            let sent = [&b"PRI * HTTP/2.0\r\n\r\nSM\r\n\r\n"[..], &settings, &requests.concat()].concat();
            // In two parts, the second of which begins within a frame.
            near.write_all(&sent[..40]).await.expect("sent");
            let mut server = h2::server::handshake(Corrected::new(far)).await.expect("speaks HTTP/2");
            near.write_all(&sent[40..]).await.expect("sent");
            let mut accepted = Vec::new();
            for _ in requests {
                let (request, _) = server.accept().await.expect("a request").expect("a valid one");
                let authority = request.uri().authority().map(ToString::to_string);
                accepted.push((request.uri().path().to_owned(), authority.unwrap_or_default()));
            }
            accepted
        })
    }

    #[test]
    fn an_invalid_authority_is_replaced_on_the_whole_connection() {
        let huffman = [&[0x41, 0x80 | URL.len() as u8][..], &URL].concat();
        let plain = [&[0x41, 12][..], b"https://[::1"].concat();
        let list = [&[0x40, 10][..], b":authority", &[7], b"a:1,b:2"].concat();
        // `#initially` in the Huffman code.
        let initially = vec![0x41, 0x88, 0xff, 0xa3, 0x54, 0x64, 0x98, 0x74, 0x51, 0xeb];
        for authority in [huffman, plain, list, initially] {
            // The second request refers to the newest entry of the compression table.
            let accepted = accepted(&[request(1, b"/a", &authority), request(3, b"/b", &[0xbe])]);
            let expected = ["/a", "/b"].map(|path| (path.to_owned(), "etcd".to_owned()));
            assert_eq!(accepted, expected);
        }
    }

    #[test]
    fn other_authorities_are_left_alone() {
        let host = [&[0x41, 3][..], b"a:1"].concat();
        let accepted = accepted(&[request(1, b"/a", &host), request(3, b"/b", &[0xbe])]);
        assert_eq!(accepted, ["/a", "/b"].map(|path| (path.to_owned(), "a:1".to_owned())));
    }

    #[test]
    fn damaged_headers_are_left_to_the_library() {
        for byte in 0..=u8::MAX {
            for len in 0..20 {
                let frame = [vec![0, 0, len as u8, HEADERS, 0, 0, 0, 0, 1], vec![byte; len]].concat();
                // Only this block is intact: an authority of 17 control characters.
                assert_eq!(corrected(&frame).is_some(), (byte, len) == (17, 19), "{frame:?}");
            }
        }
    }
}
