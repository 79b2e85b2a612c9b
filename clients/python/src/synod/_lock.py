"""Locks with automatic renewal.

The client counts its lease from the moment at which it sent the last successful renewal. The leader counts
from a later moment, so the client gives the lock up before it can pass on.

A thread renews the lease, also for asyncio, so that a blocked event loop does not lose the lock. A forked
process has no such thread, and it neither holds nor releases its parent's lock.
"""

import contextlib
import math
import threading
import uuid
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

from ._errors import LockLost, NotApplied, Refused, Unavailable
from ._network import now, process, run
from ._text import decode, segment
from ._transport import Request, Transport

# Part of the lease that the holder uses. The rest covers clock drift and the time to stop its work.
USABLE = 0.9
# Longest time for which one request waits in the queue, in seconds.
POLL_MAX = 10.0
# Longest time for which a client that gives up tries to leave the queue, in seconds.
WITHDRAWAL_TIMEOUT = 2.0
# Interval at which waiting code reads the clock, in seconds. Timers stop while the machine is suspended.
TICK = 0.05


@dataclass(frozen=True)
class Holder:
    """A client that holds a lock."""

    claim: str
    """Id, which is new for each acquisition."""
    value: bytes
    """Value that it has passed to `lock`, such as a leader's address."""
    label: str
    """Its host and process."""


class AsyncLock:
    """A lock that this client has acquired, from `AsyncClient.lock`."""

    def __init__(self, transport: Transport, claim: "Claim") -> None:
        self.sequencer: str = claim.status["sequencer"]
        """Proof of this holder. A write with it takes effect only while the lock is held."""
        self.fencing_token = int(claim.status["generation"])
        """Number that grows whenever the lock changes from free to held, for resources outside of Synod."""
        self._transport = transport
        self._claim = claim
        self._is_lost = False

    @property
    def held(self) -> bool:
        """True until the lock may pass to another client. It is right even just after a pause."""
        if now() >= self._claim.expires_at or self._claim.process != process():
            self._is_lost = True
        return not self._is_lost

    async def wait_until_lost(self, timeout: float = math.inf) -> bool:
        """Waits until `held` is false. Returns False if the lock is still held after `timeout` seconds."""
        deadline = now() + timeout
        while self.held and (left := deadline - now()) > 0:
            await self._transport.network.sleep(min(left, TICK))
        return not self.held

    async def _keep(self) -> None:
        transport = self._transport.blocking()
        try:
            while self.held:
                if now() >= self._claim.renew_at:
                    await self._claim.renew(transport, deadline=self._claim.expires_at)
                await transport.network.sleep(TICK)
        except Refused:
            pass  # The claim has ended, or this user may no longer renew it.
        finally:
            self._is_lost = True
            await transport.network.close()


@contextlib.asynccontextmanager
async def hold(
    transport: Transport, name: str, body: dict[str, Any], wait: float
) -> AsyncIterator[AsyncLock]:
    claim = await acquire(transport, name, body, transport.begin(wait))
    lock = AsyncLock(transport, claim)
    has_failed = True
    try:
        threading.Thread(target=lambda: run(lock._keep()), name="synod-lock", daemon=True).start()
        yield lock
        if not lock.held:
            raise LockLost(f"The lock `{name}` was lost. Check the work that did not use its sequencer.")
        has_failed = False
    finally:
        lock._is_lost = True
        deadline = now() + min(claim.ttl, transport.timeout)
        await transport.network.clean_up(claim.release(transport, has_failed, deadline))


def lock_path(name: str) -> str:
    return f"/v1/locks/{segment(name)}"


async def read_holders(transport: Transport, name: str, deadline: float) -> tuple[list[Holder], str | None]:
    """Returns the holders of a lock, and its version."""
    lock = await transport.call(Request("GET", lock_path(name)), deadline)
    holders = [Holder(it["claim"], decode(it.get("value") or ""), it["label"]) for it in lock["holders"]]
    return holders, lock.get("version")


async def acquire(transport: Transport, name: str, body: dict[str, Any], deadline: float) -> "Claim":
    while True:
        claim = Claim(name, body)
        try:
            await claim.create(transport, now() + transport.timeout)
            await claim.wait_until_held(transport, deadline)
            return claim
        except BaseException as error:
            has_expired = isinstance(error, Refused) and error.code == "claim-unknown"
            if has_expired and now() < deadline:
                continue
            # An interrupted request may have made a claim, which would block others until it expires.
            if claim.status or not isinstance(error, Exception):
                await transport.network.clean_up(claim.withdraw(transport))
            raise


class Claim:
    """A place in a lock's queue, which becomes the lock."""

    def __init__(self, name: str, body: dict[str, Any]) -> None:
        self.name = name
        self.ttl: float = body["ttl-ms"] / 1000
        self.process = process()
        self.status: dict[str, Any] = {}
        self.renew_at = -math.inf
        self.expires_at = -math.inf
        headers = {"Idempotency-Key": uuid.uuid4().hex}
        self._creation = Request("POST", f"{lock_path(name)}/claims", body, headers=headers)

    async def create(self, transport: Transport, deadline: float) -> None:
        """A claim whose response is lost expires by itself."""
        sent = now()
        self._update(sent, await transport.call(self._creation, deadline))

    async def wait_until_held(self, transport: Transport, deadline: float) -> None:
        # After a slow response, the holder would begin close to the end of its lease.
        while self.status["state"] != "held" or now() >= self.renew_at:
            grace = transport.timeout if self.status["state"] == "held" else 0
            if (left := deadline + grace - now()) <= 0:
                raise Refused(
                    "lock-held", f"The lock `{self.name}` was not available in time. Try again later"
                )
            wait = min(left, self.ttl / 4, POLL_MAX)
            await self.renew(transport, wait, deadline + grace + WITHDRAWAL_TIMEOUT)

    async def renew(self, transport: Transport, wait: float = 0, deadline: float = math.inf) -> None:
        """Tries briefly, so that a silent member leaves time to ask another one."""
        sent = now()
        request = Request(
            "POST", f"{self._path()}/renew", query={"wait-ms": math.ceil(wait * 1000)}, wait=wait
        )
        with contextlib.suppress(Unavailable):
            self._update(sent, await transport.call(request, min(deadline, sent + wait + self.ttl / 5)))

    async def withdraw(self, transport: Transport) -> None:
        """Ends a claim that the application has not used. If its id is unknown, the same request finds it."""
        deadline = now() + min(WITHDRAWAL_TIMEOUT, transport.timeout)
        with contextlib.suppress(NotApplied):
            if not self.status:
                await self.create(transport, deadline)
            await self.release(transport, False, deadline)

    async def release(self, transport: Transport, has_failed: bool, deadline: float) -> None:
        """Ends the claim. If no member responds, it expires."""
        if self.process == process():
            request = Request("DELETE", self._path(), query={"failed": str(has_failed).lower()})
            with contextlib.suppress(NotApplied):
                await transport.call(request, deadline)

    def _path(self) -> str:
        return f"{self._creation.path}/{self.status['claim']}"

    def _update(self, sent: float, status: dict[str, Any]) -> None:
        remaining: float = status["remaining-ms"] / 1000
        self.status = status
        self.renew_at = sent + remaining / 3
        self.expires_at = sent + remaining * USABLE
