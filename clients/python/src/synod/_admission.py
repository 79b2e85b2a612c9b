"""Limits on the concurrent requests of an event loop, so that a burst of tasks needs few connections.

Requests that wait must not keep others from running. So a slow request gives up its turn, reads have a lane
of their own, and changes have one for each set of enlisted participants. Long polls need no admission.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator

from ._errors import Unavailable

# Number of requests in a lane that have a turn. Additional ones wait.
TURNS_MAX = 64
# Seconds after which a request continues without its turn.
TURN_TIME = 1.0
# Number of requests in a lane, including those that have given up their turn. Additional ones wait.
REQUESTS_MAX = 256


class Lane:
    """Requests that share their limits."""

    def __init__(self) -> None:
        self._requests = asyncio.Semaphore(REQUESTS_MAX)
        self._turns = asyncio.Semaphore(TURNS_MAX)

    @contextlib.asynccontextmanager
    async def enter(self, timeout: float) -> AsyncIterator[None]:
        """Admits a request, or raises `Unavailable` after the timeout."""
        with contextlib.ExitStack() as request, contextlib.ExitStack() as turn:
            try:
                async with asyncio.timeout(max(0, timeout)):
                    await self._requests.acquire()
                    request.callback(self._requests.release)
                    await self._turns.acquire()
                    turn.callback(self._turns.release)
            except TimeoutError:
                raise Unavailable("Other calls have used all connections until the deadline.") from None
            request.callback(asyncio.get_running_loop().call_later(TURN_TIME, turn.close).cancel)
            yield
