"""The client for asyncio. The blocking client executes the same methods."""

import functools
import math
import os
import socket
import ssl
import uuid
from collections.abc import AsyncIterator, Awaitable, Callable, Sequence
from contextlib import AbstractAsyncContextManager
from datetime import datetime
from typing import ClassVar, Literal, Self, TypeVar

from ._errors import Refused
from ._keyspace import AsyncKeys, AsyncKeyspace
from ._lock import AsyncLock, Holder, hold, lock_path, read_holders
from ._network import AsyncNetwork, BlockingNetwork
from ._order import make_order
from ._saga import Saga
from ._saga_status import SagaState, SagaStatus, decide, decode_status, intervene, read_status, wait_for_end
from ._session import DEFAULT_KEYSPACE, Consistency, Session
from ._text import Value, encode, milliseconds, present, segment
from ._transaction import AsyncTransaction, Call
from ._transport import Effect, Request, Transport
from ._watch import AsyncWatch, Reread

T = TypeVar("T")


class AsyncClient(AsyncKeys):
    """A client of a cluster, for asyncio. Its own `get`, `put` and so on use the keyspace `default`.

    Tasks, event loops and forked processes can share it. A write that is cancelled may still take effect.
    """

    _network: ClassVar[type[AsyncNetwork | BlockingNetwork]] = AsyncNetwork

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        user: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
    ) -> None:
        """Creates a client. The first call connects.

        `endpoints` are `HOST:PORT` or `https://HOST:PORT`, and `user` is `NAME:PASSWORD`. `timeout` limits
        each call with all of its retries, in seconds.

        Without `endpoints`, the client reads the variables of the command line: `SYNOD_ENDPOINTS` (by default
        the demo's), `SYNOD_USER`, `SYNOD_CACERT`, `SYNOD_CERT` and `SYNOD_KEY`.
        """
        self._transport = Transport(endpoints, user, tls, timeout, self._network)
        # Linearizable reads need no session, so each call has its own and waits for no other.
        super().__init__(functools.partial(Session, self._transport))

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def close(self) -> None:
        """Closes the idle connections."""
        await self._transport.network.close()

    async def create_keyspace(self, name: str, model: Consistency = "linearizable") -> AsyncKeyspace:
        """Creates a keyspace unless it exists with this model, and begins a session with it."""
        request = Request("PUT", f"/v1/keyspaces/{segment(name)}", {"model": model}, effect=Effect.IDEMPOTENT)
        await self._transport.call(request, self._transport.begin())
        return self.keyspace(name)

    def keyspace(
        self,
        name: str = DEFAULT_KEYSPACE,
        consistency: Consistency | None = None,
        *,
        session: str | None = None,
        sequencer: str | None = None,
    ) -> AsyncKeyspace:
        """Begins a session with a keyspace, or continues the one whose token is `session`.

        Reads use the keyspace's model, or the weaker level `consistency`. With a `sequencer`, writes take
        effect only while its lock is held.
        """
        return AsyncKeyspace(Session(self._transport, name, consistency, session, sequencer))

    async def transact(
        self,
        function: Callable[[AsyncTransaction], Awaitable[T]],
        *,
        order_id: str | None = None,
        fingerprint: object = None,
        retention: float | None = None,
        sequencer: str | None = None,
        timeout: float | None = None,
    ) -> T:
        """Runs a function as a strictly serializable transaction, and returns its result.

        After a conflict the function runs again, so it must have no other effects. If it raises an exception,
        nothing is written. With a `sequencer`, it writes only while that lock is held.

        At most one transaction with the same `order_id` commits, even across crashes. Later calls get its
        result, which must therefore be JSON, or `OrderReused` if their `fingerprint` differs. The order is
        kept for 30 days, or else for `retention` seconds. A failure that the cluster does not store as
        the order's outcome raises `OutcomeUnknown`, because an earlier call may still commit.
        """
        order = make_order(order_id, fingerprint, retention)
        call: Call[T] = Call(self._transport, function, order, sequencer, self._transport.begin(timeout))
        return await call.run()

    async def start_saga(
        self,
        saga: Saga,
        *,
        order_id: str | None = None,
        fingerprint: object = None,
        retention: float | None = None,
        sequencer: str | None = None,
        timeout: float | None = None,
    ) -> str:
        """Starts a saga, and returns its id. The cluster runs it to its end, even if this client crashes.

        The same `order_id` returns the same saga, as in `transact`. By default, its `fingerprint` is what the
        steps do.
        """
        plan = {"name": saga.name, "steps": list(saga.steps)}
        order = make_order(order_id, fingerprint, retention)
        deadline = self._transport.begin(timeout)

        headers = {"Synod-Sequencer": sequencer, "Idempotency-Key": None if order else uuid.uuid4().hex}
        body = {**plan, "order": order.to_json() if order else None}
        request = Request("POST", "/v1/sagas", body, headers=headers, effect=Effect.IDEMPOTENT)
        if order is None:
            return str((await self._transport.call(request, deadline))["saga"])
        return str((await order.start_saga(self._transport, request, deadline))["saga"])

    async def wait_for_saga(self, saga_id: str, *, timeout: float | None = None) -> SagaStatus:
        """Waits until a saga has ended. Otherwise raises `OutcomeUnknown`, and the saga continues."""
        return await wait_for_end(self._transport, saga_id, self._transport.begin(timeout))

    async def saga(self, saga_id: str) -> SagaStatus:
        """Returns the current state of a saga."""
        return await read_status(self._transport, saga_id, self._transport.begin())

    async def sagas(
        self,
        *,
        state: SagaState | Literal["open", "stuck"] | None = None,
        name: str | None = None,
        service: str | None = None,
        user: str | None = None,
        order_id: str | None = None,
        name_contains: str | None = None,
        since: datetime | None = None,
        until: datetime | None = None,
    ) -> AsyncIterator[SagaStatus]:
        """Yields the sagas that match all arguments and that this user may see, newest first.

        `name_contains` ignores the case. `since` and `until` limit the time of their start.
        """
        query = {
            "state": state,
            "name": name,
            "service": service,
            "user": user,
            "order-id": order_id,
            "name-contains": name_contains,
            "since-ms": since and str(max(0, round(since.timestamp() * 1000))),
            "until-ms": until and str(max(0, round(until.timestamp() * 1000))),
        }
        while True:
            page = await self._transport.call(
                Request("GET", "/v1/sagas", query=query), self._transport.begin()
            )
            for saga in page["sagas"]:
                yield decode_status(saga)
            if not page["more"]:
                return
            query["after"] = page["next"]

    async def cancel_saga(self, saga_id: str) -> None:
        """Compensates a saga, unless that has begun already. It is refused once the pivot has started."""

        def is_cancelled(saga: SagaStatus) -> bool:
            return saga.state in ("compensating", "compensated")

        await intervene(self._transport, saga_id, "cancel", is_cancelled)

    async def approve_step(self, saga_id: str, step: str, value: object = None) -> None:
        """Approves a step that waits for a person, or will. It is safe to call again.

        `value` is JSON, and becomes the output of a step from `Saga.approval`.
        """
        await decide(self._transport, saga_id, step, "approve", {"value": value})

    async def refuse_step(self, saga_id: str, step: str, why: str) -> None:
        """Refuses a step that waits for a person, which compensates the saga. It is safe to call again."""
        await decide(self._transport, saga_id, step, "refuse", {"why": why})

    async def skip_wait(self, saga_id: str, step: str) -> None:
        """Lets the time of a step's wait run out, now or when it begins. It needs the role `root`.

        A timer ends, and an approval misses its deadline.
        """
        await decide(self._transport, saga_id, step, "skip-wait", None)

    async def resume_saga(self, saga_id: str) -> None:
        """Ends a saga's suspension after a restore. Check its services first: steps may have run since."""
        await intervene(self._transport, saga_id, "resume", lambda saga: not saga.restored)

    async def complete_step(self, key: str, output: object = None) -> None:
        """Reports the success of a request that a service has accepted with 202, by its `Idempotency-Key`."""
        await self._report({"key": key, "output": output})

    async def decline_step(self, key: str, why: str, *, stored: bool = False) -> None:
        """Reports that such a request has had no effect, and never will.

        Pass `stored=True` if the service has stored that for the key, so that it holds for all attempts.
        """
        await self._report({"key": key, "refused": why} | ({"stored": True} if stored else {}))

    def lock(
        self,
        name: str,
        *,
        value: Value | None = None,
        shared: bool = False,
        wait: float = math.inf,
        ttl: float = 10,
        lock_delay: float = 0,
    ) -> AbstractAsyncContextManager[AsyncLock]:
        """Holds a lock during a `with` block, and renews its lease of `ttl` seconds in the background.

        Raises `Refused` if the lock is not available within `wait` seconds, and `LockLost` at the end of a
        block that has outlasted it. After a loss or an exception, nobody gets it for `lock_delay` seconds.
        Others can read the `value` with `lock_holders` and `watch_lock`.
        """
        if ttl < 1:
            raise ValueError("The lease is too short to be renewed. Use a ttl of at least one second.")
        body = {
            "mode": "shared" if shared else "exclusive",
            "value": None if value is None else encode(value),
            "ttl-ms": milliseconds(ttl),
            "lock-delay-ms": milliseconds(lock_delay),
            "label": f"{socket.gethostname():.64}, pid {os.getpid()}",
            "queue": wait > 0,
        }
        return hold(self._transport, name, present(body), wait)

    async def lock_holders(self, name: str) -> list[Holder]:
        """Returns the holders of a lock. An exclusive lock has at most one: the leader of an election."""
        holders, _ = await read_holders(self._transport, name, self._transport.begin())
        return holders

    def watch_lock(self, name: str, *, timeout: float | None = None) -> AsyncWatch[list[Holder]]:
        """Yields the holders of a lock, now and whenever they have changed.

        It raises `TimeoutError` after `timeout` seconds without a change.
        """
        read = functools.partial(read_holders, self._transport, name)
        return AsyncWatch(
            self._transport, Reread(self._transport, read, Request("GET", lock_path(name))), timeout
        )

    async def check_sequencer(self, sequencer: str) -> bool:
        """True if the holder with this sequencer still has its lock."""
        request = Request("GET", f"/v1/sequencers/{segment(sequencer)}")
        try:
            await self._transport.call(request, self._transport.begin())
        except Refused as refusal:
            if refusal.code != "sequencer-stale":
                raise
            return False
        return True

    async def _report(self, result: dict[str, object]) -> None:
        request = Request("POST", "/v1/saga-results", result, effect=Effect.IDEMPOTENT)
        await self._transport.call(request, self._transport.begin())
