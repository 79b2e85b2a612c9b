"""The entry point."""

import math
import os
import socket
import ssl
import uuid
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Self, TypeVar

from ._errors import OutcomeUnknown, Refused, Unavailable
from ._keyspace import Consistency, Keyspace
from ._lock import Lock, hold
from ._saga import Saga, SagaOutcome
from ._text import segment
from ._transaction import Transaction, transact
from ._transport import Effect, Transport, now

T = TypeVar("T")

DEMO_ENDPOINTS = "127.0.0.1:23791,127.0.0.1:23792,127.0.0.1:23793"
# Time for which one request waits for the end of a saga, in seconds. A member that is cut off never sees it.
SAGA_POLL = 5


class Client:
    """A client of a cluster. Threads can share it, but a forked process needs its own."""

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
        if endpoints is None:
            endpoints = os.environ.get("SYNOD_ENDPOINTS", DEMO_ENDPOINTS)
            user = user or os.environ.get("SYNOD_USER")
            tls = tls or tls_from_environment()
        if not 0 < timeout < math.inf:
            raise ValueError("The timeout is invalid. Use a positive number of seconds.")
        self._transport = Transport(
            endpoints.split(",") if isinstance(endpoints, str) else endpoints, user, tls, timeout
        )

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def close(self) -> None:
        """Closes the idle connections."""
        self._transport.close()

    def create_keyspace(self, name: str, model: Consistency = "linearizable") -> Keyspace:
        """Creates a keyspace unless it exists with this model, and begins a session with it."""
        self._transport.call(
            "PUT", f"/v1/keyspaces/{segment(name)}", {"model": model}, effect=Effect.IDEMPOTENT
        )
        return self.keyspace(name)

    def keyspace(
        self,
        name: str,
        consistency: Consistency | None = None,
        *,
        session: str | None = None,
        sequencer: str | None = None,
    ) -> Keyspace:
        """Begins a session with a keyspace, or continues the one whose token is `session`.

        Reads use the keyspace's model, or the weaker level `consistency`. With a `sequencer`, writes take
        effect only while its lock is held.
        """
        return Keyspace(self._transport, name, consistency, session, sequencer)

    def transact(
        self,
        function: Callable[[Transaction], T],
        *,
        order_id: str | None = None,
        sequencer: str | None = None,
        timeout: float | None = None,
    ) -> T:
        """Runs a function as a strictly serializable transaction, and returns its result.

        After a conflict the function runs again, so it must have no other effects. If it raises an exception,
        nothing is written.

        At most one transaction with the same `order_id` commits, even across crashes. Later calls get its
        result, which must therefore be JSON. With a `sequencer`, it writes only while that lock is held.
        """
        deadline = now() + (self._transport.timeout if timeout is None else timeout)
        return transact(self._transport, function, order_id, sequencer, deadline)

    def start_saga(self, saga: Saga, *, order_id: str | None = None, sequencer: str | None = None) -> str:
        """Starts a saga, and returns its id. The cluster runs it to its end, even if this client crashes.

        The same `order_id` returns the same saga while the cluster keeps its outcome: by default, until 24
        hours after its end.
        """
        key = uuid.uuid4().hex if order_id is None else segment(order_id)
        headers = {"Idempotency-Key": key, "Synod-Sequencer": sequencer}
        plan = {"name": saga.name, "steps": saga.steps}
        return str(
            self._transport.call("POST", "/v1/sagas", plan, effect=Effect.IDEMPOTENT, headers=headers)["saga"]
        )

    def wait_for_saga(self, saga_id: str, *, timeout: float | None = None) -> SagaOutcome:
        """Waits until a saga has ended. Otherwise raises `OutcomeUnknown`, and the saga continues."""
        deadline = now() + (self._transport.timeout if timeout is None else timeout)
        path = f"/v1/sagas/{segment(saga_id)}?wait={SAGA_POLL}s"
        why = None
        while True:
            try:
                saga = self._transport.call("GET", path, deadline=deadline, wait=SAGA_POLL)
            except Refused as refusal:
                raise OutcomeUnknown(f"Cannot read the saga {saga_id}: {refusal}") from refusal
            except Unavailable as error:
                raise OutcomeUnknown(
                    f"The saga {saga_id} has no outcome yet ({why or 'timeout'}). Wait again."
                ) from error
            why = saga.get("why")
            if saga["state"] in ("done", "compensated"):
                outputs = {step["name"]: step["output"] for step in saga["steps"] if "output" in step}
                return SagaOutcome(saga["state"] == "done", why, outputs)

    def lock(
        self,
        name: str,
        *,
        shared: bool = False,
        wait: float = math.inf,
        ttl: float = 10,
        lock_delay: float = 0,
    ) -> AbstractContextManager[Lock]:
        """Holds a lock during a `with` block, and renews its lease of `ttl` seconds in the background.

        Raises `Refused` if the lock is not available within `wait` seconds, and `LockLost` at the end of a
        block that has outlasted it. After a loss or an exception, nobody gets it for `lock_delay` seconds.
        """
        if ttl < 1:
            raise ValueError("The lease is too short to be renewed. Use a ttl of at least one second.")
        request = {
            "mode": "shared" if shared else "exclusive",
            "ttl-ms": round(ttl * 1000),
            "lock-delay-ms": round(lock_delay * 1000),
            "label": f"{socket.gethostname():.64}, pid {os.getpid()}",
            "queue": wait > 0,
        }
        return hold(self._transport, name, request, wait)


def tls_from_environment() -> ssl.SSLContext | None:
    authorities = os.environ.get("SYNOD_CACERT")
    certificate = os.environ.get("SYNOD_CERT")
    if not authorities and not certificate:
        return None
    context = ssl.create_default_context(cafile=authorities)
    if certificate:
        context.load_cert_chain(certificate, os.environ.get("SYNOD_KEY"))
    return context
