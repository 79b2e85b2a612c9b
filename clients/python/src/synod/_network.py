"""Connections and pauses, in a blocking form and for asyncio. Nothing else differs between the two clients.

The protocol is written once, as coroutines that wait only in a `Network`. Those of `BlockingNetwork` block
instead of suspending, so `run` can execute them in the caller's thread, without an event loop.

A connection belongs to one request at a time, and is kept only after a complete response. So a request that
is interrupted or cancelled cannot leave its response to another one. The client has no mutex that a forked
process could inherit in the locked state, and that process never uses the connections of its parent. It does
not close them either, because a daemon may have reused their file descriptors.
"""

import asyncio
import codecs
import contextlib
import os
import socket
import ssl
import time
import weakref
from collections.abc import Coroutine, Hashable, Iterator, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass
from typing import Any, Generic, Protocol, TypeVar, cast

import httpcore2

from ._admission import Lane
from ._cancellation import cancellable, uninterrupted

T = TypeVar("T")
Connection = TypeVar("Connection", httpcore2.HTTPConnection, httpcore2.AsyncHTTPConnection)
Process = tuple[int, int]

# Seconds after which a member that does not accept a connection is given up.
CONNECT_TIMEOUT = 2.0
# Number of idle connections that are kept to each member. Additional ones are closed after their request.
IDLE_MAX = 64
# Seconds after which an idle connection is replaced, because a firewall may have forgotten it.
IDLE_TIMEOUT = 60.0
# Size above which a response counts as lost, in bytes.
RESPONSE_BYTES_MAX = 64 << 20

# Sockets would load this codec on their first use, under an import lock that a fork could inherit.
codecs.lookup("idna")

# Number of forks that have led to this process. It tells processes apart even if an id is reused.
forks = 0


class Network(Protocol):
    def admission(self, lane: Hashable, deadline: float) -> AbstractAsyncContextManager[None]:
        """Waits until another request in this lane may run. Raises `Unavailable` at the deadline."""

    async def exchange(
        self, request: httpcore2.Request, deadline: float, silence: float
    ) -> tuple[int, bytes]:
        """Returns the status and the body of the response, which may pause for `silence` seconds."""

    async def resolve(self, host: str) -> list[str]:
        """Returns an address for each server with this name. The list is empty after an error."""

    async def sleep(self, seconds: float) -> None: ...

    async def clean_up(self, cleanup: Coroutine[Any, Any, None]) -> None:
        """Runs a coroutine to its end, even in a cancelled task. It needs a deadline of its own."""

    async def close(self) -> None:
        """Closes the idle connections."""


class BlockingNetwork:
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._pools: dict[Process, Pool[httpcore2.HTTPConnection]] = {}

    def admission(self, lane: Hashable, deadline: float) -> AbstractAsyncContextManager[None]:
        # The number of threads is the limit.
        return contextlib.nullcontext()

    async def exchange(
        self, request: httpcore2.Request, deadline: float, silence: float
    ) -> tuple[int, bytes]:
        origin = request.url.origin
        pool = self._own_pool()
        while (connection := pool.take(origin)) and connection.has_expired():
            connection.close()
        connection = connection or httpcore2.HTTPConnection(origin, self._tls, IDLE_TIMEOUT)

        request.extensions = {**request.extensions, "timeout": Timeouts(deadline, silence)}
        body = bytearray()
        try:
            with contextlib.closing(connection.handle_request(request)) as response:
                for chunk in response.iter_stream():
                    append(body, chunk, deadline)
        except BaseException:
            connection.close()
            raise

        if not pool.keep(origin, connection):
            connection.close()
        return response.status, bytes(body)

    async def resolve(self, host: str) -> list[str]:
        try:
            return servers(socket.getaddrinfo(host, None, type=socket.SOCK_STREAM))
        except OSError:
            return []

    async def sleep(self, seconds: float) -> None:
        time.sleep(seconds)

    async def clean_up(self, cleanup: Coroutine[Any, Any, None]) -> None:
        await cleanup

    async def close(self) -> None:
        for connection in self._own_pool().drain():
            connection.close()

    def _own_pool(self) -> "Pool[httpcore2.HTTPConnection]":
        return self._pools.setdefault(process(), Pool())


