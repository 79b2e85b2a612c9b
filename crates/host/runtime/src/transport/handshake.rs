//! Handshake at the beginning of a connection, between two members or between a member and a blank data
//! directory.
//!
//! The caller decides which members to accept. Each side signs both hellos, see [`Transcript`].

use super::frame::{FrameBuffer, Hello, Kind, MAGIC, Verdict, put_frame};
use crate::tls::{self, PeerTls, Stream, server_name};
use bytes::Bytes;
use rustls::{CertificateError, Error, InvalidMessage};
use std::collections::VecDeque;
use std::io;
use std::rc::{Rc, Weak};
use std::time::Duration;
use synod_protocols::Wire;
use synod_replica::bootstrap::{Answer, Applicant};
use synod_replica::identity::Digits;
use synod_storage::key::{SIGNATURE_BYTES, verify};
use tokio::io::AsyncReadExt;
use tokio::net::TcpStream;
use tokio::sync::Notify;
use tokio_rustls::TlsConnector;

/// Maximum number of incoming connections in the handshake.
const HANDSHAKES_MAX: usize = 64;
/// First byte of every TLS connection.
const TLS_HANDSHAKE: u8 = 22;
/// Reason and remedy if only one side uses TLS.
const ONE_SIDED: &str = "only one of both members uses TLS: set certificates for peers, or the same \
                         --peer-secret-file, on all members";

/// Incoming connections in the handshake. Connections that say nothing must not keep members out, so the
/// oldest one is closed if there are too many.
#[derive(Default)]
pub(crate) struct PendingHandshakes(VecDeque<Weak<Notify>>);

impl PendingHandshakes {
    /// Adds a connection. It counts until the result is dropped, which is notified if the connection must be
    /// closed.
    pub(crate) fn add(&mut self) -> Rc<Notify> {
        self.0.retain(|pending| pending.strong_count() > 0);
        if self.0.len() >= HANDSHAKES_MAX
            && let Some(oldest) = self.0.pop_front().and_then(|oldest| oldest.upgrade())
        {
            oldest.notify_one();
        }
        let pending = Rc::new(Notify::new());
        self.0.push_back(Rc::downgrade(&pending));
        pending
    }
}

/// A failed handshake.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Refused {
    /// One side is not ready for the connection.
    #[error("the connection was closed during the handshake")]
    Closed,
    /// The peer is unreachable.
    #[error("{0}")]
    Network(io::Error),
    /// The network or the peer is too slow.
    #[error("the handshake did not finish within {0:?}. If the network is slow, raise election-timeout")]
    TimedOut(Duration),
    /// The peer refused the connection, or must not be trusted. Contains the reason.
    #[error("{0}")]
    Reason(String),
}

impl From<io::Error> for Refused {
    fn from(error: io::Error) -> Self {
        failed(error)
    }
}

/// Result of a successful handshake.
pub(crate) struct Handshake {
    /// Sequence number among this member's connections since it started.
    pub(crate) number: u64,
    /// Connection key: the same on both sides, and different for each connection.
    pub(crate) key: u64,
    pub(crate) stream: Stream,
    pub(crate) buffer: FrameBuffer,
    pub(crate) theirs: Hello,
}

/// Purpose of a signature. It prevents one side from replaying the other side's signature.
#[derive(Clone, Copy)]
pub(crate) enum Purpose {
    /// Authentication of the dialled side.
    Proof,
    /// Authentication and verdict of the dialling side.
    Dialler,
    /// Verdict of the dialled side.
    Welcomer,
}

impl Purpose {
    fn bytes(self) -> &'static [u8] {
        match self {
            Purpose::Proof => &[1],
            Purpose::Dialler => &[2],
            Purpose::Welcomer => &[3],
        }
    }
}

/// Both hellos as sent, which are the signed data.
pub(crate) struct Transcript {
    dialler: Bytes,
    welcomer: Bytes,
}

impl Transcript {
    pub(crate) fn new(dialler: &Hello, welcomer: &Hello) -> Transcript {
        Transcript { dialler: dialler.to_bytes(), welcomer: welcomer.to_bytes() }
    }

    /// Creates a signed verdict. An empty `distrust` means no objection to the other side.
    pub(crate) fn verdict(
        &self,
        purpose: Purpose,
        distrust: String,
        sign: impl FnOnce(&[&[u8]]) -> [u8; SIGNATURE_BYTES],
    ) -> Verdict {
        let signature = sign(&self.parts(purpose, &distrust)).to_vec().into();
        Verdict { distrust, signature }
    }

