"""Protection of a service against duplicate, late and concurrent requests, after dtm's barrier.

Each step of a saga and each transaction has one row. A request first locks that row, so the requests for it
take turns. The row's state says if the work must run, and changes in the same database transaction as the
work. A compensation or an abort that comes first leaves its state too, which refuses the late request.
"""

import json
import sqlite3
from collections.abc import Callable, Iterable, Mapping
from typing import Any, NamedTuple, Protocol

from synod._callbacks import completed

# Length above which a key or the name of a transaction is refused. Synod's own are much shorter.
NAME_LENGTH_MAX = 1024


class Connection(Protocol):
    """A connection of `sqlite3` or `psycopg`."""

    def cursor(self) -> Any: ...


class Headers(Protocol):
    """The headers of a request, in any web framework."""

    def items(self) -> Iterable[tuple[str, Any]]: ...


class Response(NamedTuple):
    """The JSON body and the status to send, once the database transaction has committed."""

    body: Any
    status: int


class Decline(Exception):
    """Raised by a service's work to refuse a request. The barrier rolls the work back."""


class Barrier:
    """Runs the work of each request at most once, inside the caller's SQLite or PostgreSQL transaction.

    The work must use the same connection, and must not commit. Respond only after your commit. If anything
    raises an exception, respond with 500, and Synod retries.
    """

    def __init__(self, connection: Connection) -> None:
        self._connection = connection

    def create_table(self) -> None:
        """Creates the table `synod_barrier`, unless it exists."""
        self._sql("CREATE TABLE IF NOT EXISTS synod_barrier (name TEXT PRIMARY KEY, state TEXT, data TEXT)")
        self._sql(
            "CREATE INDEX IF NOT EXISTS synod_prepared ON synod_barrier (name) WHERE state = 'prepared'"
        )

    def action(self, headers: Headers, work: Callable[[], object]) -> Response:
        """Handles the action of a saga's step. `work` returns the step's output, which must be JSON."""
        step = step_name(headers, "/act")
        state, data = self._lock(step)
        if state == "acted":
            return Response(data, 200)
        if state == "declined":
            return declined(data)
        if state == "compensated":
            return declined("the step was already compensated")
        try:
            return Response(self._advance(step, "acted", work), 200)
        except Decline as why:
            # Synod does not compensate a step after a final refusal, so a duplicate must not succeed.
            if header(headers, "synod-refusal") != "open":
                self._store(step, "declined", str(why))
            return declined(str(why))

    def compensation(self, headers: Headers, undo: Callable[[Any], object]) -> Response:
        """Handles a compensation. If the action has taken effect, `undo` gets its output."""
        step = step_name(headers, "/compensate")
        state, output = self._lock(step)
        return self._finish(step, "compensated", undo if state == "acted" else None, output)

    def prepare(self, body: Mapping[str, Any], reserve: Callable[[list[Any]], object]) -> Response:
        """Handles `POST /prepare`. `reserve` gets the work, and makes sure that its commit cannot fail."""
        state, _ = self._lock(body["transaction"])
        if state == "aborted":
            return declined("the transaction was already aborted")
        if state != "new":
            return Response({}, 200)
        return self._finish(body["transaction"], "prepared", reserve, body["work"])

    def commit(self, body: Mapping[str, Any], confirm: Callable[[list[Any]], object]) -> Response:
        """Handles `POST /commit`. `confirm` gets the prepared work, and makes its reservation final."""
        state, work = self._lock(body["transaction"])
        if state not in ("prepared", "committed"):
            return declined("the transaction is not prepared")
        return self._finish(body["transaction"], "committed", confirm if state == "prepared" else None, work)

    def abort(self, body: Mapping[str, Any], release: Callable[[list[Any]], object]) -> Response:
        """Handles `POST /abort`. If the work is prepared, `release` gets it, and undoes its reservation."""
        state, work = self._lock(body["transaction"])
        if state == "committed":
            return Response({}, 200)
        return self._finish(body["transaction"], "aborted", release if state == "prepared" else None, work)

    def prepared(self) -> Response:
        """Handles `GET /prepared`."""
        rows = self._sql("SELECT name FROM synod_barrier WHERE state = 'prepared'")
        return Response({"prepared": [name for (name,) in rows]}, 200)

    def _lock(self, name: str) -> tuple[str, Any]:
        """Locks a row until the end of the transaction, and returns its state and its data."""
        if not isinstance(name, str) or len(name) > NAME_LENGTH_MAX:
            raise ValueError("The name of the step or transaction is invalid. Only Synod may call this path.")
        self._sql(
            "INSERT INTO synod_barrier VALUES (?, 'new', 'null') "
            "ON CONFLICT (name) DO UPDATE SET state = synod_barrier.state",
            name,
        )
        # PostgreSQL itself refuses a savepoint outside of a transaction.
        if isinstance(self._connection, sqlite3.Connection) and not self._connection.in_transaction:
            raise RuntimeError(
                "The connection is in autocommit mode. Begin a transaction before the barrier."
            )
        [(state, data)] = self._sql("SELECT state, data FROM synod_barrier WHERE name = ?", name)
        return state, json.loads(data)

    def _finish(
        self, name: str, state: str, callback: Callable[[Any], object] | None, data: object
    ) -> Response:
        """Passes a copy of the data to the callback, and stores the new state unless that declines."""

        def work() -> object:
            if callback:
                completed(callback(json.loads(json.dumps(data))))
            return data

        try:
            self._advance(name, state, work)
        except Decline as why:
            return declined(str(why))
        return Response({}, 200)

    def _advance(self, name: str, state: str, work: Callable[[], object]) -> object:
        """Runs the work and stores its result with the new state, or does neither."""
        self._sql("SAVEPOINT synod_barrier")
        try:
            result = completed(work())
            self._store(name, state, result)
        except BaseException:
            self._sql("ROLLBACK TO SAVEPOINT synod_barrier")
            raise
        self._sql("RELEASE SAVEPOINT synod_barrier")
        return result

    def _store(self, name: str, state: str, data: object) -> None:
        self._sql(
            "UPDATE synod_barrier SET state = ?, data = ? WHERE name = ?", state, json.dumps(data), name
        )

    def _sql(self, statement: str, *parameters: str) -> list[tuple[Any, ...]]:
        if not isinstance(self._connection, sqlite3.Connection):
            statement = statement.replace("?", "%s")
        cursor = self._connection.cursor()
        try:
            cursor.execute(statement, parameters)
            rows = cursor.fetchall() if cursor.description else []
            return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]
        finally:
            cursor.close()


def header(headers: Headers, name: str) -> str:
    return next((str(value) for field, value in headers.items() if field.lower() == name), "")


def step_name(headers: Headers, suffix: str) -> str:
    key = header(headers, "idempotency-key")
    if not key.endswith(suffix):
        raise ValueError(
            f"The Idempotency-Key does not end with {suffix}. Check the paths in the saga's plan."
        )
    return key.removesuffix(suffix)


def declined(why: str) -> Response:
    return Response({"error": why}, 409)
