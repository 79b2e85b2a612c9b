//! Sends [backups](crate::backup) to clients, as etcd's call `Maintenance/Snapshot`.
//!
//! A thread writes the snapshot to a temporary file in the data directory, and then sends it. It reads a view
//! of the state, so the member's own thread only passes the file on.

use crate::backup::{Context, HASH_BYTES, Header, first_bytes, write};
use crate::engine::InFiles;
use crate::host::export::Exporter;
use crate::host::{Runtime, integrity};
use crate::net::grpc::Disconnected;
use bytes::{Buf, Bytes};
use ring::digest::{self, SHA256};
use std::cell::{Cell, RefCell};
use std::collections::BTreeSet;
use std::fmt::Display;
use std::fs::File;
use std::io::{self, ErrorKind, Read};
use std::path::Path;
use std::time::{Duration, SystemTime, UNIX_EPOCH};
use synod_etcd::proto::etcdserverpb::SnapshotResponse;
use synod_etcd::service::Response as Message;
use synod_etcd::{Code, Refusal};
use synod_keyspaces::GroupId;
use synod_keyspaces::weak::host::{Incomplete, Survey};
use synod_replica::bootstrap::record_of;
use synod_replica::disk_space::Reserve;
use synod_replica::identity::Admission;
use synod_runtime::os::clock;
use synod_service::backup::inherited_key;
use synod_service::member::Limit;
use synod_service::member::etcd::{MINOR_VERSION, Response};
use tokio::sync::mpsc;
use tokio::task::spawn_blocking;
use tokio::time::{Instant, interval_at, sleep, timeout};

/// Size of the parts that are read from the state, and of those that are sent, in bytes.
const PART_BYTES: usize = 256 << 10;
/// Number of parts of the file that wait for the client.
const BLOBS_MAX: usize = 2;
/// Interval of messages while the file is being written. They show the client that the member works.
const PULSE: Duration = Duration::from_millis(500);

thread_local! {
    /// Number of snapshots being sent. A thread-local suffices, because a member is one thread.
    static SENDING: Cell<usize> = const { Cell::new(0) };
}

/// Permission to send a snapshot, until it is dropped. Each keeps old data on disk, and up to two memtables
/// of the state in memory.
struct Place;

impl Place {
    fn take(places: usize) -> Option<Place> {
        let sending = SENDING.get();
        (sending < places).then(|| {
            SENDING.set(sending + 1);
            Place
        })
    }
}

impl Drop for Place {
    fn drop(&mut self) {
        SENDING.set(SENDING.get() - 1);
    }
}

/// A snapshot that is being sent.
struct Snapshot {
    view: synod_service::Snapshot,
    context: Context,
    /// Empty files for the work.
    files: [File; 2],
    /// Estimated length in bytes, until the file is written.
    estimate: u64,
    _place: Place,
}

/// Part of the file, and the number of bytes after it.
pub(super) type Blob = (Bytes, u64);

/// Receiver of a snapshot.
enum Sink {
    Client(super::Sink),
    /// The thread of a scheduled backup.
    Thread(mpsc::Sender<Blob>),
}

impl Sink {
    async fn send(&mut self, blob: Bytes, remaining_bytes: u64) -> Result<(), Disconnected> {
        match self {
            Sink::Client(client) => {
                let response = SnapshotResponse {
                    header: None,
                    remaining_bytes,
                    blob,
                    version: MINOR_VERSION.to_owned(),
                };
                client.send(Response::from(Message::Snapshot(response)).into()).await
            }
            Sink::Thread(thread) => thread.send((blob, remaining_bytes)).await.map_err(|_| Disconnected),
        }
    }

    async fn disconnected(&mut self) {
        match self {
            Sink::Client(client) => client.abandoned().await,
            Sink::Thread(thread) => thread.closed().await,
        }
    }
}

/// Sends a snapshot to a client, for as long as the member permits its call.
pub(super) async fn send(
    member: &Runtime,
    client: super::Sink,
    is_stale: bool,
    without: &[GroupId],
) -> Result<(), Refusal> {
    send_to(member, Sink::Client(client), is_stale, without).await.map_err(|refusal| {
        match &refusal {
            Some(refusal) => tracing::warn!("a backup has failed: {}", refusal.message),
            None => {
                tracing::info!("a backup was cancelled: the client has disconnected, or its call has ended")
            }
        }
        refusal.unwrap_or(Refusal::CANCELLED)
    })
}

/// Sends a snapshot to a thread. Returns `Err(None)` if that has ended.
pub(super) async fn send_to_thread(
    member: &Runtime,
    thread: mpsc::Sender<Blob>,
) -> Result<(), Option<Refusal>> {
    send_to(member, Sink::Thread(thread), false, &[]).await
}