    /// Decodes the peer's verdict, and verifies its signature with `key`.
    pub(crate) fn read(
        &self,
        purpose: Purpose,
        theirs: &Hello,
        key: Option<Digits>,
        body: Bytes,
    ) -> Result<Verdict, Refused> {
        let verdict = Verdict::from_bytes(body).map_err(|error| Refused::Reason(error.to_string()))?;
        let parts = self.parts(purpose, &verdict.distrust);
        if !key.is_some_and(|key| verify(&key, &parts, &verdict.signature)) {
            return Err(Refused::Reason(format!(
                "{} does not have the key of this member: it uses another data directory, or is a different \
                 member",
                theirs.name
            )));
        }
        Ok(verdict)
    }

    fn parts<'a>(&'a self, purpose: Purpose, distrust: &'a str) -> [&'a [u8]; 4] {
        [purpose.bytes(), &self.dialler, &self.welcomer, distrust.as_bytes()]
    }
}

/// Limits the time of a handshake.
pub(crate) async fn within<T>(
    limit: Duration,
    handshake: impl Future<Output = Result<T, Refused>>,
) -> Result<T, Refused> {
    tokio::time::timeout(limit, handshake).await.unwrap_or(Err(Refused::TimedOut(limit)))
}

/// Begins an incoming connection: performs the TLS handshake, if peers use TLS.
pub(crate) async fn accept(tls: &PeerTls, socket: TcpStream) -> Result<Stream, Refused> {
    let Some(config) = tls.accepting() else { return Ok(Stream::Plain(socket)) };
    let mut first = [0];
    if socket.peek(&mut first).await? == 1 && first[0] != TLS_HANDSHAKE {
        let mut stream = Stream::Plain(socket);
        first_frame(&mut stream, &mut FrameBuffer::default()).await?;
        refuse(&mut stream, ONE_SIDED).await?;
        return Err(Refused::Reason(ONE_SIDED.to_owned()));
    }
    let accepted = tls::accept(config, socket).await.map_err(failed)?;
    Ok(Stream::Tls(Box::new(accepted.into())))
}

/// Begins an outgoing connection to `address`: performs the TLS handshake, if peers use TLS.
pub(crate) async fn connect(tls: &PeerTls, socket: TcpStream, address: &str) -> Result<Stream, Refused> {
    let Some(config) = tls.dialling() else { return Ok(Stream::Plain(socket)) };
    let host = address.rsplit_once(':').map_or(address, |(host, _)| host);
    let name = server_name(host).map_err(|error| Refused::Reason(error.to_string()))?;
    let connected = TlsConnector::from(config).connect(name, socket).await.map_err(failed)?;
    Ok(Stream::Tls(Box::new(connected.into())))
}

/// Tells a refusal by TLS, of either side, from a peer that is not there.
fn failed(error: io::Error) -> Refused {
    match error.get_ref().and_then(|inner| inner.downcast_ref::<Error>()) {
        Some(Error::InvalidMessage(InvalidMessage::InvalidContentType)) => {
            Refused::Reason(ONE_SIDED.to_owned())
        }
        Some(Error::AlertReceived(alert)) => {
            Refused::Reason(format!("the other side refuses this member's certificate or secret ({alert:?})"))
        }
        Some(Error::InvalidCertificate(CertificateError::ApplicationVerificationFailure)) => {
            Refused::Reason("it has another secret, or no allowed name in its certificate".to_owned())
        }
        Some(error) => Refused::Reason(format!("the TLS handshake failed: {}", crate::tls::explain(error))),
        None if error.kind() == io::ErrorKind::UnexpectedEof => Refused::Closed,
        None => Refused::Network(error),
    }
}

/// Sends the application of a blank data directory to the member at `address`. Returns `None` if it is
/// not running. An admission comes with that member's [protections](crate::config::Config::protections).
pub(crate) async fn apply(
    tls: &PeerTls,
    address: &str,
    applicant: &Applicant,
    limit: Duration,
) -> Option<(Answer, Vec<String>)> {
    let asked = async {
        let mut stream = connect(tls, TcpStream::connect(address).await?, address).await?;
        let mut bytes = MAGIC.to_vec();
        put_frame(&mut bytes, Kind::Application, |out| applicant.encode(out));
        stream.send_all(&bytes).await?;
        let mut buffer = FrameBuffer::default();
        let body = expect(&mut stream, &mut buffer, Kind::Answer).await?;
        let answer = Answer::from_bytes(body).map_err(|_| Refused::Closed)?;
        if !matches!(answer, Answer::Member { .. }) {
            return Ok((answer, Vec::new()));
        }
        match expect(&mut stream, &mut buffer, Kind::Answer).await {
            // Members of release 0.1 send no second frame.
            Err(Refused::Closed) => Ok((answer, Vec::new())),
            body => Ok((answer, Wire::from_bytes(body?).map_err(|_| Refused::Closed)?)),
        }
    };
    match within(limit, asked).await {
        Ok(answered) => Some(answered),
        Err(Refused::Closed) => None,
        Err(Refused::Network(error)) if error.kind() == io::ErrorKind::ConnectionRefused => None,
        Err(why) => Some((Answer::Later(format!("{address}: {why}")), Vec::new())),
    }
}

