//! Tables of the adapter: marks, notes and fences.
//!
//! A **mark** is a row of `synod_transactions`. The transaction itself writes it first, so the mark exists if
//! and only if the transaction has committed. Its primary key also prevents concurrent attempts, for example
//! from a session whose connection was lost: PostgreSQL makes the second one wait for the first. The mark of
//! an abort is written afterwards.
//!
//! A **note** is a row of `synod_heuristics`. It records a manual resolution that the coordinator has not
//! confirmed.
//!
//! A **fence** is a row of `synod_coordinators`. It contains the coordinator's latest incarnation and its
//! floor.

use super::session::{Session, failure_of};
use bytes::Bytes;
use synod_database::{Failure, Mark, TxnState};
use synod_protocols::NodeId;
use synod_protocols::commit::{Decision, HeuristicDecision, Refusal, Stamp, TxnId};
use synod_protocols::wire::Wire;
use tokio_postgres::Row;

/// SQL that creates the tables when the database is registered.
pub(super) const TABLES: &str = "\
CREATE TABLE IF NOT EXISTS synod_coordinators (
  coordinator bigint, participant bigint, epoch bigint NOT NULL, floor_epoch bigint NOT NULL, floor_number bigint NOT NULL,
  PRIMARY KEY (coordinator, participant));
CREATE TABLE IF NOT EXISTS synod_transactions (
  coordinator bigint, participant bigint, epoch bigint, number bigint, committed boolean NOT NULL, detail bytea NOT NULL,
  ended timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (coordinator, participant, epoch, number));
CREATE TABLE IF NOT EXISTS synod_heuristics (
  coordinator bigint, participant bigint, epoch bigint, number bigint, committed boolean NOT NULL, contradicted boolean NOT NULL,
  noted timestamptz NOT NULL DEFAULT now(), PRIMARY KEY (coordinator, participant, epoch, number));";

/// Queries the state of a transaction: fence, mark, note, and if it is prepared. The last one is read live,
/// the others from a snapshot. If the transaction ends concurrently, all may be missing, so an empty result
/// proves nothing.
const LOOK_UP: &str = "\
SELECT c.epoch, c.floor_epoch, c.floor_number, t.committed, t.detail, p.gid IS NOT NULL, n.committed
FROM (VALUES (1)) AS one
LEFT JOIN synod_coordinators c ON c.coordinator = $1 AND c.participant = $2
LEFT JOIN synod_transactions t ON t.coordinator = $1 AND t.participant = $2 AND t.epoch = $3 AND t.number = $4
LEFT JOIN synod_heuristics n ON n.coordinator = $1 AND n.participant = $2 AND n.epoch = $3 AND n.number = $4
LEFT JOIN pg_prepared_xacts p ON p.gid = $5 AND p.database = current_database()";

/// Raises the fence and deletes the marks below the new floor, atomically.
const RAISE: &str = "\
WITH raised AS (
  INSERT INTO synod_coordinators AS known VALUES ($1, $2, $3, $4, $5)
  ON CONFLICT (coordinator, participant) DO UPDATE SET
    epoch = greatest(known.epoch, excluded.epoch),
    (floor_epoch, floor_number) = (
      SELECT f.epoch, f.number
      FROM (VALUES (known.floor_epoch, known.floor_number), (excluded.floor_epoch, excluded.floor_number)) AS f (epoch, number)
      ORDER BY f.epoch DESC, f.number DESC LIMIT 1)
  RETURNING epoch, floor_epoch, floor_number
), forgotten AS (
  DELETE FROM synod_transactions t USING raised
  WHERE t.coordinator = $1 AND t.participant = $2 AND (t.epoch, t.number) < (raised.floor_epoch, raised.floor_number)
)
SELECT epoch, floor_epoch, floor_number FROM raised";

/// Reads the fence and locks it until the end of the transaction.
const HOLD_FENCE: &str = "SELECT epoch, floor_epoch, floor_number FROM synod_coordinators WHERE coordinator = $1 AND participant = $2 FOR SHARE";

/// Writes the mark of a commit, inside the transaction.
const MARK_COMMIT: &str = "INSERT INTO synod_transactions VALUES ($1, $2, $3, $4, true, '')";
const DETAIL: &str = "UPDATE synod_transactions SET detail = $5 WHERE coordinator = $1 AND participant = $2 AND epoch = $3 AND number = $4";
/// Marks an abort durably. An existing mark of an abort is updated, because it may not be durable yet.
const MARK_ABORT: &str = "\
INSERT INTO synod_transactions AS t VALUES ($1, $2, $3, $4, false, $5)
ON CONFLICT (coordinator, participant, epoch, number) DO UPDATE SET ended = now() WHERE NOT t.committed";
/// Marks an abort asynchronously: it becomes durable later.
const MARK_ABORT_SOON: &str = "\
INSERT INTO synod_transactions
SELECT $1, $2, $3, $4, false, $5 WHERE set_config('synchronous_commit', 'off', true) IS NOT NULL
ON CONFLICT DO NOTHING";

