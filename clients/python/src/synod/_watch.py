"""Waiting for changes, with long polls."""

import copy
import math
from collections.abc import Awaitable, Callable
from typing import Any, Generic, Protocol, Self, TypeVar

from ._errors import Refused, Unavailable
from ._network import now
from ._session import Session
from ._text import decode, decode_key
from ._transport import FAILOVER_DOUBLINGS, Request, Transport

T = TypeVar("T")
State = TypeVar("State", covariant=True)

# Time for which one request waits for a change, in seconds. A frozen member is noticed only after it.
POLL = 2.0
# Seconds after which a state is read again without a sign of a change, so that its version stays recent.
REFRESH = 10.0
# Time for the responses after a watch's timeout, in seconds.
GRACE = 1.0

CANNOT_WATCH = "Only linearizable and sequential keyspaces can be watched, and not as eventual."


class Source(Protocol[State]):
    async def update(self, wait: float, deadline: float) -> bool:
        """Reads the first state, or waits for a change. Returns True if the state is new."""

    def state(self) -> State:
        """Returns a copy of the state, which the application may change."""


class AsyncWatch(Generic[T]):
    """An endless iterator that yields the current state, and then each state that differs from the last.

    A slow reader skips intermediate states, but always gets the latest one. After the first state, a watch
    outlasts any outage of the cluster. It can be continued after an exception or a cancellation.
    """

    def __init__(self, transport: Transport, source: Source[T], timeout: float | None) -> None:
        self._transport = transport
        self._source = source
        self._timeout = math.inf if timeout is None else timeout
        self._has_begun = False

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        end = self._transport.begin(self._timeout)
        if not self._has_begun:
            await self._source.update(0, min(now() + self._transport.timeout, end + GRACE))
            self._has_begun = True
            return self._source.state()

        wakeups = 0
        while True:
            wait = max(0, min(POLL, end - now()))
            try:
                if await self._source.update(wait, min(now() + wait + self._transport.timeout, end + GRACE)):
                    return self._source.state()
            except Unavailable as error:
                if now() >= end:
                    raise TimeoutError(f"The watch has seen no change in time. {error}") from error

            if now() >= end:
                raise TimeoutError("The watch has seen no change in time.")
            wakeups += 1
            await self._transport.back_off(min(wakeups, FAILOVER_DOUBLINGS), end)


class Reread(Generic[T]):
    """A state that is read again after each change."""

    def __init__(
        self, transport: Transport, read: Callable[[float], Awaitable[tuple[T, str | None]]], poll: Request
    ) -> None:
        """`read` returns the state and its version by a deadline. `poll` is a read that can wait."""
        self._transport = transport
        self._read = read
        self._poll = poll
        self._last: tuple[T, str] | None = None
        self._read_at = 0.0

    async def update(self, wait: float, deadline: float) -> bool:
        if self._last is not None:
            began = now()
            # The state in this response is only one page, and not part of the session.
            query = {**self._poll.query, "since": self._last[1], "wait": f"{math.ceil(wait * 1000)}ms"}
            await self._transport.call(Request("GET", self._poll.path, query=query, wait=wait), deadline)
            # If a response this late was caused by a change, the next poll returns at once.
            if wait == POLL and began + POLL <= now() < self._read_at + REFRESH:
                return False

        state, version = await self._read(deadline)
        if version is None:
            raise ValueError(CANNOT_WATCH)
        is_new = self._last is None or state != self._last[0]
        self._last = state, version
        self._read_at = now()
        return is_new

    def state(self) -> T:
        assert self._last is not None
        return copy.copy(self._last[0])


class Mirror:
    """A copy of the keys with a prefix, which pages of changes keep current."""

    def __init__(self, session: Session, prefix: str) -> None:
        self._session = session
        self._prefix = prefix
        self._keys: dict[str, bytes] = {}
        self._is_sorted = True
        self._next: str | None = None
        # Earlier values of the keys that pages have touched since the last complete update.
        self._before: dict[str, bytes | None] = {}

    async def update(self, wait: float, deadline: float) -> bool:
        while True:
            try:
                page = await self._session.changes(self._prefix, self._next, wait, deadline)
            except Refused as refusal:
                if refusal.code == "since":
                    raise ValueError(CANNOT_WATCH) from None
                raise
            self._apply(page)
            if not page["more"]:
                break

        before, self._before = self._before, {}
        return any(self._keys.get(key) != old for key, old in before.items())

    def state(self) -> dict[str, bytes]:
        if not self._is_sorted:
            self._keys = {key: self._keys[key] for key in sorted(self._keys)}
            self._is_sorted = True
        return self._keys.copy()

    def _apply(self, page: Any) -> None:
        if page["reset"]:
            self._before = self._keys | self._before
            self._keys = {}
        for entry in page["keys"]:
            key = decode_key(entry["key"])
            self._before.setdefault(key, self._keys.get(key))
            if entry["value"] is None:
                self._keys.pop(key, None)
                continue
            if key not in self._keys and key < next(reversed(self._keys), ""):
                self._is_sorted = False
            self._keys[key] = decode(entry["value"])
        self._next = page["next"]
