"""Cleanup and waits in a task that asyncio or anyio may cancel.

asyncio interrupts one `await` for each `cancel`. A cancelled scope of anyio, as in Starlette, interrupts
every `await` until the task has left it, so plain cleanup in a `finally` would never get done.
"""

import asyncio
import contextlib
from collections.abc import Coroutine, Iterator
from typing import Any, TypeVar

import anyio

T = TypeVar("T")


async def uninterrupted(cleanup: Coroutine[Any, Any, T], timeout: float | None = None) -> T:
    """Runs a coroutine to its end, or until `TimeoutError`. A cancellation takes effect afterwards."""

    async def bounded() -> T:
        async with asyncio.timeout(timeout):
            return await cleanup

    task = asyncio.create_task(bounded())
    cancellation = None
    with anyio.CancelScope(shield=True):
        while not task.done():
            try:
                await asyncio.wait([task])
            except asyncio.CancelledError as error:
                cancellation = error

    if cancellation:
        raise cancellation from (None if task.cancelled() else task.exception())
    return task.result()


@contextlib.contextmanager
def cancellable() -> Iterator[None]:
    """Restores a cancellation by asyncio that this block has swallowed.

    anyio takes one for its own if both arrive together, as they can when a connection is established.
    """
    task = asyncio.current_task()
    before = task.cancelling() if task else 0
    try:
        yield
    except Exception as error:
        if task and task.cancelling() > before:
            raise asyncio.CancelledError from error
        raise
    if task and task.cancelling() > before:
        raise asyncio.CancelledError