async fn send_to(
    member: &Runtime,
    sink: Sink,
    is_stale: bool,
    without: &[GroupId],
) -> Result<(), Option<Refusal>> {
    Exporter::during(member, without, async |exporter| {
        send_while_trusted(member, exporter, open(member, exporter, is_stale).await?, sink).await
    })
    .await
}

async fn send_while_trusted(
    member: &Runtime,
    exporter: &Exporter<'_>,
    snapshot: Snapshot,
    mut sink: Sink,
) -> Result<(), Option<Refusal>> {
    if !member.is_state_trusted() {
        return Err(Some(integrity::refusal(member)));
    }
    let (parts, received) = mpsc::channel(1);
    snapshot.context.export.replace(exporter.is_active().then_some(received));
    tokio::select! {
        biased;
        // The writer takes the end of the channel for the end of the export, so this must come before it.
        Err(refusal) = exporter.send(parts) => Err(Some(refusal)),
        () = member.distrusted() => Err(Some(integrity::refusal(member))),
        sent = send_all(member, snapshot, &mut sink) => sent,
    }
}

/// Returns a snapshot with everything that was acknowledged before, or a stale one with what this member has.
async fn open(member: &Runtime, exporter: &Exporter<'_>, is_stale: bool) -> Result<Snapshot, Refusal> {
    let places = crate::config::SNAPSHOTS_MAX;
    let busy = || {
        let text = format!("this member already sends snapshots-max ({places}) snapshots: try again later");
        Limit::Snapshots.refusal(Code::ResourceExhausted, text)
    };
    let place = Place::take(places).ok_or_else(busy)?;
    let mut unreported = BTreeSet::new();
    if !is_stale {
        exporter.catch_up().await?;
        unreported = catch_up_weak(member).await.map_err(incomplete)?;
        exporter.await_fenced().await?;
    } else if member.state().keyspaces().division().is_some() {
        let text = "a backup of several groups needs a quorum: see `synod recover --help`";
        return Err(Refusal::new(Code::Unavailable, text));
    } else {
        tracing::warn!("sends a snapshot that may lack acknowledged writes, because there is no quorum");
    }
    // The files have no names, so a crash leaves nothing.
    let file = || tempfile::tempfile_in(&member.config.data_dir).map_err(|error| unwritable(&error));
    let files = [file()?, file()?];
    if member.comparison().is_disputed() {
        let text = "the members' states differ, and it is not known yet which is right: start all members \
                    that are down, and try again";
        return Err(Refusal::new(Code::Unavailable, text));
    }
    let keyspaces = super::weak(member).contents().map_err(incomplete)?;
    let (metadata, view) = member.view().map_err(|error| unreadable(&error))?;
    let state = member.state();
    exporter.cut(state.keyspaces())?;
    let store = state.store();
    let taken = SystemTime::now().duration_since(UNIX_EPOCH).unwrap_or_default();
    let public_key = inherited_key(&state, member.config.cluster_id(), metadata.version);
    let header = Header {
        charter: member.config.identity().charter.clone(),
        metadata,
        revision: store.revision().0.unsigned_abs(),
        keys: store.key_count(),
        taken_ms: u64::try_from(taken.as_millis()).unwrap_or(u64::MAX),
        version: env!("CARGO_PKG_VERSION").to_owned(),
        is_stale,
    };
    let context = Context {
        header,
        compacted: store.compacted_revision(),
        leases: store.leases().clone(),
        auth: store.auth().clone(),
        public_key,
        keyspaces,
        unreported,
        protections: member.config.protections().into_iter().collect(),
        export: RefCell::default(),
    };
    let estimate = state.files().stored_bytes();
    Ok(Snapshot { view, context, files, estimate: estimate.max(1), _place: place })
}

async fn catch_up_weak(member: &Runtime) -> Result<BTreeSet<String>, Incomplete> {
    let mut survey = Survey::new(clock::now());
    while super::weak(member).poll_catch_up(clock::now(), &mut survey)?.is_pending() {
        sleep(Survey::PAUSE).await;
    }

    let members = member.members();
    let unreported = members.iter().filter(|it| super::weak(member).unreported_by(&survey, it.id).is_some());
    let records = unreported.filter_map(|it| record_of(&member.config.identity().charter, it));
    let started = records.filter(|record| matches!(record.admission, Admission::Key(_)));
    Ok(started.map(|record| record.name).collect())
}

/// The client of `synod` tries another member then.
fn incomplete(why: Incomplete) -> Refusal {
    let text = format!("a snapshot of this member would be incomplete, so use another member: {why}");
    Refusal::new(Code::Unavailable, text)
}

