//! The two directions of a connection between members, with and without TLS.
//!
//! A turn of the member writes to its peers without waiting, while a task reads. So the TLS session of a
//! connection is shared by both directions, instead of being one stream.

use crate::task::lock;
use crate::tls::Stream;
use bytes::BytesMut;
use rustls::Connection;
use std::io::{self, BufRead, IoSlice, Write};
use std::sync::{Arc, Mutex};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::net::tcp::{OwnedReadHalf, OwnedWriteHalf};
use tokio_rustls::TlsStream;

/// Maximum number of bytes read from a socket at a time.
const READ_BYTES: usize = 64 << 10;
/// Maximum size of data that is encrypted but not sent, in bytes. The rest waits in the link's queue.
const UNSENT_BYTES_MAX: usize = 256 << 10;

/// Splits a connection between members into its directions.
pub(super) fn split(stream: Stream) -> (ReadHalf, WriteHalf) {
    let (socket, session) = match stream {
        Stream::Plain(socket) => (socket, None),
        Stream::Tls(stream) => {
            let (socket, mut session) = match *stream {
                TlsStream::Client(stream) => {
                    let (socket, session) = stream.into_inner();
                    (socket, Connection::from(session))
                }
                TlsStream::Server(stream) => {
                    let (socket, session) = stream.into_inner();
                    (socket, Connection::from(session))
                }
            };
            session.set_buffer_limit(Some(UNSENT_BYTES_MAX));
            (socket, Some(Arc::new(Mutex::new(session))))
        }
    };
    let (read, write) = socket.into_split();
    (
        ReadHalf { socket: read, session: session.clone(), encrypted: Vec::new() },
        WriteHalf { socket: write, session },
    )
}

/// The incoming direction of a connection between members.
pub(crate) struct ReadHalf {
    socket: OwnedReadHalf,
    session: Option<Arc<Mutex<Connection>>>,
    /// Buffer for data from the socket.
    encrypted: Vec<u8>,
}

impl ReadHalf {
    /// Waits for data and appends it to `buffer`. Returns the number of bytes, which is 0 at the end.
    pub(crate) async fn read_buf(&mut self, buffer: &mut BytesMut) -> io::Result<usize> {
        let Some(session) = &self.session else { return self.socket.read_buf(buffer).await };
        self.encrypted.resize(READ_BYTES, 0);
        loop {
            // The handshake may have left data in the session.
            let read = take_decrypted(&mut lock(session), buffer)?;
            if read > 0 {
                return Ok(read);
            }
            self.socket.readable().await?;
            let mut rest = match self.socket.try_read(&mut self.encrypted) {
                Ok(0) => return Ok(0),
                Ok(count) => &self.encrypted[..count],
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => continue,
                Err(error) => return Err(error),
            };
            let mut read = 0;
            let mut session = lock(session);
            while !rest.is_empty() {
                // The peer ends the session before it closes the connection.
                if session.read_tls(&mut rest)? == 0 {
                    return Ok(read);
                }
                session.process_new_packets().map_err(io::Error::other)?;
                read += take_decrypted(&mut session, buffer)?;
            }
            if read > 0 {
                return Ok(read);
            }
        }
    }
}

/// Moves decrypted data to `buffer`. Returns the number of bytes.
fn take_decrypted(session: &mut Connection, buffer: &mut BytesMut) -> io::Result<usize> {
    let mut reader = session.reader();
    let mut taken = 0;
    loop {
        let count = match reader.fill_buf() {
            Ok(bytes) => {
                buffer.extend_from_slice(bytes);
                bytes.len()
            }
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => 0,
            Err(error) => return Err(error),
        };
        if count == 0 {
            return Ok(taken);
        }
        reader.consume(count);
        taken += count;
    }
}

/// The outgoing direction of a connection between members.
pub(crate) struct WriteHalf {
    socket: OwnedWriteHalf,
    session: Option<Arc<Mutex<Connection>>>,
}

impl WriteHalf {
    pub(super) fn socket(&self) -> &TcpStream {
        self.socket.as_ref()
    }

    /// Waits until the socket accepts data.
    pub(crate) async fn writable(&self) -> io::Result<()> {
        self.socket.writable().await
    }

    /// Accepts a part of `bytes`, and returns its length. Fails with [`io::ErrorKind::WouldBlock`] if the
    /// kernel accepts nothing. With TLS, [`WriteHalf::flush`] has to follow the last write.
    pub(super) fn try_write(&self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &self.session else { return Unblocked(&self.socket).write(bytes) };
        let mut session = lock(session);
        match session.writer().write(bytes)? {
            // The session is full.
            0 => {
                self.send(&mut session)?;
                session.writer().write(bytes)
            }
            count => Ok(count),
        }
    }

    /// Sends encrypted data that is left over. Returns true if the kernel does not accept all of it.
    pub(super) fn flush(&self) -> io::Result<bool> {
        let Some(session) = &self.session else { return Ok(false) };
        match self.send(&mut lock(session)) {
            Ok(()) => Ok(false),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => Ok(true),
            Err(error) => Err(error),
        }
    }

    fn send(&self, session: &mut Connection) -> io::Result<()> {
        while session.wants_write() {
            if session.write_tls(&mut Unblocked(&self.socket))? == 0 {
                return Err(io::ErrorKind::WriteZero.into());
            }
        }
        Ok(())
    }
}

/// Writes to a socket without waiting.
struct Unblocked<'a>(&'a OwnedWriteHalf);

impl Unblocked<'_> {
    /// Asks the kernel if the runtime has refused a write. During a long step, the runtime does not learn
    /// that a full socket has room again.
    fn or_directly(&self, tried: io::Result<usize>, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        match tried {
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Ok(rustix::io::writev(self.0.as_ref(), slices)?)
            }
            result => result,
        }
    }
}

impl Write for Unblocked<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.or_directly(self.0.try_write(bytes), &[IoSlice::new(bytes)])
    }

    fn write_vectored(&mut self, slices: &[IoSlice<'_>]) -> io::Result<usize> {
        self.or_directly(self.0.try_write_vectored(slices), slices)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
