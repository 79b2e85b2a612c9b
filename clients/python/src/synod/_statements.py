"""Supervision of the statements that a barrier's callback sends to PostgreSQL.

A rollback removes the barrier's record of the callback, so whatever the callback committed afterwards could
be repeated. The server cannot prevent that, and neither psycopg nor asyncpg has a hook for statements. So the
barrier wraps the one place through which each of them sends all statements, those of cursors included.
"""

import contextlib
import inspect
import re
from collections.abc import Callable, Iterator
from typing import Any, Literal

ROLLED_BACK = (
    "A callback cannot roll back the barrier's transaction, or continue after its failure. Use a savepoint to "
    "recover from an error."
)

COMMENT_OR_LITERAL = re.compile(r"""--[^\n]*|/\*.*?\*/|'[^']*'|"[^"]*"|(\$\w*\$).*?\1""", re.DOTALL)
ROLLBACK = re.compile(r"(^|;)\s*(ROLLBACK|ABORT)\b(?![^;]*\bTO\b)", re.IGNORECASE)
COMMIT = re.compile(r"(^|;)\s*(COMMIT|END)\b", re.IGNORECASE)
RECOVERY = re.compile(r"\s*ROLLBACK\b", re.IGNORECASE)

# The methods of asyncpg's protocol that run a statement. Its text or its state is their first argument.
ASYNCPG_METHODS = ("query", "bind", "execute", "bind_execute", "bind_execute_many", "copy_in", "copy_out")

Ending = Literal["commit", "rollback"] | None


class Supervisor:
    """Follows the barrier's transaction during one callback, and refuses statements that would outlive it."""

    def __init__(self, in_transaction: Callable[[], bool]) -> None:
        self.ending: Ending = None
        """Any ending but a successful commit counts as a rollback."""
        self.has_failed = False
        """True if the transaction may have failed, so that a commit would silently roll it back."""
        self._in_transaction = in_transaction

    @contextlib.contextmanager
    def running(self, sql: str) -> Iterator[None]:
        if self.ending is None and not self._in_transaction():
            self.ending = "rollback"
        if self.ending == "commit":
            yield
            return

        is_commit = commits(sql)
        is_doomed = self.has_failed and not RECOVERY.match(COMMENT_OR_LITERAL.sub(" ", sql))
        if self.ending == "rollback" or rolls_back(sql) or (is_commit and is_doomed):
            raise RuntimeError(ROLLED_BACK)

        self.has_failed = True
        if is_commit:
            self.ending = "rollback"
        yield
        self.has_failed = False
        if is_commit:
            self.ending = "commit"


class AsyncpgProtocol:
    """Stands in for the protocol of an asyncpg connection."""

    def __init__(self, protocol: Any, supervisor: Supervisor) -> None:
        self._protocol = protocol
        self._supervisor = supervisor

    def __getattr__(self, name: str) -> Any:
        method = getattr(self._protocol, name)

        async def supervised(*arguments: Any, **named: Any) -> Any:
            statement = arguments[0] if arguments else named["state"]
            with self._supervisor.running(getattr(statement, "query", statement)):
                return await method(*arguments, **named)

        return supervised if name in ASYNCPG_METHODS else method


def psycopg_sql(operation: Any, connection: Any) -> str:
    """Returns the SQL of a generator that psycopg passes to `wait`, or "" if it does something else."""
    if not inspect.isgenerator(operation):
        return ""
    if operation.gi_code.co_name == "_commit_gen":
        return "COMMIT"

    from psycopg import sql

    query = inspect.getgeneratorlocals(operation).get("query", "")
    if isinstance(query, sql.Composable):
        return query.as_string(connection)
    if isinstance(query, bytes):
        return query.decode(errors="replace")
    # The alternative is a template string, whose values are no SQL.
    return query if isinstance(query, str) else " ".join(query.strings)


def rolls_back(statements: str) -> bool:
    """True if SQL would roll back the whole transaction, and not only to a savepoint."""
    return bool(ROLLBACK.search(COMMENT_OR_LITERAL.sub(" ", statements)))


def commits(statements: str) -> bool:
    return bool(COMMIT.search(COMMENT_OR_LITERAL.sub(" ", statements)))