/// The client of `synod` tries another member then.
fn unreadable(error: &impl Display) -> Refusal {
    Refusal::new(
        Code::Unavailable,
        format!("the state of this member cannot be read ({error}): use another member"),
    )
}

/// The client of `synod` tries another member then.
fn unwritable(error: &io::Error) -> Refusal {
    Refusal::new(
        Code::Unavailable,
        format!("this member cannot create the snapshot ({error}): use another member"),
    )
}

/// Sends the whole snapshot. Returns `Err(None)` if the client has disconnected.
async fn send_all(member: &Runtime, snapshot: Snapshot, sink: &mut Sink) -> Result<(), Option<Refusal>> {
    let Snapshot { view, context, files, estimate, _place } = snapshot;
    let wait = member.config.response_timeout;
    let (send, mut blobs) = mpsc::channel(BLOBS_MAX);
    let directory = member.config.data_dir.clone();
    let reserve = member.config.disk_reserve;
    let work =
        spawn_blocking(move || write_and_send(&context, files, view, &send, (directory.as_path(), reserve)));
    let mut pulse = interval_at(Instant::now() + PULSE, PULSE);
    // Some clients expect data in each message, so the first bytes are sent one by one meanwhile. If writing
    // takes longer than they last, empty messages follow.
    let mut early = Bytes::from(first_bytes());
    let early_bytes = early.len();
    let mut is_written = false;
    loop {
        let (blob, remaining) = tokio::select! {
            () = sink.disconnected() => return Err(None),
            blob = blobs.recv() => match blob {
                Some((mut blob, left)) => {
                    if !is_written {
                        blob.advance(early_bytes - early.len());
                        is_written = true;
                    }
                    (blob, left)
                }
                None => break,
            },
            _ = pulse.tick(), if !is_written => (early.split_to(early.len().min(1)), estimate),
        };
        if member.is_stopping() {
            return Err(Some(Refusal::STOPPED));
        }
        send_blob(sink, wait, blob, remaining).await?;
    }
    match work.await {
        Ok(result) => result.map_err(|error| Some(unwritable(&error))),
        Err(error) if error.is_panic() => std::panic::resume_unwind(error.into_panic()),
        Err(_) => Err(Some(Refusal::STOPPED)),
    }
}

/// Writes the snapshot, and passes it on with its hash.
fn write_and_send(
    context: &Context,
    files: [File; 2],
    view: synod_service::Snapshot,
    send: &mpsc::Sender<Blob>,
    (directory, reserve): (&Path, Reserve),
) -> io::Result<()> {
    let stopped = || io::Error::new(ErrorKind::ConnectionAborted, "the client has disconnected");
    // The view is dropped with this, so the state can remove old data while the file is sent.
    let read =
        move |from: &Bytes| view.read(from, PART_BYTES).map_err(|error| io::Error::other(error.to_string()));
    let check = || {
        if send.is_closed() {
            return Err(stopped());
        }
        // A backup may use half of the reserve, so that it is possible before keys are deleted. If the space
        // cannot be measured, a full disk is noticed by the next write.
        match synod_storage::measure(directory, 0) {
            Ok(space) if space.free < space.limit(reserve) / 2 => {
                Err(io::Error::new(ErrorKind::StorageFull, "the disk is almost full"))
            }
            _ => Ok(()),
        }
    };
    let (file, mut left) = write(context, read, check, files)?;
    let mut database = file.section(0..left);
    let mut hash = digest::Context::new(&SHA256);
    while left > 0 {
        let mut blob = vec![0; left.min(PART_BYTES as u64) as usize];
        database.read_exact(&mut blob)?;
        hash.update(&blob);
        left -= blob.len() as u64;
        // Some clients stop when no bytes remain, so only the last message may say that.
        send.blocking_send((blob.into(), left + HASH_BYTES)).map_err(|_| stopped())?;
    }
    send.blocking_send((Bytes::copy_from_slice(hash.finish().as_ref()), 0)).map_err(|_| stopped())
}

/// Sends a part of a snapshot. Fails if the client does not read it within `wait`: a snapshot that nobody
/// reads would keep others from being sent.
async fn send_blob(
    sink: &mut Sink,
    wait: Duration,
    blob: Bytes,
    remaining_bytes: u64,
) -> Result<(), Option<Refusal>> {
    match timeout(wait, sink.send(blob, remaining_bytes)).await {
        Ok(Ok(())) => Ok(()),
        Ok(Err(Disconnected)) => Err(None),
        Err(_) => {
            let text = format!("the snapshot was not read for {wait:?}: request it again");
            Err(Some(Refusal::new(Code::DeadlineExceeded, text)))
        }
    }
}
