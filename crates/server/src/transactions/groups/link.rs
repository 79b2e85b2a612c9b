//! Requests between the members of different groups, on their client ports.

use crate::groups::link::{Dialler, RESPONSE_BYTES_MAX, Route};
use crate::host::Member;
use crate::host::groups::{first_group, unreachable_first};
use crate::host::keyring::Keyring;
use bytes::Bytes;
use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::hash::{BuildHasher, RandomState};
use std::rc::Rc;
use std::time::Duration;
use synod_keyspaces::transactions::PARTICIPANTS_MAX;
use synod_keyspaces::transactions::groups::Envelope;
use synod_keyspaces::{ExportError, ExportPart, ExportRequest, GroupId, GroupKey, LIST_BYTES_MAX, Layout};
use synod_protocols::commit::{READ_BYTES_MAX, one_line};
use synod_protocols::{NodeId, Wire, wire_format};
use synod_runtime::config::REQUEST_BYTES_MAX_MAX;
use synod_runtime::task::spawn_local;
use tokio::sync::mpsc::{UnboundedReceiver, UnboundedSender, unbounded_channel};

/// Size from which on a request takes no further envelope, in bytes.
const BATCH_BYTES: usize = 1 << 20;

/// Size of the envelopes that wait for one group, in bytes. Further ones are dropped, and repeated later.
const QUEUE_BYTES_MAX: usize = 4 * REQUEST_BYTES_MAX_MAX;

/// Time in which a member must accept envelopes, and again for each batch size. Then the next one is tried.
const DELIVERY_WAIT: Duration = Duration::from_secs(1);

/// Pause after no member of a group has accepted its envelopes.
const FAILURE_PAUSE: Duration = Duration::from_millis(50);

thread_local! {
    /// Connections for [`ask_first`]. A member is one thread.
    static TO_FIRST: Rc<Caller> = Rc::new(Caller::new());
}

pub(crate) enum Question {
    Identify,
    /// Encoded envelopes, for the leader of the group with this coordinator.
    Deliver {
        to: NodeId,
        envelopes: Vec<Bytes>,
    },
    Clock,
    /// For the first group: its users, unless they still have this version.
    Users {
        known: u64,
    },
    /// For a new group. It contains nothing secret. A group that knows the sender needs no proof.
    Join {
        invitation: Box<Layout>,
        proof: Bytes,
    },
    /// For a group that has joined, and is not added yet.
    CopyUsers {
        entry: Bytes,
    },
    /// For any member of a group with ranges.
    Export {
        request: ExportRequest,
    },
}

wire_format!(enum Question {
    1 => Deliver { to, envelopes },
    2 => Clock,
    3 => Users { known },
    4 => Join { invitation, proof },
    5 => Export { request },
    6 => CopyUsers { entry },
    7 => Identify,
});

pub(crate) enum Reply {
    Identity {
        key: GroupKey,
    },
    Delivered,
    NotLeader,
    Refused {
        why: String,
    },
    /// The wall clock, and the version of the users. Other groups than the first report 0.
    Clock {
        reading: synod_replica::clock::ClockReading,
        users: u64,
        has_leader: bool,
    },
    Users {
        entry: Option<Bytes>,
    },
    Joined {
        coordinator: NodeId,
        endpoints: Vec<String>,
        proof: Bytes,
    },
    Export {
        part: Result<ExportPart, ExportError>,
    },
}

wire_format!(enum Reply {
    1 => Delivered,
    2 => NotLeader,
    3 => Refused { why },
    4 => Clock { reading, users, has_leader },
    5 => Users { entry },
    6 => Joined { coordinator, endpoints, proof },
    7 => Export { part },
    8 => Identity { key },
});

/// Tries the members of the first group until one answers, each for at most `wait`.
pub(crate) async fn ask_first(member: &Member, question: &Question, wait: Duration) -> Result<Reply, String> {
    let (endpoints, key) = first_group(member).ok_or("this member is being repaired")?;
    let caller = TO_FIRST.with(Rc::clone);
    let mut failure = None;
    for endpoint in &endpoints {
        match caller.ask(member, (endpoint, key), question, wait).await {
            Ok(reply) => return Ok(reply),
            Err(why) => failure = failure.or(Some(why)),
        }
    }
    Err(unreachable_first(&failure.unwrap_or_default()))
}

/// Returns a random number.
pub(crate) fn nonce() -> u64 {
    RandomState::new().hash_one(std::time::SystemTime::now())
}

/// Connections to members of any groups.
pub(super) struct Caller(Dialler);

impl Caller {
    pub(super) fn new() -> Caller {
        Caller(Dialler::default())
    }

    pub(super) async fn ask(
        &self,
        member: &Member,
        (endpoint, key): (&str, GroupKey),
        question: &Question,
        wait: Duration,
    ) -> Result<Reply, String> {
        self.call(member, endpoint, Some(key), question, wait).await
    }

    /// Returns the key that a member claims for its group. Its reply to a question proves the claim.
    pub(super) async fn key_at(
        &self,
        member: &Member,
        endpoint: &str,
        wait: Duration,
    ) -> Result<GroupKey, String> {
        match self.call(member, endpoint, None, &Question::Identify, wait).await? {
            Reply::Identity { key } => Ok(key),
            _ => Err(format!("{endpoint} has sent a wrong response")),
        }
    }

