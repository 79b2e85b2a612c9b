"""Reads, writes and watches outside of transactions."""

from collections.abc import AsyncIterator, Callable
from dataclasses import dataclass

from ._errors import Refused
from ._session import Session
from ._text import Value, checked_limit, checked_name, decode, encode, milliseconds
from ._watch import AsyncWatch, Mirror, Reread


class AsyncKeys:
    """The operations that a client and a keyspace have in common."""

    def __init__(self, session: Callable[[], Session]) -> None:
        self._session = session

    async def get(self, key: str) -> bytes | None:
        """Returns the value of a key, or None if it does not exist."""
        value: bytes | None = decode((await self._session().read(key))["value"])
        return value

    async def ttl(self, key: str) -> float | None:
        """Returns the TTL in seconds that the last write of a key has set, or None if it has none."""
        ttl_ms: int | None = (await self._session().read(key)).get("ttl-ms")
        return None if ttl_ms is None else ttl_ms / 1000

    async def put(self, key: str, value: Value, *, ttl: float | None = None) -> None:
        """Sets the value of a key. A string is stored as UTF-8, and an integer as decimal digits.

        With a `ttl`, the key is deleted after that many seconds, unless it is written again.
        """
        await self._session().write(key, {"value": encode(value), "ttl-ms": milliseconds(ttl)})

    async def delete(self, key: str) -> None:
        """Deletes a key, if it exists."""
        await self._session().write(key, {"value": None})

    async def compare_and_set(
        self, key: str, expected: Value | None, value: Value | None, *, ttl: float | None = None
    ) -> bool:
        """Sets a key only if it has the expected value, and returns True if so. None stands for no key."""
        body = {
            "if": {"value": None if expected is None else encode(expected)},
            "value": None if value is None else encode(value),
            "ttl-ms": milliseconds(ttl),
        }
        try:
            await self._session().write(key, body)
        except Refused as refusal:
            if refusal.code != "precondition":
                raise
            return False
        return True

    async def scan(self, prefix: str = "", *, limit: int | None = None) -> AsyncIterator[tuple[str, bytes]]:
        """Yields the keys with a prefix and their values in order, fetching one page at a time.

        In a linearizable or sequential keyspace, all pages show one state, unless the level is eventual.
        Counters, sets and siblings are left out.
        """
        async for page, _ in self._session().pages(checked_name(prefix), checked_limit(limit)):
            for pair in page.items():
                yield pair

    def watch(self, key: str, *, timeout: float | None = None) -> AsyncWatch[bytes | None]:
        """Yields the value of a key or None, now and whenever it has changed.

        It raises `TimeoutError` after `timeout` seconds without a change.
        """
        session = self._session()

        async def read(deadline: float) -> tuple[bytes | None, str | None]:
            found = await session.call(session.key_request(key), deadline)
            return decode(found["value"]), found.get("version")

        return AsyncWatch(
            session.transport, Reread(session.transport, read, session.key_request(key)), timeout
        )

    def watch_prefix(
        self, prefix: str, *, limit: int | None = None, timeout: float | None = None
    ) -> AsyncWatch[dict[str, bytes]]:
        """Yields the keys with a prefix, or the first `limit` of them, now and whenever they have changed.

        Only the changes are transferred, unless there is a `limit`: then those keys are read again. It raises
        `TimeoutError` after `timeout` seconds without a change.
        """
        session = self._session()
        if limit is None:
            return AsyncWatch(session.transport, Mirror(session, checked_name(prefix)), timeout)
        keys_max = checked_limit(limit)
        if keys_max == 0:
            raise ValueError("The watch would never see a change. Use a limit of at least 1.")

        async def read(deadline: float) -> tuple[dict[str, bytes], str | None]:
            pages = [page async for page in session.pages(prefix, keys_max, deadline)]
            _, version = pages[0]
            return {key: value for page, _ in pages for key, value in page.items()}, version

        poll = session.page_request(checked_name(prefix), 1)
        return AsyncWatch(session.transport, Reread(session.transport, read, poll), timeout)


@dataclass(frozen=True)
class Siblings:
    """Concurrent values of a key, and the context of a write that replaces them."""

    values: list[bytes]
    context: str | None


class AsyncKeyspace(AsyncKeys):
    """A session with a keyspace, from `AsyncClient.keyspace`.

    Unless the level is eventual, reads include the session's writes and never go back in time, even after a
    failover. That needs an order of the calls, so concurrent calls on this object take turns.
    """

    def __init__(self, session: Session) -> None:
        super().__init__(lambda: session)
        self.name = session.keyspace

    @property
    def session(self) -> str | None:
        """Token with which another client can continue this session."""
        return self._session().token

    async def counter(self, key: str) -> int:
        """Returns a counter of a causal or eventual keyspace."""
        return int((await self._session().read(key, "counter"))["value"] or 0)

    async def increment(self, key: str, by: int = 1) -> None:
        """Adds to a counter."""
        await self._session().write(key, {"kind": "counter", "add": by})

    async def elements(self, key: str) -> set[bytes]:
        """Returns a set of a causal or eventual keyspace."""
        found = await self._session().read(key, "set")
        return {decode(element) for element in found["elements"]}

    async def insert(self, key: str, element: Value) -> None:
        """Inserts an element into a set."""
        await self._session().write(key, {"kind": "set", "insert": [encode(element)]})

    async def remove(self, key: str, element: Value) -> None:
        """Removes an element from a set. A concurrent insertion wins."""
        await self._session().write(key, {"kind": "set", "remove": [encode(element)]})

    async def siblings(self, key: str) -> Siblings:
        """Returns the concurrent values of a key in a causal or eventual keyspace."""
        found = await self._session().read(key, "siblings")
        return Siblings([decode(value) for value in found["values"]], found.get("context"))

    async def replace(self, key: str, seen: Siblings, value: Value) -> None:
        """Replaces the siblings that a read has returned. Concurrent values stay."""
        await self._session().write(
            key, {"kind": "siblings", "value": encode(value), "context": seen.context}
        )
