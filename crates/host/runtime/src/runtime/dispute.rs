//! Calls from another cluster that expects one of its members at this member's address.
//!
//! They may show that this member has bootstrapped a second cluster, see
//! [`Replica::is_disputed_by`](synod_replica::Replica::is_disputed_by). Anybody can send a hello, however, so
//! the member believes only what it hears when it calls back:
//!
//! - The caller must have the peers' secret or certificate. If there is none, it must be on this machine.
//! - It must run at its recorded address, and sign a new challenge with its recorded key. A recorded or
//!   invented hello therefore stops nobody.

use super::{Runtime, Service};
use crate::transport::{
    FrameBuffer, Hello, Kind, MAGIC, Purpose, Refused, Transcript, connect, expect, printable, put_frame,
};
use crate::{Error, keys};
use std::net::{IpAddr, SocketAddr};
use synod_protocols::Wire;
use synod_replica::identity::{Admission, replace_command};
use synod_replica::{Caller, ClusterId};
use tokio::net::{TcpStream, lookup_host};

impl<S: Service> Runtime<S> {
    /// Stops this member for good if the sender of a refused hello, which came from `source`, is a former
    /// peer. `mine` is this member's hello to it.
    pub(super) async fn maybe_stop_as_disputed(&self, mine: &Hello, theirs: &Hello, source: IpAddr) {
        let is_eligible = self.settings.peer_tls().authenticates() || is_local(source);
        // After an error, a former peer calls again.
        if is_eligible
            && self.is_disputed_by(theirs)
            && let Ok(confirmed) = self.call_back(mine, theirs).await
            && self.is_disputed_by(&confirmed)
        {
            self.stop_as_disputed(&confirmed);
        }
    }

    fn is_disputed_by(&self, hello: &Hello) -> bool {
        let Some(expected) = hello.record(hello.to) else { return false };
        let caller = Caller {
            cluster: ClusterId(hello.cluster),
            cluster_name: &hello.cluster_name,
            name: &hello.name,
            expected,
        };
        self.core.borrow().replica.is_disputed_by(self.settings.identity(), caller)
    }

    /// Begins a handshake as the member that the caller expects. Returns the hello that it has signed.
    async fn call_back(&self, mine: &Hello, theirs: &Hello) -> Result<Hello, Refused> {
        let record = theirs.record(theirs.from).ok_or(Refused::Closed)?;
        let Admission::Key(key) = record.admission else { return Err(Refused::Closed) };
        let tls = self.settings.peer_tls();
        let addresses: Vec<SocketAddr> =
            lookup_host(&record.peers).await?.filter(|it| tls.authenticates() || is_local(it.ip())).collect();
        let mut stream = connect(tls, TcpStream::connect(&addresses[..]).await?, &record.peers).await?;

        let mut probe = Hello {
            cluster: theirs.cluster,
            from: theirs.to,
            to: theirs.from,
            protocol: theirs.protocol.clone(),
            clients: String::new(),
            members: Vec::new(),
            challenge: keys::random()?,
            ..mine.clone()
        };
        // The other cluster may not have been upgraded to this member's version.
        probe.introduction.version = 0;
        let mut bytes = MAGIC.to_vec();
        put_frame(&mut bytes, Kind::Hello, |out| probe.encode(out));
        stream.send_all(&bytes).await?;

        let mut buffer = FrameBuffer::default();
        let body = expect(&mut stream, &mut buffer, Kind::Hello).await?;
        let confirmed = Hello::from_bytes(body).map_err(|error| Refused::Reason(error.to_string()))?;
        let proof = expect(&mut stream, &mut buffer, Kind::Verdict).await?;
        Transcript::new(&probe, &confirmed).read(Purpose::Proof, &confirmed, Some(key), proof)?;
        Ok(confirmed)
    }

    fn stop_as_disputed(&self, theirs: &Hello) {
        let name = &self.settings.name;
        let why = format!(
            "it was empty when {name} bootstrapped a cluster in it, but {peer} knows {name} at this address \
             as a member of another cluster [{cluster:x}]. Probably its volume was missing. Start {name} \
             with its original directory. If that is lost, run `{replace}` at {peer}, then the command that \
             it prints. Writes to the second cluster are only in this directory. To keep the second cluster \
             instead, stop all members of the other one for good, and delete the file DISPUTED",
            peer = printable(theirs.name.as_bytes()),
            cluster = theirs.cluster,
            replace = replace_command(name),
        );
        if let Err(error) = self.directory.borrow().mark_disputed(&why) {
            tracing::warn!("cannot write the file DISPUTED: {error}");
        }
        self.fail(Error::Directory { path: self.settings.data_dir.clone(), why });
    }
}

fn is_local(address: IpAddr) -> bool {
    address.to_canonical().is_loopback()
}
