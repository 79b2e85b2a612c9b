//! Admission of a blank data directory: runs [`synod_replica::bootstrap`] until the directory belongs to a
//! member.

use super::protection;
use crate::config::Config;
use crate::tls::PeerTls;
use crate::transport::{Hello, PendingHandshakes, answer_as, apply};
use crate::{Error, keys};
use futures_util::future::join_all;
use futures_util::stream::{FuturesUnordered, StreamExt};
use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;
use synod_protocols::NodeId;
use synod_replica::ClusterId;
use synod_replica::bootstrap::{Answer, Applicant, Decision, answer_blank, bootstrap_order, decide};
use synod_replica::identity::{Admission, Digits, Identity, LogState, MemberRecord};
use synod_storage::Directory;
use tokio::net::TcpListener;
use tokio::time::{sleep, timeout};

/// Pause between two rounds of applications.
const ASK_EVERY: Duration = Duration::from_millis(100);

/// Minimum time to wait for connections from the members of an existing cluster. They dial every half second,
/// see `CALL_INTERVAL` in `running.rs`.
const CALLED_WITHIN: Duration = Duration::from_secs(1);

/// Reason why the member cannot start yet, as text for clients.
pub type Waits = Rc<RefCell<String>>;

/// Creates the application of this directory. `clients` is the address that the member advertises.
pub(super) fn applicant(config: &Config, directory: &Directory, clients: Option<String>) -> Applicant {
    let me = config.me().cloned();
    let mut founders: Vec<String> = match config.joins() {
        true => Vec::new(),
        false => config.members.iter().map(|member| member.name.clone()).collect(),
    };
    bootstrap_order(&mut founders);
    Applicant {
        cluster: config.cluster.clone(),
        protocol: config.protocol.clone(),
        record: MemberRecord {
            name: config.name.clone(),
            peers: me.as_ref().map_or_else(|| config.peer_address().to_owned(), |me| me.peers.clone()),
            clients,
            other_urls: config.other_client_urls.clone(),
            admission: Admission::Key(directory.key().public()),
        },
        founders,
        token: config.token.as_deref().and_then(|token| Digits::parse(token.trim())),
        origin: None,
    }
}

/// Asks the configured members for admission, until this directory is admitted or refused. Meanwhile answers
/// the applications of other blank directories.
pub(crate) async fn seek(
    config: &Config,
    me: &Applicant,
    (peers, tls): (&TcpListener, &PeerTls),
    waits: &Waits,
) -> Result<Identity, Error> {
    let claim = RefCell::new(None);
    let called = |hello: &Hello| {
        claim.borrow_mut().clone_from(&hello.claims(&me.record.peers));
    };
    let answering = async {
        let mut handshakes = PendingHandshakes::default();
        let mut answers = FuturesUnordered::new();
        loop {
            tokio::select! {
                accepted = peers.accept() => match accepted {
                    Ok((stream, _)) => {
                        let pending = handshakes.add();
                        let answered =
                            answer_as((tls, stream), |other| answer_blank(me, &other), called);
                        answers.push(async move {
                            tokio::select! {
                                // Ignore the result: a peer that disconnected or sent something else will
                                // retry.
                                _ = timeout(config.handshake_timeout(), answered) => {}
                                () = pending.notified() => {}
                            }
                        });
                    }
                    Err(_) => sleep(ASK_EVERY).await,
                },
                Some(()) = answers.next() => {}
            }
        }
    };
    tokio::select! {
        found = ask((config, tls), me, &claim, waits) => found,
        () = answering => unreachable!("applicants are answered for ever"),
    }
}

async fn ask(
    (config, tls): (&Config, &PeerTls),
    me: &Applicant,
    claim: &RefCell<Option<String>>,
    waits: &Waits,
) -> Result<Identity, Error> {
    let random = |error| Error::System { what: "random numbers", error };
    let others: Vec<_> = config.known().filter(|member| member.name != config.name).collect();
    loop {
        let asked = others.iter().map(|member| async {
            let answer = apply(tls, &member.peers, me, config.handshake_timeout()).await;
            let (answer, protections) = answer.unzip();
            ((member.name.clone(), answer), protections.unwrap_or_default())
        });
        let (answers, protections): (Vec<(String, Option<Answer>)>, Vec<_>) =
            join_all(asked).await.into_iter().unzip();
        let cluster = ClusterId::from_random(keys::random().map_err(random)?);
        match decide(me, &answers, cluster) {
            Decision::Found(charter) => {
                if others.is_empty() && !config.peer_address().ends_with(":0") {
                    // No other member is configured. If this address already belongs to a cluster, its
                    // members dial it. None can know a port that the system has just chosen.
                    sleep(CALLED_WITHIN.max(config.peer_timeout() / 4)).await;
                }
                if let Some(why) = claim.take() {
                    return Err(Error::NotAdmitted { path: config.data_dir.clone(), why });
                }
                tracing::info!("bootstraps the cluster {} [{:x}]", charter.name, charter.cluster.0);
                let place = me.founders.iter().position(|name| *name == me.record.name).unwrap_or_default();
                let member = NodeId(place as u64 + 1);
                return Ok(Identity { charter, member, members: Vec::new(), log: LogState::New });
            }
            Decision::Join(identity) => {
                // The directory stays blank, but its key is admitted. So the same token works again.
                for ((name, _), theirs) in answers.iter().zip(&protections).filter(|_| config.joins()) {
                    protection::require(config, theirs, &format!("the member {name}"))?;
                }
                return Ok(identity);
            }
            Decision::Refused(why) => {
                return Err(Error::NotAdmitted { path: config.data_dir.clone(), why });
            }
            Decision::Wait(missing) => {
                let line = match me.founders.is_empty() {
                    true => format!("waits to be admitted: {}", missing.join("; ")),
                    false => format!("waits for all initial members: {}", missing.join("; ")),
                };
                if *waits.borrow() != line {
                    tracing::info!("{line}");
                    *waits.borrow_mut() = line;
                }
            }
        }
        sleep(ASK_EVERY).await;
    }
}
