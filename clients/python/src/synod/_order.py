"""Orders: transactions and sagas that take effect at most once, however often they are requested.

A request of an earlier call, perhaps by another process, may still be on its way and execute the order. So a
failure counts as not applied only if it holds for all such requests.
"""

import hashlib
import json
from dataclasses import dataclass
from typing import Any

from ._errors import NotApplied, OrderReused, Refused
from ._text import checked_name, milliseconds, segment
from ._transport import Request, Transport, unknown_outcome

# Size of the longest id or fingerprint that the cluster stores, in bytes.
NAME_BYTES_MAX = 255
# Codes of plans that can never run.
INVALID = ("malformed", "operation", "plan", "ttl")


@dataclass(frozen=True)
class Order:
    id: str
    fingerprint: str
    retention_ms: int | None

    def to_json(self) -> dict[str, object]:
        return {"id": self.id, "fingerprint": self.fingerprint, "retention-ms": self.retention_ms}

    async def find(self, transport: Transport, deadline: float) -> Any:
        """Returns the outcome of the order's transaction, or None if it has none so far."""
        try:
            stored = await transport.call(Request("GET", f"/v1/orders/{segment(self.id)}"), deadline)
        except NotApplied as error:
            if isinstance(error, Refused) and error.code == "order-unknown":
                return None
            if isinstance(error, Refused) and error.code == "order-reused":
                raise self._reused(error.message) from None
            raise unknown_outcome(f"cannot read the order `{self.id}`: {error}") from error

        if stored["fingerprint"] != self.fingerprint or "transaction" not in stored:
            raise self._reused(
                "it exists with other arguments, and may have taken effect. Find out what it has done, "
                "because another id would run the work in addition"
            )
        return stored["transaction"]

    async def submit(self, transport: Transport, request: Request, deadline: float) -> Any:
        try:
            return await transport.call(request, deadline)
        except Refused as refusal:
            if refusal.code == "order-reused":
                raise self._reused(refusal.message) from None
            raise

    async def start_saga(self, transport: Transport, request: Request, deadline: float) -> Any:
        try:
            return await self.submit(transport, request, deadline)
        except NotApplied as error:
            # Without a fingerprint, all requests for the order have this plan.
            if isinstance(error, Refused) and error.code in INVALID and not self.fingerprint:
                raise
            self.check_conclusive(error)
            raise

    def check_conclusive(self, error: NotApplied) -> None:
        """Raises `OutcomeUnknown` for a failure that is not stored, unless the caller has lost its lock."""
        if not (isinstance(error, Refused) and error.code == "sequencer-stale"):
            why = f"{error}; but another request may still execute the order `{self.id}`"
            raise unknown_outcome(why) from error

    def _reused(self, why: str) -> OrderReused:
        return OrderReused(f"The order id `{self.id}` is taken: {why}.")


def make_order(order_id: str | None, fingerprint: object, retention: float | None) -> Order | None:
    if order_id is None:
        if fingerprint is not None or retention is not None:
            raise ValueError("A fingerprint or a retention belongs to an order. Pass an `order_id` too.")
        return None
    if not 0 < len(checked_name(order_id).encode()) <= NAME_BYTES_MAX:
        raise ValueError(f"The order id is empty or too long. Use 1 to {NAME_BYTES_MAX} bytes.")
    return Order(order_id, encode_fingerprint(fingerprint), milliseconds(retention))


def encode_fingerprint(fingerprint: object) -> str:
    """Keeps a short string as it is, so that clients in other languages can send the same."""
    if fingerprint is None:
        return ""
    if isinstance(fingerprint, str) and len(fingerprint.encode()) <= NAME_BYTES_MAX:
        return fingerprint
    try:
        data = (
            fingerprint
            if isinstance(fingerprint, bytes)
            else json.dumps(fingerprint, sort_keys=True).encode()
        )
    except TypeError as error:
        raise TypeError(f"The fingerprint is invalid ({error}). Use a string, bytes or JSON.") from None
    return hashlib.sha256(data).hexdigest()