/// Writes a note. Returns a row if that changed anything.
const NOTE: &str = "\
INSERT INTO synod_heuristics AS n VALUES ($1, $2, $3, $4, $5, $6)
ON CONFLICT (coordinator, participant, epoch, number) DO UPDATE SET contradicted = true
  WHERE excluded.contradicted AND NOT n.contradicted
RETURNING contradicted";
const FORGET_NOTE: &str = "\
DELETE FROM synod_heuristics
WHERE coordinator = $1 AND participant = $2 AND epoch = $3 AND number = $4 AND NOT contradicted";
const NOTES: &str = "\
SELECT coordinator, epoch, number, committed, contradicted FROM synod_heuristics WHERE participant = $1 ORDER BY noted";

/// Key of a transaction's branch in the tables.
#[derive(Clone, Copy, Debug)]
pub(super) struct Name {
    coordinator: i64,
    participant: i64,
    epoch: i64,
    number: i64,
}

impl Name {
    /// Returns `None` if a number exceeds the database's range, which does not happen in practice.
    pub(super) fn of(txn: TxnId, participant: NodeId) -> Option<Name> {
        let number = |value: u64| i64::try_from(value).ok();
        Some(Name {
            coordinator: number(txn.coordinator.0)?,
            participant: number(participant.0)?,
            epoch: number(txn.epoch)?,
            number: number(txn.number)?,
        })
    }

    /// Returns the global id for `PREPARE TRANSACTION`. It includes the participant, because ids must be
    /// unique on the whole server, and other databases there may take part too. It needs no quoting.
    pub(super) fn gid(self) -> String {
        format!("synod/{:x}/{}.{}/{}", self.coordinator, self.epoch, self.number, self.participant)
    }

    /// Returns the transaction of a prepared branch, or `None` if the id does not belong to this participant.
    pub(super) fn parse(gid: &str, participant: NodeId) -> Option<TxnId> {
        let mut parts = gid.strip_prefix("synod/")?.split('/');
        let coordinator = parts.next()?;
        let txn = parts.next()?;
        let of = parts.next()?;
        let (epoch, number) = txn.split_once('.')?;
        let txn = TxnId {
            coordinator: NodeId(u64::from_str_radix(coordinator, 16).ok()?),
            epoch: epoch.parse().ok()?,
            number: number.parse().ok()?,
        };
        // Ignore ids in a different notation: Synod did not create them.
        let is_ours = of.parse() == Ok(participant.0) && Name::of(txn, participant)?.gid() == gid;
        is_ours.then_some(txn)
    }
}

fn decision(committed: bool) -> Decision {
    if committed { Decision::Commit } else { Decision::Abort }
}

fn fence(row: &Row, coordinator: NodeId) -> Option<Stamp> {
    let number = |place: usize| row.try_get::<_, Option<i64>>(place).ok().flatten().map(|value| value as u64);
    let floor = TxnId { coordinator, epoch: number(1)?, number: number(2)? };
    Some(Stamp { epoch: number(0)?, floor })
}

pub(super) async fn look_up(session: &mut Session, txn: TxnId, name: Name) -> Result<TxnState, Failure> {
    let Name { coordinator, participant, epoch, number } = name;
    let row = session.ask(LOOK_UP, &[&coordinator, &participant, &epoch, &number, &name.gid()]).await?;
    let row = row.ok_or_else(|| Failure::Lost("a question without an answer".into()))?;
    let read = |error| failure_of(&error);
    let committed: Option<bool> = row.try_get(3).map_err(read)?;
    let detail = Bytes::from(row.try_get::<_, Option<Vec<u8>>>(4).map_err(read)?.unwrap_or_default());
    let mark = committed.map(|committed| match committed {
        true => Mark::Committed { answer: detail },
        false => Mark::Aborted { why: Refusal::from_bytes(detail).unwrap_or(Refusal::Over) },
    });
    let is_prepared = row.try_get(5).map_err(read)?;
    let noted = row.try_get::<_, Option<bool>>(6).map_err(read)?;
    let heuristic = noted.map(decision);
    Ok(TxnState { fence: fence(&row, txn.coordinator), mark, is_prepared, heuristic })
}

