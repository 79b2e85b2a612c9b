//! Handshake of a member with its peers: authentication, and detection of lost data.
//!
//! Each side proves with a signature that it holds the key recorded in the membership. Then it checks the
//! other side's earlier starts for signs of data loss ([`synod_replica::DataLoss`]). A member whose data
//! directory lost data is told so, and stops. The verdict is signed, so nobody else can stop a member.

use super::{Runtime, Service};
use crate::keys;
use crate::tls::Stream;
use crate::transport::{
    CHALLENGE_BYTES, FrameBuffer, Handshake, Hello, Kind, MAGIC, Purpose, Refused, Transcript, Verdict,
    connection_key, expect, first_frame, printable, put_frame, refuse, send,
};
use bytes::Bytes;
use std::net::IpAddr;
use std::rc::Rc;
use synod_protocols::{NodeId, Wire};
use synod_replica::bootstrap::{Answer, Applicant};

/// Verdict on a removed member.
pub(super) const WAS_REMOVED: &str = "it was removed from the cluster";

/// Performs the handshake on a connection that this member has dialled.
pub(crate) async fn dial<S: Service>(
    member: &Runtime<S>,
    mut stream: Stream,
    peer: NodeId,
) -> Result<Handshake, Refused> {
    let number = member.next_connection();
    let mine = hello(member, peer, number)?;
    let mut bytes = MAGIC.to_vec();
    put_frame(&mut bytes, Kind::Hello, |out| mine.encode(out));
    stream.send_all(&bytes).await?;
    let mut buffer = FrameBuffer::default();
    let body = expect(&mut stream, &mut buffer, Kind::Hello).await?;
    let theirs = Hello::from_bytes(body).map_err(|error| Refused::Reason(error.to_string()))?;
    mine.check(&theirs, member.knows(theirs.from)).map_err(Refused::Reason)?;
    if theirs.from != peer {
        return Err(Refused::Reason(format!("the member at this address is {}", theirs.name)));
    }
    let transcript = Transcript::new(&mine, &theirs);
    let proof = expect(&mut stream, &mut buffer, Kind::Verdict).await?;
    take(member, &transcript, &theirs, Purpose::Proof, proof)?;
    let judged = judge(member, &theirs);
    let verdict = verdict(member, &transcript, Purpose::Dialler, judged.clone().err().unwrap_or_default());
    send(&mut stream, Kind::Verdict, &verdict).await?;
    judged.map_err(Refused::Reason)?;
    let body = expect(&mut stream, &mut buffer, Kind::Verdict).await?;
    take(member, &transcript, &theirs, Purpose::Welcomer, body)?;
    member.meet(&theirs);
    Ok(Handshake { number, key: connection_key(&mine, &theirs), stream, buffer, theirs })
}

/// Performs the handshake on an incoming connection. Returns `None` if it came from a blank data directory,
/// whose application was answered.
pub(crate) async fn accept_peers<S: Service>(
    member: &Rc<Runtime<S>>,
    mut stream: Stream,
    source: IpAddr,
) -> Result<Option<Handshake>, Refused> {
    let mut buffer = FrameBuffer::default();
    let (kind, body) = first_frame(&mut stream, &mut buffer).await?;
    if kind == Kind::Application {
        let applicant = Applicant::from_bytes(body).map_err(|error| Refused::Reason(error.to_string()))?;
        let answer = member.answer_applicant(applicant).await;
        let mut bytes = Vec::new();
        put_frame(&mut bytes, Kind::Answer, |out| answer.encode(out));
        if matches!(answer, Answer::Member { .. }) {
            put_frame(&mut bytes, Kind::Answer, |out| member.settings.protections.encode(out));
        }
        stream.send_all(&bytes).await?;
        return Ok(None);
    }
    let theirs = match Hello::from_bytes(body) {
        Ok(hello) if kind == Kind::Hello => hello,
        _ => return Err(Refused::Reason("it does not identify itself as a member".to_owned())),
    };
    let number = member.next_connection();
    let mine = hello(member, theirs.from, number)?;
    let was_removed = member.core.borrow().members.was_removed(theirs.from);
    if let Err(why) = mine.check(&theirs, was_removed || member.knows(theirs.from)) {
        let why = printable(why.as_bytes());
        refuse(&mut stream, &why).await?;
        member.maybe_stop_as_disputed(&mine, &theirs, source).await;
        return Err(Refused::Reason(why));
    }
    if member.is_blocked(theirs.from) {
        return Err(Refused::Closed);
    }
    let transcript = Transcript::new(&theirs, &mine);
    let proof = verdict(member, &transcript, Purpose::Proof, String::new());
    let mut bytes = Vec::new();
    put_frame(&mut bytes, Kind::Hello, |out| mine.encode(out));
    put_frame(&mut bytes, Kind::Verdict, |out| proof.encode(out));
    stream.send_all(&bytes).await?;
    let body = expect(&mut stream, &mut buffer, Kind::Verdict).await?;
    // A removed member need not authenticate: it is told of its removal, and nothing it says is used.
    let judged = match was_removed {
        true => Err(WAS_REMOVED.to_owned()),
        false => {
            take(member, &transcript, &theirs, Purpose::Dialler, body).map(|()| judge(member, &theirs))?
        }
    };
    let verdict = verdict(member, &transcript, Purpose::Welcomer, judged.clone().err().unwrap_or_default());
    send(&mut stream, Kind::Verdict, &verdict).await?;
    judged.map_err(Refused::Reason)?;
    member.meet(&theirs);
    Ok(Some(Handshake { number, key: connection_key(&theirs, &mine), stream, buffer, theirs }))
}

fn hello<S: Service>(member: &Runtime<S>, to: NodeId, connection: u64) -> Result<Hello, Refused> {
    let introduction = member.core.borrow().replica.introduction().ok_or(Refused::Closed)?;
    let challenge = keys::random::<CHALLENGE_BYTES>()?;
    Ok(Hello {
        cluster: member.settings.cluster_id().0,
        cluster_name: member.settings.cluster.clone(),
        from: member.id,
        name: member.settings.name.clone(),
        to,
        introduction,
        connection,
        protocol: member.protocol.to_owned(),
        clients: S::clients_at(&member.config).unwrap_or_default(),
        members: member.core.borrow().members.records(),
        challenge,
        later: Bytes::new(),
    })
}

fn judge<S: Service>(member: &Runtime<S>, theirs: &Hello) -> Result<(), String> {
    let judged = member.core.borrow().replica.judge(theirs.from, &theirs.introduction);
    judged.map_err(|why| why.to_string())
}

fn verdict<S: Service>(
    member: &Runtime<S>,
    transcript: &Transcript,
    purpose: Purpose,
    distrust: String,
) -> Verdict {
    transcript.verdict(purpose, distrust, |parts| member.sign(parts))
}

/// Verifies the peer's verdict. If it reports data loss in this member's directory, stops this member.
fn take<S: Service>(
    member: &Runtime<S>,
    transcript: &Transcript,
    theirs: &Hello,
    purpose: Purpose,
    body: Bytes,
) -> Result<(), Refused> {
    let key = member.core.borrow().members.key(theirs.from);
    let Verdict { distrust, .. } = transcript.read(purpose, theirs, key, body)?;
    if distrust.is_empty() {
        return Ok(());
    }
    member.stop_as_rejected(&theirs.name, &distrust);
    Err(Refused::Reason(distrust))
}
