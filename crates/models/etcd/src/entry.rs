//! Entries of the log besides plain commands: changes to users and roles, and commands with conditions.
//!
//! | first byte | content |
//! |---|---|
//! | `20` | [`AuthChange`]: a change to users and roles |
//! | `21` | revision in eight bytes, and the command or change that was checked against it |
//! | `22` | revision in eight bytes, length of a user's name in four, the name, and the command |
//! | `23` | the three [`CommandLimits`] in eight bytes each, and the command. It may be inside `21` or `22` |
//! | `24` | a copy of all users and roles, from the first group of the cluster |
//! | `25` | the [`Verified`] content of a token that ends. It needs cluster version 4 |
//! | `26` | a time in seconds since 1970, in eight bytes, up to which old passwords expire. It needs version 4 |

use std::collections::BTreeSet;
use std::time::Duration;

use bytes::{Buf, BufMut, Bytes, BytesMut};
use prost::Message;

use crate::auth::Auth;
use crate::budget::CommandLimits;
use crate::command::{Command, Response};
use crate::proto::etcdserverpb::auth_change::Change;
use crate::proto::etcdserverpb::request_op::Request;
use crate::proto::etcdserverpb::{AuthChange, AuthEnableResponse, PutRequest, TxnRequest};
use crate::refusal::{Code, Error, Refusal};
use crate::store::{Store, header};
use synod_auth::Verified;
use synod_protocols::Wire;
use synod_replica::Versions;
use synod_replica::map::OrderedMap;

const CHANGE: u8 = 0x20;
const CHECKED: u8 = 0x21;
const CHECKED_WITH_USER: u8 = 0x22;
const LIMITED: u8 = 0x23;
const COPY: u8 = 0x24;
const LOGOUT: u8 = 0x25;
const EXPIRY: u8 = 0x26;
const REVISION_BYTES: usize = 8;

/// Encodes a change to users and roles for the log. Passwords must be hashes.
pub fn change_entry(change: Change) -> Bytes {
    let change = AuthChange { change: Some(change) };
    let mut out = BytesMut::with_capacity(1 + change.encoded_len());
    out.put_u8(CHANGE);
    change.encode(&mut out).expect("a buffer that grows has room");
    out.freeze()
}

/// Adds the revision of users and roles at which a command was permitted. See [`Auth::revision`].
pub fn checked_entry(revision: u64, entry: &[u8]) -> Bytes {
    let mut out = BytesMut::with_capacity(1 + REVISION_BYTES + entry.len());
    out.put_u8(CHECKED);
    out.put_u64(revision);
    out.put_slice(entry);
    out.freeze()
}

/// Like [`checked_entry`], for a command with leases. The store checks that `user` may write all keys of the
/// leases when it applies the command, because keys can be attached until then.
pub fn checked_lease_entry(revision: u64, user: Option<&str>, entry: &[u8]) -> Bytes {
    let user = user.unwrap_or_default();
    let mut out = BytesMut::new();
    out.put_u8(CHECKED_WITH_USER);
    out.put_u64(revision);
    out.put_u32(user.len() as u32);
    out.put_slice(user.as_bytes());
    out.put_slice(entry);
    out.freeze()
}

/// Adds limits to an encoded command, unless their default has the same effect on it.
///
/// The limits are in the entry, so all replicas refuse the same commands, whatever their own settings are.
pub fn limited_entry(command: &Command, encoded: Bytes, limits: CommandLimits) -> Bytes {
    let CommandLimits { deletion_bytes_max, result_bytes_max, txn_cost_max } = limits;
    let needs_limits = match command {
        Command::DeleteRange(delete) => !delete.range_end.is_empty(),
        Command::Txn(txn) => {
            deletes_range(txn) || limits != CommandLimits { deletion_bytes_max, ..CommandLimits::default() }
        }
        Command::LeaseRevoke(_) | Command::LeaseExpire(_) => true,
        Command::Put(_) | Command::Compact(_) | Command::LeaseGrant(_) | Command::LeaseBegin(_) => false,
    };
    let limits = [deletion_bytes_max, result_bytes_max, txn_cost_max].map(u64::to_be_bytes);
    match needs_limits {
        true => [&[LIMITED][..], limits.as_flattened(), &encoded].concat().into(),
        false => encoded,
    }
}