/// Accepts a connection while this member's own data directory is still blank. Answers applications of other
/// blank directories. Members that send a hello are reported to `called` and disconnected; they have to
/// retry.
pub(crate) async fn answer_as(
    (tls, socket): (&PeerTls, TcpStream),
    answer: impl FnOnce(Applicant) -> Answer,
    called: impl FnOnce(&Hello),
) -> Result<(), Refused> {
    let mut stream = accept(tls, socket).await?;
    let mut buffer = FrameBuffer::default();
    match first_frame(&mut stream, &mut buffer).await? {
        (Kind::Application, body) => {
            let applicant =
                Applicant::from_bytes(body).map_err(|error| Refused::Reason(error.to_string()))?;
            send(&mut stream, Kind::Answer, &answer(applicant)).await
        }
        (Kind::Hello, body) => {
            if let Ok(hello) = Hello::from_bytes(body) {
                called(&hello);
            }
            Err(Refused::Closed)
        }
        _ => Err(Refused::Closed),
    }
}

/// Computes the connection key, which is the same on both sides.
pub(crate) fn connection_key(dialler: &Hello, welcomer: &Hello) -> u64 {
    let parts = [
        dialler.from.0,
        dialler.introduction.start.nonce,
        dialler.connection,
        welcomer.from.0,
        welcomer.introduction.start.nonce,
        welcomer.connection,
    ];
    parts.into_iter().fold(0, |key, part| synod_protocols::rng::keyed(key, part, 0))
}

pub(crate) async fn send(stream: &mut Stream, kind: Kind, body: &impl Wire) -> Result<(), Refused> {
    let mut bytes = Vec::new();
    put_frame(&mut bytes, kind, |out| body.encode(out));
    Ok(stream.send_all(&bytes).await?)
}

/// Tells the dialling side why it is refused.
pub(crate) async fn refuse(stream: &mut Stream, why: &str) -> Result<(), Refused> {
    let mut bytes = Vec::new();
    put_frame(&mut bytes, Kind::Refusal, |out| out.extend_from_slice(why.as_bytes()));
    Ok(stream.send_all(&bytes).await?)
}

/// Reads the first frame from the dialling side.
pub(crate) async fn first_frame(
    stream: &mut Stream,
    buffer: &mut FrameBuffer,
) -> Result<(Kind, Bytes), Refused> {
    loop {
        match buffer.magic() {
            Some(true) => return read_frame(stream, buffer).await,
            Some(false) => {
                return Err(Refused::Reason(
                    "it does not use this version of the peer protocol, or uses TLS, which this member does \
                     not. Clients must connect to the other port"
                        .to_owned(),
                ));
            }
            None => {}
        }
        if stream.read_buf(buffer.space()).await? == 0 {
            return Err(Refused::Closed);
        }
    }
}

pub(crate) async fn expect(
    stream: &mut Stream,
    buffer: &mut FrameBuffer,
    expected: Kind,
) -> Result<Bytes, Refused> {
    match read_frame(stream, buffer).await? {
        (Kind::Refusal, why) => Err(Refused::Reason(printable(&why))),
        (kind, body) if kind == expected => Ok(body),
        _ => Err(Refused::Reason(
            "it did not complete the handshake: it may run another version of Synod".to_owned(),
        )),
    }
}

async fn read_frame(stream: &mut Stream, buffer: &mut FrameBuffer) -> Result<(Kind, Bytes), Refused> {
    loop {
        match buffer.next_frame() {
            Ok(Some(frame)) => return Ok(frame),
            Ok(None) => {}
            Err(error) => return Err(Refused::Reason(error.to_string())),
        }
        if stream.read_buf(buffer.space()).await? == 0 {
            return Err(Refused::Closed);
        }
    }
}

/// Makes text from an unauthenticated peer safe for the log: no control characters, at most 500 characters.
pub(crate) fn printable(text: &[u8]) -> String {
    String::from_utf8_lossy(text).chars().filter(|c| !c.is_control()).take(500).collect()
}
