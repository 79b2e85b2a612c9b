"""Optimistic transactions, as in FoundationDB.

The first read chooses a snapshot, and all others read the same one. Writes are buffered. The commit has a
condition `unchanged` for every key and range that was read, so the transaction is serialized at its commit.
One that only reads is serialized at its snapshot.
"""

import contextlib
import inspect
import json
import logging
import uuid
from collections import defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterable, Sequence
from dataclasses import dataclass
from typing import Any, Generic, TypeVar, cast

from ._callbacks import completed
from ._errors import Aborted, Error, NotApplied, OutcomeUnknown, Refused
from ._network import now, process
from ._order import Order
from ._pending import Pending, storable, stored_result
from ._saga import Saga
from ._session import DEFAULT_KEYSPACE, PAGE_KEYS
from ._text import Value, checked_limit, checked_name, decode, encode, milliseconds, present, to_bytes
from ._transport import Effect, Request, Transport, margin, transactions, unknown_outcome

T = TypeVar("T")

# Maximum number of keys that one request reads. It has fewer if they exceed a limit of the cluster.
BATCH_KEYS_MAX = 10_000

logger = logging.getLogger("synod")


class AsyncTransaction:
    """One attempt of `AsyncClient.transact`. Reads see one snapshot, and the attempt's own writes.

    Reads can run concurrently. Writes are only buffered, so they are not awaited.
    """

    def __init__(self, attempt: "Attempt", keyspace: str = DEFAULT_KEYSPACE) -> None:
        self._attempt = attempt
        self._keyspace = checked_name(keyspace)

    def keyspace(self, name: str) -> "AsyncTransaction":
        """Returns the same transaction, for the keys of another linearizable or sequential keyspace."""
        return AsyncTransaction(self._attempt, name)

    def get(self, key: str) -> Coroutine[Any, Any, bytes | None]:
        """Returns the value of a key, or None if it does not exist."""

        async def read() -> bytes | None:
            return (await self._attempt.get_many(self._keyspace, [key]))[key]

        return self._attempt.track(read)

    def get_many(self, keys: Iterable[str]) -> Coroutine[Any, Any, dict[str, bytes | None]]:
        """Returns a dictionary with the value or None for each key, in their order.

        It takes one request, unless the values exceed a response.
        """
        if isinstance(keys, str):
            raise TypeError("The keys are a single string. Pass a list of them, or use `get`.")
        listed = list(keys)
        return self._attempt.track(lambda: self._attempt.get_many(self._keyspace, listed))

    def scan(
        self, prefix: str = "", *, after: str | None = None, limit: int | None = None
    ) -> Coroutine[Any, Any, dict[str, bytes]]:
        """Returns a dictionary of the keys with a prefix in order: those `after` a key, and at most `limit`.

        Any change among them is a conflict, even a new key. Keys beyond the limit do not matter.
        """
        return self._attempt.track(
            lambda: self._attempt.scan(self._keyspace, checked_name(prefix), after, checked_limit(limit))
        )

    def put(self, key: str, value: Value, *, ttl: float | None = None) -> None:
        """Sets the value of a key at the commit. With a `ttl`, it is deleted after that many seconds."""
        self._attempt.write(self._keyspace, checked_name(key), Write(to_bytes(value), milliseconds(ttl)))

    def delete(self, key: str) -> None:
        """Deletes a key at the commit."""
        self._attempt.write(self._keyspace, checked_name(key), Write(None))

    def add(self, key: str, by: int, *, at_least: int | None = None) -> None:
        """Adds to a number at the commit, without reading it, so concurrent additions do not conflict.

        The transaction raises `Aborted` if the key does not exist, or if the sum is below `at_least`.
        """
        if type(by) is not int:
            raise TypeError(f"Cannot add a {type(by).__name__}. Use an int.")
        self._attempt.write(self._keyspace, checked_name(key), Addition(by, at_least))

    def enlist(self, participant: str, work: object) -> Pending[Any]:
        """Adds work to the commit: JSON for a service, SQL for a database, or an operation for a keyspace.

        It runs after the other writes, and this transaction's reads do not see it. The result is that of all
        work at the participant: a service's response to the prepare, or a list with an element for each
        statement of a database, or for each read of a keyspace.
        """
        self._attempt.enlist(participant, work)
        return Pending(participant, self._attempt.outcome)

    def start_saga(self, saga: Saga) -> Pending[str]:
        """Starts a saga if and only if the transaction commits, and at most one. The result is its id."""
        self._attempt.start_saga(saga)
        return Pending(None, self._attempt.outcome)