/// Commits a write that leaves nothing behind, because PostgreSQL waits for its standby only after a write.
/// No coordinator uses the row's key, and no other session.
pub(super) async fn write_barrier(session: &Session, name: Name) -> Result<(), Failure> {
    let key = format!("(0, {}, 0, pg_backend_pid())", name.participant);
    let sql = format!(
        "INSERT INTO synod_transactions SELECT *, false, '' FROM (VALUES {key}) AS key; \
         DELETE FROM synod_transactions WHERE (coordinator, participant, epoch, number) = {key}"
    );
    session.execute(&sql).await
}

/// Raises the fence durably, and returns the resulting fence.
pub(super) async fn raise(session: &mut Session, stamp: Stamp, name: Name) -> Result<Option<Stamp>, Failure> {
    let number = |value: u64| i64::try_from(value).unwrap_or(i64::MAX);
    let epoch = number(stamp.epoch);
    let floor_epoch = number(stamp.floor.epoch);
    let floor_number = number(stamp.floor.number);
    let Name { coordinator, participant, .. } = name;
    let row = session.ask(RAISE, &[&coordinator, &participant, &epoch, &floor_epoch, &floor_number]).await?;
    Ok(row.and_then(|row| fence(&row, stamp.floor.coordinator)))
}

/// Reads the fence, and locks it until the end of the transaction.
pub(super) async fn hold_fence(
    session: &mut Session,
    txn: TxnId,
    name: Name,
) -> Result<Option<Stamp>, Failure> {
    let row = session.ask(HOLD_FENCE, &[&name.coordinator, &name.participant]).await?;
    Ok(row.and_then(|row| fence(&row, txn.coordinator)))
}

/// Writes the mark of a commit, inside the transaction. Fails with a unique violation if the transaction is
/// over.
pub(super) async fn mark_commit(session: &mut Session, name: Name) -> Result<(), Failure> {
    let Name { coordinator, participant, epoch, number } = name;
    session.ask(MARK_COMMIT, &[&coordinator, &participant, &epoch, &number]).await.map(drop)
}

/// Stores the answer with the mark, if it is stored nowhere else.
pub(super) async fn remember_answer(session: &mut Session, name: Name, answer: &[u8]) -> Result<(), Failure> {
    let Name { coordinator, participant, epoch, number } = name;
    session.ask(DETAIL, &[&coordinator, &participant, &epoch, &number, &answer]).await.map(drop)
}

/// Marks an abort durably, unless the transaction has committed.
pub(super) async fn mark_abort(session: &mut Session, name: Name, why: &Refusal) -> Result<(), Failure> {
    write_abort(session, MARK_ABORT, name, why).await
}

/// Marks an abort without waiting for the disk, unless there is a mark.
pub(super) async fn mark_abort_soon(session: &mut Session, name: Name, why: &Refusal) -> Result<(), Failure> {
    write_abort(session, MARK_ABORT_SOON, name, why).await
}

async fn write_abort(
    session: &mut Session,
    sql: &'static str,
    name: Name,
    why: &Refusal,
) -> Result<(), Failure> {
    let Name { coordinator, participant, epoch, number } = name;
    let why = why.to_bytes();
    session.ask(sql, &[&coordinator, &participant, &epoch, &number, &&why[..]]).await.map(drop)
}

/// Records a manual resolution, or that the coordinator has decided differently. Returns true if that changed
/// anything.
pub(super) async fn note(
    session: &mut Session,
    name: Name,
    committed: bool,
    contradicted: bool,
) -> Result<bool, Failure> {
    let Name { coordinator, participant, epoch, number } = name;
    let row =
        session.ask(NOTE, &[&coordinator, &participant, &epoch, &number, &committed, &contradicted]).await?;
    Ok(row.is_some())
}

/// Deletes the note after the coordinator has confirmed it. Notes of damage are kept.
pub(super) async fn forget_note(session: &mut Session, name: Name) -> Result<(), Failure> {
    let Name { coordinator, participant, epoch, number } = name;
    session.ask(FORGET_NOTE, &[&coordinator, &participant, &epoch, &number]).await.map(drop)
}

/// Returns a participant's notes of transactions that an operator resolved manually.
pub(super) async fn notes(session: &Session, participant: NodeId) -> Result<Vec<HeuristicDecision>, Failure> {
    let participant = i64::try_from(participant.0).unwrap_or(i64::MAX);
    let rows = session.within(session.client().query(NOTES, &[&participant])).await?;
    let noted = |row: &Row| {
        let number = |place: usize| row.try_get::<_, i64>(place).ok().map(|value| value as u64);
        let txn = TxnId { coordinator: NodeId(number(0)?), epoch: number(1)?, number: number(2)? };
        Some(HeuristicDecision {
            txn,
            decision: decision(row.try_get(3).ok()?),
            is_damage: row.try_get(4).ok()?,
        })
    };
    Ok(rows.iter().filter_map(noted).collect())
}