class AsyncNetwork:
    def __init__(self, tls: ssl.SSLContext | None) -> None:
        self._tls = tls
        self._pools: dict[tuple[Process, asyncio.AbstractEventLoop], AsyncPool] = {}

    def admission(self, lane: Hashable, deadline: float) -> AbstractAsyncContextManager[None]:
        lanes = self._own_pool().lanes
        return (lanes.get(lane) or lanes.setdefault(lane, Lane())).enter(deadline - now())

    async def exchange(
        self, request: httpcore2.Request, deadline: float, silence: float
    ) -> tuple[int, bytes]:
        with cancellable():
            return await self._exchange(request, deadline, silence)

    async def _exchange(
        self, request: httpcore2.Request, deadline: float, silence: float
    ) -> tuple[int, bytes]:
        origin = request.url.origin
        pool = self._own_pool()
        while (connection := pool.take(origin)) and connection.has_expired():
            await connection.aclose()
        connection = connection or httpcore2.AsyncHTTPConnection(origin, self._tls, IDLE_TIMEOUT)

        request.extensions = {**request.extensions, "timeout": Timeouts(deadline, silence)}
        body = bytearray()
        try:
            async with contextlib.aclosing(await connection.handle_async_request(request)) as response:
                async for chunk in response.aiter_stream():
                    append(body, chunk, deadline)
        except (Exception, asyncio.CancelledError):
            await uninterrupted(connection.aclose())
            raise

        if not pool.keep(origin, connection):
            await connection.aclose()
        return response.status, bytes(body)

    async def resolve(self, host: str) -> list[str]:
        loop = asyncio.get_running_loop()
        try:
            async with asyncio.timeout(CONNECT_TIMEOUT):
                return servers(await loop.getaddrinfo(host, None, type=socket.SOCK_STREAM))
        except OSError:
            return []

    async def sleep(self, seconds: float) -> None:
        await asyncio.sleep(seconds)

    async def clean_up(self, cleanup: Coroutine[Any, Any, None]) -> None:
        await uninterrupted(cleanup)

    async def close(self) -> None:
        async def close_all() -> None:
            for connection in self._own_pool().drain():
                await connection.aclose()

        await uninterrupted(close_all())

    def _own_pool(self) -> "AsyncPool":
        """Returns the pool of the running loop, because a connection works only in the loop that made it."""
        for owner, loop in self._pools.copy():
            if owner == process() and loop.is_closed():
                self._pools.pop((owner, loop), None)
        return self._pools.setdefault((process(), asyncio.get_running_loop()), AsyncPool())


def run(coroutine: Coroutine[Any, Any, T]) -> T:
    """Executes a coroutine that waits only in a `BlockingNetwork`."""
    try:
        coroutine.send(None)
    except StopIteration as end:
        return cast(T, end.value)
    raise AssertionError("a blocking call never suspends")


def servers(found: Sequence[tuple[Any, ...]]) -> list[str]:
    """Returns the addresses of the preferred IP version. The others usually belong to the same servers."""
    return sorted({address[0] for family, *_, address in found if family == found[0][0]})


def now() -> float:
    """Returns monotonic seconds, including the time for which the machine was suspended."""
    clock = getattr(time, "CLOCK_BOOTTIME", getattr(time, "CLOCK_MONOTONIC", None))
    return time.monotonic() if clock is None else time.clock_gettime(clock)


def process() -> Process:
    """Identifies this process. The id is needed too, because a fork in C may run none of Python's hooks."""
    return os.getpid(), forks


def count_fork() -> None:
    global forks
    forks += 1


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=count_fork)


class Pool(Generic[Connection]):
    """Idle connections of one process. Threads can share it, because `append` and `pop` are atomic."""

    def __init__(self) -> None:
        self._idle: dict[str, list[Connection]] = {}

    def take(self, origin: httpcore2.Origin) -> Connection | None:
        try:
            return self._idle[str(origin)].pop()
        except LookupError:
            return None

    def keep(self, origin: httpcore2.Origin, connection: Connection) -> bool:
        """Adds a connection, unless the member has closed it or there are enough."""
        idle = self._idle.setdefault(str(origin), [])
        if not connection.is_available() or len(idle) >= IDLE_MAX:
            return False
        idle.append(connection)
        return True

    def drain(self) -> Iterator[Connection]:
        for idle in self._idle.copy().values():
            with contextlib.suppress(IndexError):
                while True:
                    yield idle.pop()


class AsyncPool(Pool[httpcore2.AsyncHTTPConnection]):
    def __init__(self) -> None:
        super().__init__()
        self.lanes = weakref.WeakValueDictionary[Hashable, Lane]()


@dataclass
class Timeouts(Mapping[str, float]):
    """Timeouts of a request's phases. Each one gets the time that is left when it begins."""

    deadline: float
    silence: float

    def __getitem__(self, phase: str) -> float:
        left = max(0.001, self.deadline - now())
        return min(left, CONNECT_TIMEOUT if phase == "connect" else self.silence)

    def __iter__(self) -> Iterator[str]:
        return iter(("connect", "write", "read"))

    def __len__(self) -> int:
        return 3


def append(body: bytearray, chunk: bytes, deadline: float) -> None:
    if body and now() >= deadline:
        raise httpcore2.ReadTimeout("the response is too slow")
    if len(body) + len(chunk) > RESPONSE_BYTES_MAX:
        raise httpcore2.ReadError("the response is too large")
    body += chunk