fn deletes_range(txn: &TxnRequest) -> bool {
    txn.success.iter().chain(&txn.failure).any(|op| match &op.request {
        Some(Request::RequestDeleteRange(delete)) => !delete.range_end.is_empty(),
        Some(Request::RequestTxn(nested)) => deletes_range(nested),
        _ => false,
    })
}

/// Splits an entry into its limits and the rest.
fn split_limits(mut entry: Bytes) -> (CommandLimits, Bytes) {
    let Some([LIMITED, ..]) = entry.first_chunk::<{ 1 + 3 * size_of::<u64>() }>() else {
        return (CommandLimits::default(), entry);
    };
    entry.advance(1);
    let [deletion_bytes_max, result_bytes_max, txn_cost_max] = [(); 3].map(|()| entry.get_u64());
    (CommandLimits { deletion_bytes_max, result_bytes_max, txn_cost_max }, entry)
}

/// Returns the encoded command or change of an entry, without its conditions.
pub fn entry_content(entry: Bytes) -> Bytes {
    split_limits(split(&entry).map_or(entry, |(_, _, rest)| rest)).1
}

/// Returns the cluster version that an entry needs, or `None` if [`Store::apply_entry`] cannot decode it.
pub(crate) fn required_version(entry: &Bytes) -> Option<u8> {
    if logout_of(entry).is_some() || expiry_of(entry).is_some() {
        return Some(Versions::SECOND);
    }
    if entry.first() == Some(&COPY) {
        return Auth::default().replace(entry.slice(1..), Versions::FIRST).ok().map(|_| Versions::FIRST);
    }
    let entry = split(entry).map_or_else(|| entry.clone(), |(_, _, rest)| rest);
    if entry.first() == Some(&CHANGE) {
        return Some(match AuthChange::decode(&entry[1..]).ok()?.change? {
            Change::UserChangePassword(change) if change.keep_old_until > 0 => Versions::SECOND,
            _ => Versions::FIRST,
        });
    }
    Command::decode(split_limits(entry).1).ok().map(|_| Versions::FIRST)
}

fn logout_of(entry: &Bytes) -> Option<Verified> {
    (entry.first() == Some(&LOGOUT)).then(|| Verified::from_bytes(entry.slice(1..)).ok())?
}

fn expiry_of(entry: &[u8]) -> Option<Duration> {
    let seconds = entry.strip_prefix(&[EXPIRY])?.try_into().ok()?;
    Some(Duration::from_secs(u64::from_be_bytes(seconds)))
}

/// Splits a checked entry into its revision, its user if it names one, and the rest.
fn split(entry: &Bytes) -> Option<(u64, Option<Bytes>, Bytes)> {
    let kind = *entry.first().filter(|kind| [CHECKED, CHECKED_WITH_USER].contains(kind))?;
    let mut rest = entry.slice(1..);
    let revision = rest.try_get_u64().ok()?;
    if kind == CHECKED {
        return Some((revision, None, rest));
    }
    let len = rest.try_get_u32().ok()? as usize;
    (len <= rest.len()).then(|| (revision, Some(rest.split_to(len)), rest))
}

impl Command {
    /// Returns the leases whose keys the command's user must be permitted to write. As in etcd, both branches
    /// of a transaction count.
    pub fn guarded_leases(&self) -> BTreeSet<i64> {
        let mut leases = BTreeSet::new();
        match self {
            Command::Put(put) => leases.extend(lease_of(put)),
            Command::Txn(txn) => add_leases(txn, &mut leases),
            Command::LeaseRevoke(revoke) => leases.extend([revoke.id]),
            _ => {}
        }
        leases
    }
}

fn lease_of(put: &PutRequest) -> Option<i64> {
    (put.lease != 0).then_some(put.lease)
}

