//! Short descriptions of log commands, for watchers.

use bytes::Bytes;
use synod_etcd::Command;
use synod_keyspaces::{Branches, Entry, Once, ProcessId, Step};
use synod_protocols::commit::{CoordinatorRecord, ParticipantRecord};
use synod_protocols::saga::SagaRecord;
use synod_protocols::{Describe, Wire};
use synod_service::alarms;

/// Number of a key's characters that are shown.
const KEY_CHARS_SHOWN: usize = 24;

/// Describes a command in a few words. Returns `None` if it cannot be decoded.
pub(super) fn of_command(command: Bytes) -> Option<String> {
    let (_, command) = synod_replica::holdings::Allotment::split(command);
    let command = synod_locks::Sequencer::from_log(&command).map_or(command, |(_, guarded)| guarded);
    if let Some(command) = synod_locks::Command::from_log(&command) {
        return Some(match command {
            synod_locks::Command::Claim { claim, .. } => format!("claim {}", shorten(claim.lock.as_bytes())),
            synod_locks::Command::Release { .. } => "release a lock".to_owned(),
            synod_locks::Command::Begin { .. } => "lock term".to_owned(),
            synod_locks::Command::Expire { due, .. } => format!("expire {} claims or lock-delays", due.len()),
        });
    }
    if let Some(command) = synod_keyspaces::Command::from_log(&command) {
        return Some(match command.ok()? {
            synod_keyspaces::Command::Create { name, model, .. } => format!("create {name}, {model}"),
            synod_keyspaces::Command::Drop { name, .. } => format!("drop {name}"),
            synod_keyspaces::Command::Register { name, .. } => format!("register {name}"),
            synod_keyspaces::Command::Unregister { name } => format!("unregister {name}"),
            synod_keyspaces::Command::Seal { .. } => "seal sessions".to_owned(),
            synod_keyspaces::Command::Contact { space, coordinator, .. } => {
                format!("keyspace {} learns of coordinator {coordinator}", space.0)
            }
            synod_keyspaces::Command::Process { step } => of_step(&step),
            synod_keyspaces::Command::Execute { branches, once }
            | synod_keyspaces::Command::ExecuteWithSaga { branches, once, .. } => of_work(&branches, &once),
            synod_keyspaces::Command::Groups { .. } => "ranges and groups".to_owned(),
            synod_keyspaces::Command::Recovery { .. } => "recovery of a group".to_owned(),
            synod_keyspaces::Command::Timed { command, .. } => {
                of_command([&[synod_keyspaces::TAG], &command[..]].concat().into())?
            }
            synod_keyspaces::Command::PruneOrders { .. } => "prune orders".to_owned(),
            synod_keyspaces::Command::Abort { .. } => "store an abort".to_owned(),
            synod_keyspaces::Command::Expire { .. } => "expire versions and outcomes".to_owned(),
        });
    }
    if let Some(proposal) = synod_consul::Proposal::from_log(&command) {
        return Some(format!("consul {}", proposal.command.name()));
    }
    if let Some(command) = synod_zookeeper::Command::from_log(&command) {
        return of_zookeeper(command.ok()?);
    }
    if let Some(command) = alarms::Command::from_log(&command) {
        return Some(match command.ok()? {
            alarms::Command::Alarm { member, is_raised: true } => format!("{member} has a full disk"),
            alarms::Command::Alarm { member, is_raised: false } => format!("{member} has free space again"),
            alarms::Command::LastingAlarm { member, is_raised: true } => format!("alarm for {member}"),
            alarms::Command::LastingAlarm { member, is_raised: false } => format!("disarm {member}"),
        });
    }
    Some(match Command::decode(synod_etcd::entry_content(command)).ok()? {
        Command::Put(put) => format!("put {}", shorten(&put.key)),
        Command::DeleteRange(delete) => format!("del {}", shorten(&delete.key)),
        Command::Txn(txn) => format!("txn of {}", txn.success.len().max(txn.failure.len())),
        Command::Compact(compaction) => format!("compact {}", compaction.revision),
        Command::LeaseGrant(grant) => format!("grant lease {:x}", grant.id),
        Command::LeaseRevoke(revoke) => format!("revoke lease {:x}", revoke.id),
        Command::LeaseBegin(_) => "lease term".to_owned(),
        Command::LeaseExpire(expire) => format!("expire {} leases", expire.ids.len()),
    })
}

fn of_zookeeper(command: synod_zookeeper::Command) -> Option<String> {
    use synod_zookeeper::Command::*;
    use synod_zookeeper::protocol::Request;
    Some(match command {
        Write { frames, .. } if frames.len() != 1 => format!("{} writes", frames.len()),
        Write { mut frames, .. } => match Request::decode(frames.pop()?).ok()?.1 {
            Request::Create(create) => format!("create {}", shorten(create.path.as_bytes())),
            Request::Delete { path, .. } => format!("delete {}", shorten(path.as_bytes())),
            Request::SetData { path, .. } | Request::SetAcl { path, .. } => {
                format!("set {}", shorten(path.as_bytes()))
            }
            Request::Multi(operations) => format!("multi of {}", operations.len()),
            _ => "close session".to_owned(),
        },
        Connect { .. } => "connect session".to_owned(),
        Reject { .. } => "close session".to_owned(),
        BeginTerm { .. } => "session term".to_owned(),
        Expire { due, .. } => format!("expire {} sessions or nodes", due.len()),
        Claim { .. } => "claim a session".to_owned(),
        Import { .. } => "import nodes".to_owned(),
    })
}

fn shorten(key: &[u8]) -> String {
    let text = String::from_utf8_lossy(key);
    let mut short: String =
        text.chars().take(KEY_CHARS_SHOWN).map(|c| if c.is_control() { '\u{b7}' } else { c }).collect();
    if text.chars().count() > KEY_CHARS_SHOWN {
        short.push('\u{2026}');
    }
    short
}

/// Describes work on keyspaces in a few words.
fn of_work(branches: &Branches, once: &Once) -> String {
    let written: Vec<_> = branches.iter().flat_map(|(_, ops)| ops).filter(|op| op.writes()).collect();
    match (once, &written[..]) {
        (Once::Action { saga, step, .. }, _) => format!("{saga} {}", shorten(step.as_bytes())),
        (Once::Compensation { saga, step, .. }, _) => format!("{saga} undo {}", shorten(step.as_bytes())),
        (_, [op]) => format!("write {}", shorten(op.key().as_bytes())),
        (_, ops) => format!("transaction, {} writes", ops.len()),
    }
}

/// Describes a process's log entry in a few words.
fn of_step(step: &Step) -> String {
    let who = match step.process {
        ProcessId::Coordinator => "coordinator".to_owned(),
        ProcessId::Orchestrator => "orchestrator".to_owned(),
        ProcessId::Keyspace(space) => format!("keyspace {}", space.0),
    };
    match &step.entry {
        Entry::Begin { member, .. } => format!("{who} begins at {member}"),
        Entry::Records { records, replaces: true, .. } => {
            format!("{who} checkpoint, {} records", records.len())
        }
        Entry::Records { records, .. } => {
            let names = records.iter().map(|record| match step.process {
                ProcessId::Coordinator => named::<CoordinatorRecord>(record),
                ProcessId::Orchestrator => named::<SagaRecord>(record),
                ProcessId::Keyspace(_) => named::<ParticipantRecord>(record),
            });
            format!("{who} {}", names.collect::<Vec<_>>().join(", "))
        }
    }
}

fn named<R: Wire + Describe>(record: &Bytes) -> &'static str {
    R::from_bytes(record.clone()).map_or("?", |record| record.name())
}
