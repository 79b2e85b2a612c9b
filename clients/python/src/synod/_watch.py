"""Waiting for changes, with long polls."""

import copy
import math
from collections.abc import Awaitable, Callable
from typing import Generic, Self, TypeVar

from ._errors import Unavailable
from ._network import now
from ._transport import FAILOVER_DOUBLINGS, Request, Transport

T = TypeVar("T")

# Time for which one request waits for a change, in seconds. A frozen member is noticed only after it.
POLL = 10.0
# Time for the responses after a watch's timeout, in seconds.
GRACE = 1.0


class AsyncWatch(Generic[T]):
    """An endless iterator that yields the current state, and then each state that differs from the last.

    A slow reader skips intermediate states, but always gets the latest one. After the first state, a watch
    outlasts any outage of the cluster. It can be continued after an exception or a cancellation.
    """

    def __init__(
        self,
        transport: Transport,
        read: Callable[[float], Awaitable[tuple[T, str | None]]],
        poll: Request,
        timeout: float | None,
    ) -> None:
        """`read` returns the state and its version by a deadline. `poll` is a read that can wait."""
        self._transport = transport
        self._read = read
        self._poll = poll
        self._timeout = math.inf if timeout is None else timeout
        self._last: tuple[T, str] | None = None

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> T:
        end = self._transport.begin(self._timeout)
        if self._last is None:
            return await self._refresh(min(now() + self._transport.timeout, end + GRACE))

        previous, _ = self._last
        wakeups = 0
        while True:
            wait = max(0, min(POLL, end - now()))
            deadline = min(now() + wait + self._transport.timeout, end + GRACE)
            try:
                await self._wait(self._last[1], wait, deadline)
                if (state := await self._refresh(deadline)) != previous:
                    return state
            except Unavailable as error:
                if now() >= end:
                    raise TimeoutError(f"The watch has seen no change in time. {error}") from error

            if now() >= end:
                raise TimeoutError("The watch has seen no change in time.")
            wakeups += 1
            await self._transport.back_off(min(wakeups, FAILOVER_DOUBLINGS), end)

    async def _wait(self, version: str, seconds: float, deadline: float) -> None:
        """Ignores the state in the response, which is only one page and not part of the session."""
        query = {**self._poll.query, "since": version, "wait": f"{math.ceil(seconds * 1000)}ms"}
        await self._transport.call(Request("GET", self._poll.path, query=query, wait=seconds), deadline)

    async def _refresh(self, deadline: float) -> T:
        state, version = await self._read(deadline)
        if version is None:
            raise ValueError(
                "Only linearizable and sequential keyspaces can be watched, and not as eventual."
            )
        # The application may change the dictionary that it gets.
        self._last = copy.copy(state), version
        return state
