//! Non-blocking sockets, with and without TLS.

use std::io::{self, ErrorKind, Read, Write};
use std::ops::Range;
use std::sync::Arc;

use mio::net::TcpStream;
use rustls::pki_types::ServerName;
use rustls::{ClientConfig, ClientConnection};

/// Number of encrypted bytes read from a socket at a time.
const READ_BYTES: usize = 16 * 1024;

/// TLS configuration for `https` endpoints. It has to offer the protocol `h2`.
#[derive(Clone, Debug)]
pub struct Tls(pub Arc<ClientConfig>);

impl PartialEq for Tls {
    /// True if both are the same configuration.
    fn eq(&self, other: &Self) -> bool {
        Arc::ptr_eq(&self.0, &other.0)
    }
}

impl Eq for Tls {}

/// A non-blocking connection. Reads and writes never wait.
#[derive(Debug)]
pub(crate) struct Socket {
    tcp: TcpStream,
    session: Option<Box<Session>>,
}

#[derive(Debug)]
struct Session {
    connection: ClientConnection,
    /// Encrypted data from the socket.
    received: Vec<u8>,
    /// Part of `received` that is not decrypted yet.
    rest: Range<usize>,
}

impl Socket {
    /// Creates a connection on top of a new TCP connection, which may still be connecting.
    pub(crate) fn new(tcp: TcpStream, tls: Option<(&Tls, &ServerName<'static>)>) -> io::Result<Self> {
        let session = match tls {
            Some((Tls(config), name)) => {
                let connection =
                    ClientConnection::new(Arc::clone(config), name.clone()).map_err(io::Error::other)?;
                Some(Box::new(Session { connection, received: vec![0; READ_BYTES], rest: 0..0 }))
            }
            None => None,
        };
        Ok(Self { tcp, session })
    }

    /// True if [`Write::flush`] has something to send.
    pub(crate) fn holds_data(&self) -> bool {
        self.session.as_ref().is_some_and(|session| session.connection.wants_write())
    }
}

impl Session {
    /// Moves decrypted data into `buffer`. Returns the number of bytes.
    fn take(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        match self.connection.reader().read(buffer) {
            Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(0),
            taken => taken,
        }
    }

    /// Sends encrypted data. Fails with `WouldBlock` if the socket does not accept all of it now.
    fn send(&mut self, tcp: &mut TcpStream) -> io::Result<()> {
        while self.connection.wants_write() {
            match self.connection.write_tls(tcp) {
                Ok(0) => return Err(ErrorKind::WriteZero.into()),
                Ok(_) => {}
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) if error.kind() == ErrorKind::NotConnected => {
                    return Err(ErrorKind::WouldBlock.into());
                }
                Err(error) => return Err(error),
            }
        }
        Ok(())
    }
}

impl Read for Socket {
    /// Fills the buffer, unless the socket has no more data. So a short read means that it is empty, as
    /// without TLS.
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let Some(session) = &mut self.session else { return self.tcp.read(buffer) };
        let mut read = 0;
        let mut is_empty = false;
        loop {
            read += session.take(&mut buffer[read..])?;
            if read == buffer.len() {
                return Ok(read);
            }
            if !session.rest.is_empty() {
                let consumed = session.connection.read_tls(&mut &session.received[session.rest.clone()])?;
                session.connection.process_new_packets().map_err(io::Error::other)?;
                session.rest.start += consumed;
                if consumed == 0 {
                    // The server has ended the session.
                    return Ok(read);
                }
                continue;
            }
            if is_empty {
                return if read > 0 { Ok(read) } else { Err(ErrorKind::WouldBlock.into()) };
            }
            match self.tcp.read(&mut session.received) {
                Ok(0) => return Ok(read),
                Ok(count) => {
                    session.rest = 0..count;
                    is_empty = count < session.received.len();
                }
                Err(error) if error.kind() == ErrorKind::WouldBlock && read > 0 => return Ok(read),
                Err(error) => return Err(error),
            }
        }
    }
}

impl Write for Socket {
    /// Accepts a part of the data. With TLS, [`Write::flush`] sends the part that the kernel does not accept.
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        let Some(session) = &mut self.session else { return self.tcp.write(bytes) };
        let accepted = session.connection.writer().write(bytes)?;
        match session.send(&mut self.tcp) {
            Err(error) if accepted == 0 || error.kind() != ErrorKind::WouldBlock => Err(error),
            // Nothing was accepted, although nothing waits: the handshake has to end first.
            Ok(()) if accepted == 0 => Err(ErrorKind::WouldBlock.into()),
            _ => Ok(accepted),
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        match &mut self.session {
            Some(session) => session.send(&mut self.tcp),
            None => Ok(()),
        }
    }
}
