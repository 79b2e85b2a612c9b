"""The barrier's access to a service's database, through the connection of any supported library.

All methods are coroutines, which never suspend on a blocking connection. No library is imported unless the
service uses it.

A callback that rolls back removes the barrier's record of it. If it then continued, it could commit changes
that the barrier knows nothing about. No SQL prevents that, so each library has a guard of its own.
"""

import contextlib
import inspect
import itertools
import re
from abc import ABC, abstractmethod
from collections.abc import AsyncIterator, Mapping
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any

from ._cancellation import uninterrupted
from ._network import run
from ._statements import ROLLED_BACK, AsyncpgProtocol, Ending, Supervisor, commits, psycopg_sql, rolls_back


class Database(ABC):
    """A connection with an open transaction. Statements have `?` for their parameters."""

    ending: Ending = None
    """How the guard saw the latest callback end the transaction. Nothing can commit after "rollback"."""

    def __init__(self, connection: Any) -> None:
        self.connection = connection

    @abstractmethod
    async def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]: ...

    @abstractmethod
    async def in_transaction(self) -> bool: ...

    async def is_postgres(self) -> bool:
        return True

    @abstractmethod
    def guard(self, name: str) -> AbstractAsyncContextManager[None]:
        """Keeps the callback for this row from committing anything after a rollback, and sets `ending`."""

    async def savepoint(self) -> None:
        await self.execute("SAVEPOINT synod_barrier")

    async def keep(self) -> None:
        """Keeps the changes since the savepoint, which the end of the transaction releases."""
        return

    async def undo(self) -> bool:
        """Rolls back to the savepoint. Returns False if its transaction has ended."""
        try:
            await self.execute("ROLLBACK TO SAVEPOINT synod_barrier")
        except Exception:
            return False
        return True

    async def restart(self) -> None:
        """Rolls back what is not committed, and begins a transaction."""
        if await self.in_transaction():
            await self.execute("ROLLBACK")
        await self.execute("BEGIN")

    async def commit(self) -> None:
        await self.execute("COMMIT")


class Driver(Database):
    """A connection with the interface of PEP 249, or its counterpart with coroutines."""

    async def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        cursor = await settled(self.connection.execute(statement, parameters))
        try:
            rows = await settled(cursor.fetchall()) if cursor.description else []
            return [tuple(row.values() if isinstance(row, Mapping) else row) for row in rows]
        finally:
            await settled(cursor.close())

    async def in_transaction(self) -> bool:
        return has_transaction(self.connection)


class Sqlite(Driver):
    """`sqlite3` or `aiosqlite`."""

    async def is_postgres(self) -> bool:
        return False

    @contextlib.asynccontextmanager
    async def guard(self, name: str) -> AsyncIterator[None]:
        # The `interrupt` of aiosqlite is a coroutine, which a trace callback cannot await.
        native = getattr(self.connection, "_conn", self.connection)
        previous = ""

        def observe() -> None:
            if self.ending is None and not native.in_transaction:
                is_commit = previous.lstrip().upper().startswith(("COMMIT", "END"))
                self.ending = "commit" if is_commit else "rollback"

        def before_statement(statement: str) -> None:
            nonlocal previous
            observe()
            previous = statement
            if self.ending == "rollback":
                native.interrupt()

        async def remove() -> None:
            await settled(self.connection.set_trace_callback(None))
            observe()

        try:
            await settled(self.connection.set_trace_callback(before_statement))
            yield
        finally:
            await (remove() if native is self.connection else uninterrupted(remove()))


class Psycopg(Driver):
    async def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        return await super().execute(statement.replace("?", "%s"), *parameters)

    @contextlib.asynccontextmanager
    async def guard(self, name: str) -> AsyncIterator[None]:
        connection = self.connection
        wait = connection.wait
        original_rollback = connection.rollback
        supervisor = Supervisor(lambda: has_transaction(connection))

        def running(operation: object) -> AbstractContextManager[None]:
            supervisor.has_failed = connection.info.transaction_status.name == "INERROR"
            return supervisor.running(psycopg_sql(operation, connection))

        def wait_blocking(operation: object, *arguments: object, **named: object) -> object:
            with running(operation):
                return wait(operation, *arguments, **named)

        async def wait_async(operation: object, *arguments: object, **named: object) -> object:
            with running(operation):
                return await wait(operation, *arguments, **named)

        async def rollback() -> None:
            """Stops at the savepoint, unless the callback has ended its transaction."""
            if not await self.undo():
                await settled(original_rollback())

        is_async = inspect.iscoroutinefunction(wait)
        connection.wait = wait_async if is_async else wait_blocking
        connection.rollback = rollback if is_async else lambda: run(rollback())
        try:
            yield
        finally:
            self.ending = supervisor.ending
            del connection.wait, connection.rollback


class Asyncpg(Database):
    async def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        return [tuple(row) for row in await self.connection.fetch(numbered(statement, "$"), *parameters)]

    async def in_transaction(self) -> bool:
        return has_transaction(self.connection)

    @contextlib.asynccontextmanager
    async def guard(self, name: str) -> AsyncIterator[None]:
        # A pool lends its connections behind a proxy.
        native = getattr(self.connection, "_con", self.connection)
        protocol = native._protocol
        supervisor = Supervisor(protocol.is_in_transaction)
        native._protocol = AsyncpgProtocol(protocol, supervisor)
        try:
            yield
        finally:
            self.ending = supervisor.ending
            # A connection that has been closed meanwhile has none.
            native._protocol = native._protocol and protocol


