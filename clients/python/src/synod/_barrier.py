"""Protection of a service against duplicate, late and concurrent requests, after dtm's barrier.

Each step of a saga and each transaction has one row. A request first locks that row, so the requests for it
take turns. The row's state says if the callback must run, and changes in the same transaction as the
callback's data. A compensation or an abort that comes first leaves its state too, which refuses the late
request. A refusal that the row holds is marked as `stored`, because it answers for all attempts.

The next state is written to the column `pending` before the callback runs, so a callback that commits also
commits that. No callback runs for a row with a pending state. If the callback never finishes, the row stays
*in doubt* until an operator resolves it.

Pruning records the latest start time among the rows that it deletes, as the *horizon*. A request without a
row runs only if it began after the horizon. Both times come from Synod, and every request for a row has the
same one, so no clock can cause a second execution.

Several registered services can share the tables. Each has its own floor, below which its sagas have ended,
and so its own horizon. The column `cluster` names them as `CLUSTER/SERVICE`, which is also the `kind` of
their horizon. The rows of requests without `Synod-Service-Floor` have only `CLUSTER`, and the horizon `saga`.
"""

import contextlib
import inspect
import json
import logging
import re
import time
from collections.abc import Callable, Coroutine, Iterable, Mapping
from typing import Any, NamedTuple, Protocol, TypeVar

from ._blocking import blocking
from ._callbacks import completed
from ._cancellation import uninterrupted
from ._database import database_of, settled
from ._statements import ROLLED_BACK

T = TypeVar("T")

# Length above which a key or the name of a transaction is refused. Synod's own are much shorter.
NAME_LENGTH_MAX = 1024
# Seconds for which an `AsyncBarrier` cleans up after a callback, and so delays a cancellation. After that, it
# raises `TimeoutError` or the cancellation, and the service rolls back.
CLEANUP_TIMEOUT = 10.0

TABLE = """CREATE TABLE IF NOT EXISTS synod_barrier (
    name TEXT PRIMARY KEY, state TEXT NOT NULL, pending TEXT, data TEXT NOT NULL,
    kind TEXT NOT NULL, began_ms BIGINT, cluster TEXT, saga BIGINT, floor BIGINT)"""
INDEX = """CREATE INDEX IF NOT EXISTS synod_unfinished ON synod_barrier (kind)
    WHERE state = 'prepared' OR pending IS NOT NULL"""
HORIZONS = """CREATE TABLE IF NOT EXISTS synod_barrier_horizons (
    kind TEXT PRIMARY KEY, began_ms BIGINT NOT NULL)"""
FIRST_HORIZONS = """INSERT INTO synod_barrier_horizons VALUES ('saga', -1), ('transaction', -1)
    ON CONFLICT DO NOTHING"""
ADVANCE_HORIZON = """INSERT INTO synod_barrier_horizons VALUES (?, ?) ON CONFLICT (kind)
    DO UPDATE SET began_ms = excluded.began_ms WHERE synod_barrier_horizons.began_ms < excluded.began_ms"""

SCHEMA = [TABLE, INDEX, HORIZONS, FIRST_HORIZONS]
# PostgreSQL's `IF NOT EXISTS` fails if another worker is creating the same table, so the workers take turns.
# It is one statement, because the lock must also last in autocommit mode. Even for an index that exists,
# `CREATE INDEX` would block all requests.
POSTGRES_SCHEMA = f"""DO $$ BEGIN
    PERFORM pg_advisory_xact_lock(hashtextextended('synod_barrier', 0));
    {TABLE};
    {HORIZONS};
    IF to_regclass(quote_ident(current_schema()) || '.synod_unfinished') IS NULL THEN {INDEX}; END IF;
    BEGIN {FIRST_HORIZONS}; EXCEPTION WHEN serialization_failure THEN NULL; END;
END $$"""

logger = logging.getLogger("synod")


class Headers(Protocol):
    """The headers of a request, in any web framework."""

    def items(self) -> Iterable[tuple[str, Any]]: ...


class Response(NamedTuple):
    """The JSON body and the status to send, once the database transaction has committed."""

    body: Any
    status: int