fn add_leases(txn: &TxnRequest, leases: &mut BTreeSet<i64>) {
    for op in txn.success.iter().chain(&txn.failure) {
        match &op.request {
            Some(Request::RequestPut(put)) => leases.extend(lease_of(put)),
            Some(Request::RequestTxn(nested)) => add_leases(nested, leases),
            _ => {}
        }
    }
}

/// Returns a log entry that gives another group these users and roles, unless it has newer ones.
pub fn copy_entry(auth: &Auth) -> Bytes {
    [&[COPY][..], &auth.encode()].concat().into()
}

/// Returns a log entry that ends a token.
pub fn logout_entry(token: &Verified) -> Bytes {
    [&[LOGOUT][..], &token.to_bytes()].concat().into()
}

/// Returns a log entry that ends the old passwords which have expired at `wall`, the time since 1970.
pub fn expiry_entry(wall: Duration) -> Bytes {
    [&[EXPIRY][..], &wall.as_secs().to_be_bytes()].concat().into()
}

/// Checks that nothing has changed since a command was permitted.
fn admit(auth: &Auth, checked: Option<u64>, needs_user: bool) -> Result<(), Refusal> {
    match checked {
        _ if !auth.is_enabled() => Ok(()),
        Some(revision) if revision == auth.revision() => Ok(()),
        Some(_) => Err(Refusal::AUTH_CHANGED),
        None if needs_user => Err(Refusal::USER_EMPTY),
        None => Ok(()),
    }
}

impl<M: OrderedMap> Store<M> {
    /// Users, roles and permissions, with all applied entries.
    pub fn auth(&self) -> &Auth {
        &self.auth
    }

    /// Applies an entry of the log: a [`Command`], or a change to users and roles. The response to a
    /// transaction lacks its [`PastReads`](crate::PastReads).
    ///
    /// # Errors
    /// As [`Store::apply`].
    pub fn apply_entry(&mut self, entry: Bytes) -> Result<Response, Error<M::Error>> {
        let writes = match logout_of(&entry) {
            Some(token) => Some(self.auth.log_out(&token)),
            None if entry.first() == Some(&COPY) => {
                Some(self.auth.replace(entry.slice(1..), self.cluster_version)?)
            }
            None => expiry_of(&entry).map(|wall| self.auth.expire_old_passwords(wall)),
        };
        if let Some(writes) = writes {
            for (key, value) in writes {
                self.map.write(key, value);
            }
            return Ok(Response::Auth(AuthEnableResponse { header: header(self.meta.revision) }));
        }
        let (checked, user, entry) = match split(&entry) {
            Some((revision, user, rest)) => (Some(revision), user, rest),
            None => (None, None, entry),
        };
        if entry.first() != Some(&CHANGE) {
            let (limits, entry) = split_limits(entry);
            let command = Command::decode(entry)?;
            // Members compact the history and end expired leases by themselves.
            let needs_user =
                !matches!(command, Command::Compact(_) | Command::LeaseBegin(_) | Command::LeaseExpire(_));
            admit(&self.auth, checked, needs_user)?;
            if let Some(user) = user {
                let user = str::from_utf8(&user).ok().filter(|user| !user.is_empty());
                command
                    .guarded_leases()
                    .into_iter()
                    .try_for_each(|lease| self.check_lease_keys(user, lease))?;
            }
            return self.apply_within(&command, limits);
        }
        let malformed = || {
            let text = "the change to users and roles cannot be decoded: this member may be older than the one \
                        that proposed it; upgrade it";
            Refusal::new(Code::InvalidArgument, text)
        };
        // Decoding a slice copies the fields. Otherwise a permission would keep the entry's buffer in memory.
        let change = AuthChange::decode(&entry[1..]).ok().and_then(|change| change.change);
        admit(&self.auth, checked, true)?;
        for (key, value) in self.auth.change(change.ok_or_else(malformed)?.into(), self.cluster_version)? {
            match value {
                Some(value) => self.map.put(key, value),
                None => self.map.remove(key),
            }
        }
        Ok(Response::Auth(AuthEnableResponse { header: header(self.meta.revision) }))
    }
}