class SqlAlchemy(Database):
    """A `Connection`, a `Session`, or one of their asyncio classes."""

    def __init__(self, connection: Any) -> None:
        # A scoped session stands for the session of the current request.
        super().__init__(connection() if hasattr(connection, "registry") else connection)
        self._is_session = hasattr(connection, "flush")

    async def execute(self, statement: str, *parameters: object) -> list[tuple[Any, ...]]:
        from sqlalchemy import text

        named = {f"p{number}": value for number, value in enumerate(parameters, 1)}
        result = await settled(self.connection.execute(text(numbered(statement, ":p")), named))
        return [tuple(row) for row in result] if result.returns_rows else []

    async def in_transaction(self) -> bool:
        core = await self._core()
        return has_transaction(core.connection.driver_connection)

    async def is_postgres(self) -> bool:
        return bool((await self._core()).dialect.name == "postgresql")

    @contextlib.asynccontextmanager
    async def guard(self, name: str) -> AsyncIterator[None]:
        from sqlalchemy import event, text

        pending = text("SELECT 1 FROM synod_barrier WHERE name = :name AND pending IS NOT NULL")
        is_commit_verified = False

        def on_commit(*_: object) -> None:
            self.ending = self.ending or "commit"

        def observe(core: Any) -> None:
            """Notices a commit by an SQL statement, which causes no event."""
            is_open = self.ending is None and not core.closed and not core.invalidated
            if is_open and not has_transaction(core.connection.driver_connection):
                on_commit()

        def on_rollback(*_: object) -> None:
            self.ending = self.ending or "rollback"

        def before_statement(core: Any, _cursor: object, statement: str, *_: object) -> None:
            nonlocal is_commit_verified
            observe(core)
            if self.ending == "commit" and not is_commit_verified:
                # A commit that fails is a rollback.
                is_commit_verified = True
                if not core.execute(pending, {"name": name}).all():
                    self.ending = "rollback"
            if self.ending == "rollback" or rolls_back(statement):
                raise RuntimeError(ROLLED_BACK)
            if self.ending is None and commits(statement):
                # This raises in a failed transaction, which the commit would roll back without an error.
                core.execute(pending, {"name": name}).all()

        with contextlib.ExitStack() as listeners:

            def listen(target: object, name: str, listener: Any) -> None:
                if not event.contains(target, name, listener):
                    event.listen(target, name, listener)
                    listeners.callback(event.remove, target, name, listener)

            def on_begin(_session: object, _transaction: object, core: object) -> None:
                listen(core, "before_cursor_execute", before_statement)

            core = await self._core()
            listen(core, "commit", on_commit)
            listen(core, "rollback", on_rollback)
            listen(core, "before_cursor_execute", before_statement)
            if self._is_session:
                # A session takes another connection for each transaction.
                listen(getattr(self.connection, "sync_session", self.connection), "after_begin", on_begin)
            try:
                yield
            finally:
                observe(core)

    async def savepoint(self) -> None:
        # Unlike the SQL statement, this also covers the objects that a session has not flushed.
        self._nested = await settled(self.connection.begin_nested())

    async def keep(self) -> None:
        if self.ending is None:
            await settled(self._nested.commit())

    async def undo(self) -> bool:
        if self.ending is not None:
            return False
        try:
            await settled(self._nested.rollback())
        except Exception:
            return False
        return True

    async def restart(self) -> None:
        await settled(self.connection.rollback())

    async def commit(self) -> None:
        await settled(self.connection.commit())

    async def _core(self) -> Any:
        """Returns the blocking `Connection` of the current transaction."""
        core = await settled(self.connection.connection()) if self._is_session else self.connection
        return getattr(core, "sync_connection", core)


LIBRARIES: dict[str, type[Database]] = {
    "aiosqlite": Sqlite,
    "asyncpg": Asyncpg,
    "psycopg": Psycopg,
    "sqlalchemy": SqlAlchemy,
    "sqlite3": Sqlite,
}


def database_of(connection: object) -> Database:
    for kind in type(connection).__mro__:
        if library := LIBRARIES.get(kind.__module__.partition(".")[0]):
            return library(connection)
    raise TypeError(f"Cannot use a {type(connection).__name__}. Pass a connection of {', '.join(LIBRARIES)}.")


def has_transaction(native: Any) -> bool:
    if hasattr(native, "in_transaction"):
        return bool(native.in_transaction)
    if hasattr(native, "is_in_transaction"):
        return bool(native.is_in_transaction())
    return bool(native.info.transaction_status)


def numbered(statement: str, prefix: str) -> str:
    numbers = itertools.count(1)
    return re.sub(r"\?", lambda _: f"{prefix}{next(numbers)}", statement)


async def settled(result: Any) -> Any:
    """Returns the result of a call that may be asynchronous."""
    return await result if inspect.isawaitable(result) else result