class Decline(Exception):
    """Raised by a callback to refuse a request. The barrier rolls the callback's changes back."""


class Subject(NamedTuple):
    """The step or transaction that a request is about."""

    name: str
    kind: str
    began_ms: int | None
    cluster: str | None = None
    saga: int | None = None
    floor: int | None = None
    """Number below which all sagas of the cluster or service have ended."""


class Row(NamedTuple):
    state: str
    pending: str | None
    data: Any


class AsyncBarrier:
    """A `Barrier` for a connection of aiosqlite, asyncpg, psycopg or SQLAlchemy, with async callbacks."""

    def __init__(self, connection: object) -> None:
        self._db = database_of(connection)
        self._has_savepoint = False

    async def create_table(self) -> None:
        """Creates the tables `synod_barrier` and `synod_barrier_horizons`, unless they exist."""
        for statement in [POSTGRES_SCHEMA] if await self._db.is_postgres() else SCHEMA:
            await self._db.execute(statement)

    async def action(self, headers: Headers, work: Callable[[], object]) -> Response:
        """Handles the action of a saga's step. `work` returns the step's output, which must be JSON."""
        step = step_of(headers, "/act")
        row = await self._lock(step)
        if unknown := await self._check_known(step, row):
            return unknown
        if row.state == "acted":
            return Response(row.data, 200)
        if row.state == "declined":
            return stored_refusal(row.data)
        if row.state == "compensated":
            return stored_refusal("the step was already compensated")

        response = await self._advance(step, row, "acted", lambda _: work())
        if header(headers, "synod-refusal") == "open":
            return response
        return await self._store_refusal(step, "declined", response)

    async def compensation(self, headers: Headers, undo: Callable[[Any], object]) -> Response:
        """Handles a compensation. If the action has taken effect, `undo` gets its output."""
        step = step_of(headers, "/compensate")
        row = await self._lock(step)
        if unknown := await self._check_known(step, row):
            return unknown
        if row.state == "acted":
            return await self._advance(step, row, "compensated", undo)

        await self._store(step.name, row._replace(state="compensated"))
        return Response({}, 200)

    async def prepare(self, body: Mapping[str, Any], reserve: Callable[[list[Any]], object]) -> Response:
        """Handles `POST /prepare`. `reserve` gets the work, and makes sure that its commit cannot fail."""
        transaction = transaction_of(body)
        row = await self._lock(transaction)
        if unknown := await self._check_known(transaction, row):
            return unknown
        if row.state == "aborted":
            is_declined = isinstance(row.data, str)
            return stored_refusal(row.data if is_declined else "the transaction was already aborted")
        if row.state != "new":
            return Response({}, 200)

        response = await self._advance(transaction, row._replace(data=body["work"]), "prepared", reserve)
        return await self._store_refusal(transaction, "aborted", response)

    async def commit(self, body: Mapping[str, Any], confirm: Callable[[list[Any]], object]) -> Response:
        """Handles `POST /commit`. `confirm` gets the prepared work, and makes its reservation final."""
        transaction = transaction_of(body)
        row = await self._lock(transaction)
        if row.pending:
            return half_done(transaction.name)
        if row.state == "prepared":
            return await self._advance(transaction, row, "committed", confirm)
        if row.state == "committed":
            return Response({}, 200)
        return in_doubt(f"{transaction.name} is not prepared: it was aborted, or committed and pruned")

    async def abort(self, body: Mapping[str, Any], release: Callable[[list[Any]], object]) -> Response:
        """Handles `POST /abort`. If the work is prepared, `release` gets it, and undoes its reservation."""
        transaction = transaction_of(body)
        row = await self._lock(transaction)
        if row.pending:
            return half_done(transaction.name)
        if row.state == "prepared":
            return await self._advance(transaction, row, "aborted", release)
        if row.state == "new":
            # An abort has no start time. If this clock lets the row be pruned too early, a late prepare
            # runs for the first time, and Synod aborts it again when it finds it in the list.
            await self._db.execute(
                "UPDATE synod_barrier SET state = 'aborted', began_ms = coalesce(began_ms, ?) WHERE name = ?",
                now_ms(),
                transaction.name,
            )
        return Response({}, 200)

    async def prepared(self) -> Response:
        """Handles `GET /prepared`. Transactions in doubt are listed too, so that Synod reports them."""
        rows = await self._db.execute(
            "SELECT name FROM synod_barrier "
            "WHERE kind = 'transaction' AND (state = 'prepared' OR pending IS NOT NULL)"
        )
        return Response({"prepared": [name for (name,) in rows]}, 200)

    async def resolve(self, name: str, *, done: bool, output: object = None) -> None:
        """Ends the doubt about a callback that has committed and then failed. Its error has the name.

        Pass `done=True` after you have completed its changes, with the `output` of an action. Pass
        `done=False` after you have reverted them, and the callback may run again.
        """
        row = await self._read(name)
        if row is None or row.pending is None:
            raise ValueError(f"{name!r} is not in doubt. Copy the name from the error of its step.")
        data = output if row.pending == "acted" else row.data
        await self._store(name, Row(row.pending, None, data) if done else row._replace(pending=None))

    async def prune(self, older_than: float) -> int:
        """Deletes the rows of finished sagas and transactions that began more than this many seconds ago.

        Returns their number. From then on, the barrier refuses requests of that age that have no row.
        """
        if not older_than >= 0:
            raise ValueError(f"The age {older_than} is invalid. Use a positive number of seconds.")
        cutoff_ms = now_ms() - round(older_than * 1000)
        count = await self._prune("transaction", "transaction", cutoff_ms, "state <> 'prepared'")

        floors = "SELECT cluster, max(floor) FROM synod_barrier WHERE floor IS NOT NULL GROUP BY cluster"
        for cluster, floor in await self._db.execute(f"{floors} ORDER BY cluster"):
            scope = cluster if "/" in cluster else "saga"
            count += await self._prune("saga", scope, cutoff_ms, "cluster = ? AND saga < ?", cluster, floor)
        return count

    async def _prune(self, kind: str, scope: str, cutoff_ms: int, has_ended: str, *parameters: object) -> int:
        rows = f"FROM synod_barrier WHERE kind = ? AND began_ms <= ? AND pending IS NULL AND {has_ended}"
        query = f"SELECT count(*), max(began_ms) {rows}"
        [(count, horizon)] = await self._db.execute(query, kind, cutoff_ms, *parameters)
        if count:
            # In this order, it is also safe in autocommit mode.
            await self._db.execute(ADVANCE_HORIZON, scope, horizon)
            # A snapshot may lack the horizon of a service. `_check_known` then notices this write.
            touch = "UPDATE synod_barrier_horizons SET began_ms = began_ms WHERE kind = ?"
            await self._db.execute(touch, kind)
            await self._db.execute(f"DELETE {rows}", kind, horizon, *parameters)
        return int(count)

    async def _lock(self, subject: Subject) -> Row:
        """Locks a row until the end of the transaction, and returns it."""
        if not isinstance(subject.name, str) or len(subject.name) > NAME_LENGTH_MAX:
            raise ValueError("The name of the step or transaction is invalid. Only Synod may call this path.")
        await self._db.execute(
            "INSERT INTO synod_barrier (name, kind, began_ms, cluster, saga, floor, state, data) "
            "VALUES (?, ?, ?, ?, ?, ?, 'new', 'null') "
            "ON CONFLICT (name) DO UPDATE SET began_ms = coalesce(excluded.began_ms, synod_barrier.began_ms)",
            *subject,
        )
        row = await self._read(subject.name)
        if row is None or not await self._db.in_transaction():
            raise RuntimeError(
                "The connection is in autocommit mode. Begin a transaction before the barrier."
            )
        return row

    async def _check_known(self, subject: Subject, row: Row) -> Response | None:
        """Returns an error unless the row tells what has happened so far."""
        if row.pending:
            return half_done(subject.name)
        if row.state != "new":
            return None

        query = "SELECT began_ms FROM synod_barrier_horizons WHERE kind = ?"
        if await self._db.is_postgres():
            # A transaction with one snapshot could see the horizon from before the row was pruned. This
            # statement then fails.
            has_snapshot = "current_setting('transaction_isolation') <> 'read committed'"
            await self._db.execute(f"{query} AND {has_snapshot} FOR SHARE", subject.kind)
        if (subject.began_ms or 0) > await self._horizon(subject):
            return None
        return in_doubt(
            f"the barrier has pruned rows as old as {subject.name}, so it may have run before. "
            "Check the service's data and the clocks, then use `synod saga resolve` for a step"
        )

    async def _horizon(self, subject: Subject) -> int:
        query = "SELECT max(began_ms) FROM synod_barrier_horizons WHERE"
        if subject.kind == "saga" and "/" not in (subject.cluster or ""):
            # The request does not name its service, so it can be any.
            [(horizon,)] = await self._db.execute(f"{query} kind <> 'transaction'")
        else:
            [(horizon,)] = await self._db.execute(f"{query} kind IN (?, ?)", subject.kind, subject.cluster)
        return int(horizon)

    async def _advance(
        self, subject: Subject, row: Row, state: str, callback: Callable[[Any], object]
    ) -> Response:
        """Passes a copy of the row's data to the callback, and stores the new state unless that fails."""
        try:
            result = await self._run(subject, row, state, callback)
        except BaseException as error:
            try:
                unknown = await self._clean_up(self._revert(subject, row, state, error))
            except Exception:
                # The database's own failure must not hide a cancellation.
                if isinstance(error, Exception):
                    raise
                unknown = None
            if unknown and isinstance(error, Exception):
                logger.error("The callback for %s has failed: %s", subject.name, unknown.body, exc_info=error)
                return unknown
            if isinstance(error, Decline):
                return declined(str(error))
            if self._db.ending == "rollback":
                error.add_note(ROLLED_BACK)
            raise

        return Response(result if state == "acted" else {}, 200)

    async def _run(self, subject: Subject, row: Row, state: str, callback: Callable[[Any], object]) -> object:
        self._has_savepoint = False
        self._db.ending = None
        await self._store(subject.name, row._replace(pending=state))
        await self._db.savepoint()
        self._has_savepoint = True

        async with self._db.guard(subject.name):
            result = await self._call(callback, json.loads(json.dumps(row.data)))
        if self._db.ending == "rollback" or not await self._is_pending(subject.name):
            raise RuntimeError(ROLLED_BACK)

        await self._store(subject.name, Row(state, None, result if state == "acted" else row.data))
        await self._db.keep()
        return result

    async def _revert(self, subject: Subject, row: Row, state: str, error: BaseException) -> Response | None:
        """Undoes a failed `_run`. Returns an error unless it is certain that it has had no effect."""
        if not self._has_savepoint:
            # No callback has run, and the transaction has usually failed.
            with contextlib.suppress(Exception):
                await self._store(subject.name, row)
        elif await self._db.undo():
            await self._store(subject.name, row)
        # Otherwise the connection is lost, and only a refusal has something to store.
        elif self._db.ending or isinstance(error, Decline):
            return await self._recover(subject, row._replace(pending=state))
        return None

    async def _store_refusal(self, subject: Subject, state: str, response: Response) -> Response:
        """Makes a refusal final. Synod undoes nothing after it, so no duplicate may succeed."""
        if response.status != 409:
            return response
        await self._store(subject.name, Row(state, None, response.body["error"]))
        return stored_refusal(response.body["error"])

    async def _call(self, callback: Callable[[Any], object], data: object) -> object:
        return completed(await settled(callback(data)))

    async def _clean_up(self, cleanup: Coroutine[Any, Any, T]) -> T:
        return await uninterrupted(cleanup, CLEANUP_TIMEOUT)

    async def _recover(self, subject: Subject, pending: Row) -> Response | None:
        """Locks the row again after a failed callback has ended the transaction.

        Returns an error unless it is certain that nothing has happened since the first lock.
        """
        await self._db.restart()
        row = await self._lock(subject)
        if row.pending:
            return half_done(subject.name)
        if self._db.ending == "commit":
            # It has passed the guard, so it may have committed something without the pending state.
            await self._store(subject.name, pending)
            await self._db.commit()
            return half_done(subject.name)
        if row.state != pending.state:
            return Response({"error": "a concurrent request was faster: send this one again"}, 503)
        return None

    async def _is_pending(self, name: str) -> bool:
        row = await self._read(name)
        return row is not None and row.pending is not None

    async def _read(self, name: str) -> Row | None:
        rows = await self._db.execute("SELECT state, pending, data FROM synod_barrier WHERE name = ?", name)
        return next((Row(state, pending, json.loads(data)) for state, pending, data in rows), None)

    async def _store(self, name: str, row: Row) -> None:
        statement = "UPDATE synod_barrier SET state = ?, pending = ?, data = ? WHERE name = ?"
        await self._db.execute(statement, row.state, row.pending, json.dumps(row.data), name)


