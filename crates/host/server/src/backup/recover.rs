//! Disaster recovery: creates a cluster of one from a member's data directory, after the cluster has lost its
//! majority.

use super::draft::{close_state, open_state, skip};
use super::weak_logs::recover_logs;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::Path;
use synod_keyspaces::Secret;
use synod_protocols::log::{Epoch, Index};
use synod_replica::Versions;
use synod_replica::identity::{Digits, Identity};
use synod_replica::{LogProtocol, Salvaged};
use synod_runtime::Error;
use synod_runtime::draft::Draft;
use synod_runtime::keys::random_number;
use synod_runtime::task::describe_panic;
use synod_service::backup::{self, Omitted, RevisionBump};
use synod_storage::{FileDisk, hold, is_embedded};

/// Remaining data of a cluster, found in one member's data directory.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub struct Remains {
    /// Name of the cluster.
    pub cluster: String,
    /// Consensus protocol.
    pub protocol: String,
    /// Name of the member.
    pub member: String,
    /// Peer address of the member.
    pub peers: String,
    /// Client address of the member, if known.
    pub clients: Option<String>,
    /// Index and epoch of the last log entry. To choose among several surviving members, take the one with
    /// the highest epoch, then the highest index.
    pub last: (Index, Epoch),
    /// Index of the last entry that the member knew to be committed. Later entries are kept, although they
    /// may never have been acknowledged.
    pub committed: Index,
    /// Revision of the etcd store in the recovered cluster.
    pub revision: u64,
    /// Damaged parts of the member's own log.
    pub losses: Vec<String>,
    /// Causal and eventual keyspaces of which the member has only a part, one sentence each.
    pub incomplete: Vec<String>,
    /// True if the member has to reconcile with other groups after its start.
    pub is_one_of_groups: bool,
}

/// Creates a cluster of one member in the directory `to`, from the data directory `from` of a stopped member.
///
/// `from` is not changed, and must not be started again. `confirm` is called before anything is final.
/// Returns false if it declined.
///
/// Entries that other members had acknowledged, and this one had not received, are lost. New work gets
/// ids that they cannot have used, and all tokens end. Revisions can repeat unless there is a `bump`.
///
/// # Errors
/// Fails if a directory cannot be used, or if the state or log is too damaged. `to` is not created then.
pub fn recover(
    from: &Path,
    to: &Path,
    bump: Option<RevisionBump>,
    confirm: impl FnOnce(&Remains) -> bool,
) -> Result<bool, Error> {
    recover_without(from, to, bump, &Omitted::default(), confirm)
}

/// Same as [`recover`], without the end of the log or without some other groups.
///
/// # Errors
/// As [`recover`], and if the state has applied an omitted entry already.
pub fn recover_without(
    from: &Path,
    to: &Path,
    bump: Option<RevisionBump>,
    omitted: &Omitted,
    confirm: impl FnOnce(&Remains) -> bool,
) -> Result<bool, Error> {
    let refused = |path: &Path, why: String| Error::Directory { path: path.to_owned(), why };
    let (_lock, identity) = hold(from)?;
    if is_embedded(from) {
        let why = "it belongs to an embedded replica (synod-embed), and only its program can read the \
            state. Nothing was changed. Call `synod_embed::recover` in that program";
        return Err(refused(from, why.to_owned()));
    }
    let draft = Draft::copy_of(from, to)?;
    let (identity, found) = apply_all(draft.path(), &identity, draft.create_key()?.public(), bump, omitted)?;
    if !confirm(&found) {
        return Ok(false);
    }
    draft.finish(&identity)?;
    Ok(true)
}

/// Applies the log to the state, durably. `key` is that of the new directory. Returns its identity.
fn apply_all(
    work: &Path,
    old: &Identity,
    key: Digits,
    bump: Option<RevisionBump>,
    omitted: &Omitted,
) -> Result<(Identity, Remains), Error> {
    let path = work.join("state");
    let state = |why: String| Error::State {
        path: path.clone(),
        why,
        remedy: "Try the data directory of another surviving member",
    };
    // This repairs a single damaged copy of the root.
    drop(open_state(&path).map_err(state)?);
    // The new cluster has no other copy, so damage in unread files would be permanent.
    let verified =
        synod_storage::state::verify(&path, &mut |_, _| {}).map_err(|error| state(error.to_string()))?;
    if let Some(problem) = verified.problems.into_iter().next() {
        return Err(state(problem));
    }
    let machine = open_state(&path).map_err(state)?;
    let charter = &old.charter;
    let mut disk = FileDisk::open(work.join("log"));
    let unknown = || {
        state(format!("this version of Synod does not know the protocol {:?} of the data", charter.protocol))
    };
    let protocol = LogProtocol::named(&charter.protocol).ok_or_else(unknown)?;
    let secret = Secret([random_number()?, random_number()?]);
    let skip = skip(bump)?;
    let apply = || {
        backup::recover(
            protocol,
            (machine, &mut disk),
            old,
            (key, secret),
            skip,
            omitted,
            Versions::SUPPORTED,
        )
    };
    let applied = catch_unwind(AssertUnwindSafe(apply)).map_err(|panic| Error::State {
        path: path.clone(),
        why: describe_panic(&*panic),
        remedy: "Nothing was changed. Please report this bug",
    })?;
    let (identity, Salvaged { machine, last, committed, losses }) =
        applied.map_err(|error| state(error.to_string()))?;
    let is_one_of_groups = machine.keyspaces().recovery().pending.is_some();
    let revision = machine.store().revision().0.unsigned_abs();
    let incomplete = recover_logs(work, (charter.cluster, identity.member), machine.registry())?;
    close_state(machine).map_err(state)?;
    let record = identity.record().expect("the only member is a founder");
    let remains = Remains {
        cluster: charter.name.clone(),
        protocol: charter.protocol.clone(),
        member: record.name.clone(),
        peers: record.peers.clone(),
        clients: record.clients.clone(),
        last,
        committed,
        revision,
        losses,
        incomplete,
        is_one_of_groups,
    };
    Ok((identity, remains))
}
