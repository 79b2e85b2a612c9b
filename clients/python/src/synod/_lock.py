"""Locks with automatic renewal.

The client counts its lease from the moment at which it sent the last successful renewal. The leader counts
from a later moment, so the client gives the lock up before it can pass on.
"""

import contextlib
import math
import threading
import uuid
from collections.abc import Iterator
from typing import Any

from ._errors import LockLost, NotApplied, Refused, Unavailable
from ._text import segment
from ._transport import Transport, now

# Part of the lease that the holder uses. The rest covers clock drift and the time to stop its work.
USABLE = 0.9
# Longest time for which one request waits in the queue, in seconds.
POLL_MAX = 10.0
# Interval at which the renewing thread reads the clock, in seconds.
TICK = 0.05


class Claim:
    """A place in a lock's queue, which becomes the lock."""

    def __init__(self, transport: Transport, name: str, request: dict[str, Any]) -> None:
        claims = f"/v1/locks/{segment(name)}/claims"
        self.transport = transport
        self.ttl: float = request["ttl-ms"] / 1000
        sent = now()
        # A claim whose response is lost expires by itself.
        self.update(
            sent, transport.call("POST", claims, request, headers={"Idempotency-Key": uuid.uuid4().hex})
        )
        self.path = f"{claims}/{self.status['claim']}"

    def update(self, sent: float, status: dict[str, Any]) -> None:
        remaining: float = status["remaining-ms"] / 1000
        self.status = status
        self.renew_at = sent + remaining / 3
        self.expires_at = sent + remaining * USABLE

    def renew(self, wait: float = 0, deadline: float = math.inf) -> None:
        """Tries briefly, so that a silent member leaves time to ask another one."""
        sent = now()
        path = f"{self.path}/renew?wait-ms={round(wait * 1000)}"
        deadline = min(deadline, sent + wait + self.ttl / 5)
        with contextlib.suppress(Unavailable):
            self.update(sent, self.transport.call("POST", path, deadline=deadline, wait=wait))

    def release(self, has_failed: bool) -> None:
        """Ends the claim. If no member responds, it expires."""
        deadline = now() + min(self.ttl, self.transport.timeout)
        with contextlib.suppress(NotApplied):
            self.transport.call("DELETE", f"{self.path}?failed={str(has_failed).lower()}", deadline=deadline)


class Lock:
    """A lock that this client has acquired, from `Client.lock`."""

    def __init__(self, claim: Claim) -> None:
        self.sequencer: str = claim.status["sequencer"]
        """Proof of this holder. A write with it takes effect only while the lock is held."""
        self.fencing_token = int(claim.status["generation"])
        """Number that grows whenever the lock changes from free to held, for resources outside of Synod."""
        self.lost = threading.Event()
        """Set once the lock may pass to another client. That is final."""
        self._claim = claim

    @property
    def held(self) -> bool:
        """True if the lease lasts. It reads the clock, so it is right even just after a pause."""
        if now() >= self._claim.expires_at:
            self.lost.set()
        return not self.lost.is_set()

    def _keep(self) -> None:
        try:
            while not self.lost.wait(TICK) and self.held:
                if now() >= self._claim.renew_at:
                    self._claim.renew(deadline=self._claim.expires_at)
        except Refused:
            pass  # The claim has ended, or this user may no longer renew it.
        finally:
            self.lost.set()


@contextlib.contextmanager
def hold(transport: Transport, name: str, request: dict[str, Any], wait: float) -> Iterator[Lock]:
    claim = acquire(transport, name, request, now() + wait)
    lock = Lock(claim)
    has_failed = True
    try:
        threading.Thread(target=lock._keep, name="synod-lock", daemon=True).start()
        yield lock
        if not lock.held:
            raise LockLost(f"The lock `{name}` was lost. Check the work that did not use its sequencer.")
        has_failed = False
    finally:
        lock.lost.set()
        claim.release(has_failed)


def acquire(transport: Transport, name: str, request: dict[str, Any], deadline: float) -> Claim:
    while True:
        try:
            claim = Claim(transport, name, request)
            with contextlib.ExitStack() as on_error:
                on_error.callback(claim.release, False)
                # After a slow response, the holder would begin close to the end of its lease.
                while claim.status["state"] != "held" or now() >= claim.renew_at:
                    grace = transport.timeout if claim.status["state"] == "held" else 0
                    if (left := deadline + grace - now()) <= 0:
                        raise Refused(
                            "lock-held", f"The lock `{name}` was not available in time. Try again later"
                        )
                    claim.renew(wait=min(left, claim.ttl / 4, POLL_MAX))
                on_error.pop_all()
            return claim
        except Refused as refusal:
            # A claim that has expired in the queue is made again.
            if refusal.code != "claim-unknown" or now() >= deadline:
                raise