class BlockingBarrier(AsyncBarrier):
    async def _call(self, callback: Callable[[Any], object], data: object) -> object:
        return completed(callback(data))

    async def _clean_up(self, cleanup: Coroutine[Any, Any, T]) -> T:
        return await cleanup


class Barrier:
    """Runs the callback of each request at most once, in the caller's SQLite or PostgreSQL transaction.

    The connection is one of sqlite3 or psycopg, or SQLAlchemy's `Connection` or `Session`. Callbacks must use
    the same one. Respond only after your commit. If anything raises an exception, respond with 500, and Synod
    retries. A callback that commits by itself and then fails needs an operator: see `resolve`.
    """

    def __init__(self, connection: object) -> None:
        if inspect.iscoroutinefunction(getattr(connection, "close", None)):
            raise TypeError("The connection is asynchronous. Use `AsyncBarrier`.")
        self._inner = BlockingBarrier(connection)

    create_table = blocking(AsyncBarrier.create_table)
    action = blocking(AsyncBarrier.action)
    compensation = blocking(AsyncBarrier.compensation)
    prepare = blocking(AsyncBarrier.prepare)
    commit = blocking(AsyncBarrier.commit)
    abort = blocking(AsyncBarrier.abort)
    prepared = blocking(AsyncBarrier.prepared)
    resolve = blocking(AsyncBarrier.resolve)
    prune = blocking(AsyncBarrier.prune)