    async fn call(
        &self,
        member: &Member,
        endpoint: &str,
        pinned: Option<GroupKey>,
        question: &Question,
        wait: Duration,
    ) -> Result<Reply, String> {
        let route = Route { own: Keyring::of(member)?.seed(), endpoint: endpoint.to_owned(), pinned };
        let response = tokio::time::timeout(wait, self.0.call(route, &question.to_bytes())).await;
        let response = response.map_err(|_| format!("{endpoint}: no response within {wait:?}"))?;
        match Reply::from_bytes(response.map_err(|why| format!("{endpoint}: {why}"))?) {
            Ok(Reply::Refused { why }) => Err(one_line(&why)),
            Ok(reply) => Ok(reply),
            Err(_) => Err(format!("{endpoint} has sent a wrong response")),
        }
    }
}

/// Returns the maximum size of a request, in bytes. It has room for a batch, for two values of any member,
/// and for a page or the most that a transaction reads. Encoded small pairs are up to twice as large.
pub(crate) fn request_bytes_max(keyspaces: usize) -> usize {
    2 * (RESPONSE_BYTES_MAX + LIST_BYTES_MAX.max(keyspaces.min(PARTICIPANTS_MAX) * READ_BYTES_MAX))
}

/// See [`Envelope::subject`].
type Subject = (&'static str, Bytes);

/// An encoded envelope, with its subject if it is large.
type Queued = (Bytes, Option<Subject>);

#[derive(Default)]
struct Backlog {
    /// Size of the envelopes in the queue.
    bytes: usize,
    /// The large envelopes that are not delivered yet. Their repetitions would fill the queue.
    subjects: BTreeSet<Subject>,
}

/// A leader's queues to the other groups. Dropping them ends their tasks.
#[derive(Default)]
pub(crate) struct Links(BTreeMap<GroupId, (UnboundedSender<Queued>, Rc<RefCell<Backlog>>)>);

impl Links {
    pub(crate) fn send(&mut self, member: &Rc<Member>, group: GroupId, envelope: &Envelope) {
        let (queue, backlog) = self.0.entry(group).or_insert_with(|| {
            let (sender, receiver) = unbounded_channel();
            let backlog = Rc::default();
            spawn_local(deliver(Rc::clone(member), group, receiver, Rc::clone(&backlog)));
            (sender, backlog)
        });
        let backlog = &mut *backlog.borrow_mut();
        let is_repeated = !backlog.subjects.is_empty()
            && envelope.subject().is_some_and(|it| backlog.subjects.contains(&it));
        if backlog.bytes < QUEUE_BYTES_MAX && !is_repeated && !member.service().groups.is_cut_off {
            let encoded = envelope.to_bytes();
            let subject = if encoded.len() < BATCH_BYTES { None } else { envelope.subject() };
            backlog.bytes += encoded.len();
            backlog.subjects.extend(subject.clone());
            // Ignore send errors: the member is stopping.
            let _ = queue.send((encoded, subject));
        }
    }
}

/// Sends batches in order, each to the first member that leads. Without one, all that waits is dropped.
async fn deliver(
    member: Rc<Member>,
    group: GroupId,
    mut queue: UnboundedReceiver<Queued>,
    queued: Rc<RefCell<Backlog>>,
) {
    let caller = Caller::new();
    let mut leader = 0;
    let mut was_reached = true;
    while let Some((first, mut large)) = queue.recv().await {
        let mut bytes = first.len();
        let mut envelopes = vec![first];
        while bytes < BATCH_BYTES
            && let Ok((next, subject)) = queue.try_recv()
        {
            bytes += next.len();
            envelopes.push(next);
            large = subject;
        }
        queued.borrow_mut().bytes -= bytes;
        let Some(target) = super::with_layout(&member, |it| it.group(group).cloned()) else {
            queued.borrow_mut().subjects.clear();
            continue;
        };
        let question = Question::Deliver { to: target.coordinator, envelopes };
        let mut failure = None;
        for (place, endpoint) in
            target.endpoints.iter().enumerate().cycle().skip(leader).take(target.endpoints.len())
        {
            match caller
                .ask(
                    &member,
                    (endpoint, target.key),
                    &question,
                    DELIVERY_WAIT * (1 + bytes / BATCH_BYTES) as u32,
                )
                .await
            {
                Ok(Reply::Delivered) => {
                    (leader, failure) = (place, None);
                    break;
                }
                Ok(_) => failure = failure.or(Some("it has no leader".to_owned())),
                Err(why) => failure = Some(why),
            }
        }
        queued.borrow_mut().subjects.retain(|subject| Some(subject) != large.as_ref());
        match (std::mem::replace(&mut was_reached, failure.is_none()), failure) {
            (true, Some(why)) => tracing::warn!("{group} cannot be reached: {why}"),
            (false, None) => tracing::info!("{group} can be reached again"),
            _ => {}
        }
        if !was_reached {
            while queue.try_recv().is_ok() {}
            queued.take();
            tokio::time::sleep(FAILURE_PAUSE).await;
        }
    }
}