class Conflict(Aborted):
    """An abort after which a new attempt may commit."""


@dataclass(frozen=True)
class Write:
    value: bytes | None
    ttl_ms: int | None = None

    def to_json(self, key: str) -> object:
        if self.value is None:
            return {"delete": {"key": key}}
        return {"put": present({"key": key, "value": encode(self.value), "ttl-ms": self.ttl_ms})}

    def apply(self, old: bytes | None) -> bytes | None:
        return self.value


@dataclass(frozen=True)
class Addition:
    by: int
    at_least: int | None

    def to_json(self, key: str) -> object:
        return {"add": present({"key": key, "by": self.by, "at-least": self.at_least})}

    def apply(self, old: bytes | None) -> bytes | None:
        """Changes nothing unless the value is a number. The commit will abort then."""
        try:
            return None if old is None else to_bytes(int(old) + self.by)
        except ValueError:
            return old


class Attempt:
    """The reads and writes of one run of the function."""

    def __init__(self, transport: Transport, deadline: float) -> None:
        self._transport = transport
        self._deadline = deadline
        self._process = process()
        self._is_open = True
        # Concurrent first reads may see different versions. The first in this list is the snapshot.
        self._versions: list[str] = []
        self._unfinished_reads: set[object] = set()
        self._failure: Exception | None = None
        self._keys: defaultdict[str, set[str]] = defaultdict(set)
        self._ranges: defaultdict[str, list[dict[str, str | None]]] = defaultdict(list)
        self._writes: defaultdict[str, dict[str, list[Write | Addition]]] = defaultdict(dict)
        self._enlisted: defaultdict[str, list[object]] = defaultdict(list)
        self._saga: object = None
        self.outcome: dict[str, Any] = {}
        """The response to the commit, which every `Pending` of this attempt shares."""

    async def run(self, function: Callable[[AsyncTransaction], Awaitable[T] | T]) -> T:
        """Runs the function. Its result counts only if all its reads have succeeded, whatever it catches."""
        outer = transactions.get()
        try:
            transactions.set((*outer, lambda: self._transport if self._is_usable() else None))
            returned = function(AsyncTransaction(self))
            result = completed(await returned if inspect.isawaitable(returned) else returned)
            self._check_usable()
        except Exception:
            if not isinstance(self._failure, Conflict):
                raise
        finally:
            self._is_open = False
            transactions.set(outer)

        if self._failure:
            raise self._failure
        if self._unfinished_reads:
            raise RuntimeError(
                "Nothing was written, because a read of the transaction has not finished. Await all of them."
            )
        return cast(T, result)

    def participants(self) -> frozenset[str]:
        return frozenset(self._enlisted)

    def work(self) -> dict[str, object]:
        """Returns the body of the commit, which is empty if the function has only read."""
        if not any(self._writes.values()) and not self._enlisted and not self._saga:
            return {}

        work: defaultdict[str, list[object]] = defaultdict(list)
        for keyspace, keys in self._keys.items():
            work[keyspace] += (self._unchanged({"key": key}) for key in sorted(keys))
        for keyspace, ranges in self._ranges.items():
            work[keyspace] += map(self._unchanged, ranges)
        for keyspace, writes in self._writes.items():
            work[keyspace] += (write.to_json(key) for key in writes for write in writes[key])
        for participant, enlisted in self._enlisted.items():
            work[participant] += enlisted
        branches = [{"participant": name, "work": items} for name, items in work.items() if items]
        return present({"branches": branches, "saga": self._saga})

    def track(self, read: Callable[[], Awaitable[T]]) -> Coroutine[Any, Any, T]:
        """Registers a read at once, so that it is noticed if it fails, is cancelled or is never awaited."""

        async def finish() -> T:
            try:
                result = await read()
            except Exception as error:
                self._failure = self._failure or error
                raise
            self._check_usable()
            self._unfinished_reads.remove(read)
            return result

        self._check_usable()
        self._unfinished_reads.add(read)
        return finish()

    async def get_many(self, keyspace: str, keys: list[str]) -> dict[str, bytes | None]:
        writes = self._writes[keyspace]
        values: dict[str, bytes | None] = dict.fromkeys(map(checked_name, keys))
        needed = [key for key in values if all(isinstance(it, Addition) for it in writes.get(key, []))]
        count = BATCH_KEYS_MAX
        while batch := needed[:count]:
            try:
                answers = await self._read(keyspace, [{"get": {"key": key}} for key in batch])
            except Refused as refusal:
                if refusal.code not in ("too-much", "too-large") or len(batch) == 1:
                    raise
                count = len(batch) // 2
            else:
                values.update(zip(batch, map(decode, answers), strict=True))
                self._keys[keyspace].update(batch)
                del needed[:count]
        # A concurrent task of the same function may have written a key in the meantime.
        return {key: after_writes(stored, writes.get(key, [])) for key, stored in values.items()}

    async def scan(self, keyspace: str, prefix: str, after: str | None, limit: float) -> dict[str, bytes]:
        if limit == 0:
            return {}

        stored: dict[str, bytes | None] = {}
        position = after
        while True:
            # Each of the attempt's own writes may hide a stored key.
            wanted = limit + len(self._writes[keyspace])
            page = await self._read_page(keyspace, prefix, position, int(min(wanted, PAGE_KEYS)))
            stored.update((pair["key"], decode(pair["value"])) for pair in page["keys"])
            position = page["next"] if page["more"] else None
            if position is not None and len(stored) < limit:
                continue

            visible = self._with_own_writes(keyspace, stored, prefix, after, position)
            if position is None or len(visible) >= limit:
                break

        last = None
        if len(visible) >= limit:
            visible = visible[: int(limit)]
            last, _ = visible[-1]
        self._ranges[keyspace].append({"prefix": prefix, "after": after, "last": last})
        return dict(visible)

    def write(self, keyspace: str, key: str, write: Write | Addition) -> None:
        self._check_usable()
        writes = self._writes[keyspace].setdefault(key, [])
        # An addition can abort the transaction, so a later write does not replace it.
        if writes and isinstance(writes[-1], Write) and isinstance(write, Write):
            writes[-1] = write
        else:
            writes.append(write)

    def enlist(self, participant: str, work: object) -> None:
        self._check_usable()
        copy = json.loads(json.dumps(work, allow_nan=False))
        self._enlisted[participant].append(copy)

    def start_saga(self, saga: Saga) -> None:
        self._check_usable()
        if self._saga:
            raise RuntimeError("A transaction starts at most one saga. Put all steps into it.")
        self._saga = json.loads(json.dumps({"name": saga.name, "steps": saga.steps}, allow_nan=False))

    def _is_usable(self) -> bool:
        return self._is_open and self._process == process()

    def _check_usable(self) -> None:
        if not self._is_usable():
            raise RuntimeError(
                "The transaction has ended, or belongs to the parent process. Use it only in its function."
            )

    def _unchanged(self, keys: dict[str, str | None]) -> object:
        return {"unchanged": present({**keys, "since": self._versions[0]})}

    def _with_own_writes(
        self, keyspace: str, stored: dict[str, bytes | None], prefix: str, after: str | None, last: str | None
    ) -> list[tuple[str, bytes]]:
        """Returns the keys of a range in order, as the attempt sees them."""
        written = {
            key: after_writes(stored.get(key), writes)
            for key, writes in self._writes[keyspace].copy().items()
            if key.startswith(prefix) and (after is None or key > after) and (last is None or key <= last)
        }
        return sorted((key, value) for key, value in (stored | written).items() if value is not None)

    async def _read_page(self, keyspace: str, prefix: str, after: str | None, limit: int) -> Any:
        """Asks for fewer keys if their values exceed a response."""
        while True:
            try:
                scan = {"scan": present({"prefix": prefix, "after": after, "limit": limit})}
                return (await self._read(keyspace, [scan]))[0]
            except Aborted as abort:
                if abort.code != "too-much" or limit == 1:
                    raise
                limit = max(1, limit // 4)

    async def _read(self, keyspace: str, operations: Sequence[object]) -> Any:
        at = self._versions[0] if self._versions else None
        body = {"branches": [{"participant": keyspace, "work": operations}], "at": at}
        try:
            request = Request("POST", "/v1/transactions", body, sends_timeout=True)
            outcome = committed(await self._transport.call(request, self._deadline))
        except Refused as refusal:
            if refusal.code == "too-old":
                raise Conflict(refusal.code, refusal.message) from None
            raise

        if at is None:
            self._versions.append(outcome["version"])
            if outcome["version"] != self._versions[0]:
                return await self._read(keyspace, operations)
        return outcome["answers"][keyspace]


@dataclass
class Call(Generic[T]):
    """A call of `transact`, with all of its attempts."""

    transport: Transport
    function: Callable[[AsyncTransaction], Awaitable[T] | T]
    order: Order | None
    sequencer: str | None
    deadline: float
    doubt: str | None = None
    """Failure of a commit of the order that may still take effect, although a later one has aborted."""

    async def run(self) -> T:
        if self.order is None:
            return await self._retry_conflicts()

        if stored := await self.order.find(self.transport, self.deadline):
            return cast(T, stored_result(committed(stored)))
        try:
            return await self._retry_conflicts()
        except Exception as error:
            if isinstance(error, Error) and not isinstance(error, NotApplied):
                raise
            # The failure may be the stored outcome, or a concurrent call may have executed the order.
            with contextlib.suppress(OutcomeUnknown):
                stored = await self.order.find(self.transport, self.deadline)
            if stored:
                return cast(T, stored_result(committed(stored)))
            if isinstance(error, NotApplied):
                self.order.check_conclusive(error)
            elif self.doubt:
                raise unknown_outcome(f"{self.doubt}; then: {error!r}") from error
            raise

    async def _retry_conflicts(self) -> T:
        # A commit that is sent just before the deadline would have an unknown outcome.
        last_start = self.deadline - margin(self.deadline - now())
        conflicts = 0
        while True:
            attempt = Attempt(self.transport, self.deadline)
            try:
                result = await attempt.run(self.function)
                if self.order:
                    return await self._commit_order(self.order, attempt, result)
                await self._commit(attempt)
                return result
            except Conflict as conflict:
                conflicts += 1
                await self.transport.back_off(conflicts, last_start)
                if now() >= last_start:
                    raise Aborted(conflict.code, conflict.message) from None

    async def _commit(self, attempt: Attempt) -> None:
        if work := attempt.work():
            request = self._request(attempt, work, uuid.uuid4().hex)
            attempt.outcome.update(committed(await self.transport.call(request, self.deadline)))

    async def _commit_order(self, order: Order, attempt: Attempt, result: T) -> T:
        """Returns the stored result, which is that of another call if that was faster."""
        body = {"branches": [], **attempt.work(), "order": order.to_json() | {"result": storable(result)}}
        request = self._request(attempt, body, None)
        try:
            attempt.outcome.update(committed(await order.submit(self.transport, request, self.deadline)))
            return cast(T, stored_result(attempt.outcome))
        finally:
            self.doubt = self.doubt or request.doubt

    def _request(self, attempt: Attempt, body: dict[str, Any], idempotency_key: str | None) -> Request:
        headers = {"Idempotency-Key": idempotency_key, "Synod-Sequencer": self.sequencer}
        return Request(
            "POST",
            "/v1/transactions",
            body,
            headers=headers,
            effect=Effect.IDEMPOTENT,
            sends_timeout=True,
            participants=attempt.participants(),
        )


def after_writes(value: bytes | None, writes: list[Write | Addition]) -> bytes | None:
    for write in writes:
        value = write.apply(value)
    return value


def committed(outcome: Any) -> Any:
    """Returns the outcome of a commit, and raises that of an abort."""
    if outcome["decision"] != "commit":
        raise (Conflict if outcome.get("retry") else Aborted)(outcome["code"], outcome["why"])
    if slow := outcome.get("unacknowledged"):
        logger.warning(
            "The transaction %s has committed, but readers of %s may not see it yet.",
            outcome["transaction"],
            ", ".join(slow),
        )
    return outcome