def header(headers: Headers, name: str) -> str:
    return next((str(value) for field, value in headers.items() if field.lower() == name), "")


def step_of(headers: Headers, suffix: str) -> Subject:
    key = header(headers, "idempotency-key")
    if not key.endswith(suffix):
        raise ValueError(
            f"The Idempotency-Key does not end with {suffix}. Check the paths in the saga's plan."
        )
    step = Subject(key.removesuffix(suffix), "saga", number(header(headers, "synod-began-ms")))
    if parts := re.match(r"([^/]*)/s(\d+)/", key):
        step = step._replace(saga=int(parts[2]))
        if own := re.fullmatch(r"(\d+):(\d+)", header(headers, "synod-service-floor")):
            return step._replace(cluster=f"{parts[1]}/{own[1]}", floor=int(own[2]))
        return step._replace(cluster=parts[1], floor=number(header(headers, "synod-floor")))
    return step


def transaction_of(body: Mapping[str, Any]) -> Subject:
    return Subject(body["transaction"], "transaction", number(body.get("began-ms")))


def number(field: str | int | None) -> int | None:
    return int(field) if field else None


def now_ms() -> int:
    return time.time_ns() // 1_000_000


def declined(why: str) -> Response:
    return Response({"error": why}, 409)


def stored_refusal(why: str) -> Response:
    return Response({"error": why, "stored": True}, 409)


def in_doubt(why: str) -> Response:
    return Response({"error": why, "in-doubt": True}, 500)


def half_done(name: str) -> Response:
    return in_doubt(
        "a callback has ended its database transaction by itself, and has failed or is still running. If it "
        f"has failed, complete or revert its changes, then call Barrier.resolve({name!r}, done=True or False)"
    )
