"""Sagas that have started: their state, and interventions."""

import contextlib
from collections.abc import Callable
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import Any, Literal

from ._errors import NotApplied, OutcomeUnknown, Refused
from ._network import now
from ._text import milliseconds, segment
from ._transport import Effect, Request, Transport, margin

SagaState = Literal["running", "compensating", "paused", "done", "compensated"]
StepState = Literal["pending", "paused", "started", "done", "refused", "undoing", "undone"]

# Time for which one request waits for the end of a saga, in seconds. A member that is cut off never sees it.
POLL = 5.0


@dataclass(frozen=True)
class StepError:
    """A failed attempt of a step's action or compensation."""

    step: str
    why: str
    status: int | None
    """Status of the service's response, if there was one."""
    attempt: int
    time: datetime


@dataclass(frozen=True)
class SagaStatus:
    """The state of a saga and of its steps."""

    id: str
    name: str
    state: SagaState
    why: str | None
    """Reason for the compensation, the pause or the delay."""
    stuck: bool
    """True if it needs an operator."""
    restored: bool
    """True while it is suspended after a restore or a recovery."""
    steps: dict[str, StepState]
    """States by the names of their steps. A step that waits for approval is `paused`."""
    outputs: dict[str, Any]
    """Outputs by the names of their steps."""
    order_id: str | None = None
    user: str | None = None
    """User who started it."""
    began: datetime | None = None
    ended: datetime | None = None
    last_error: StepError | None = None
    """The latest recorded failure, even if its step has succeeded since."""
    plan: dict[str, Any] = field(default_factory=dict, repr=False)
    """Steps by their names, as the HTTP API takes them. Their `action` and `compensation` have the inputs. It
    is empty in a list, and after the saga's history has expired."""

    @property
    def done(self) -> bool:
        """True if all steps have taken effect."""
        return self.state == "done"


def decode_status(saga: Any) -> SagaStatus:
    return SagaStatus(
        id=saga["saga"],
        name=saga["name"],
        state=saga["state"],
        why=saga.get("why"),
        stuck=saga["stuck"],
        restored=saga.get("restored", False),
        steps={step["name"]: step["state"] for step in saga["steps"]},
        outputs={step["name"]: step["output"] for step in saga["steps"] if "output" in step},
        order_id=saga.get("order-id"),
        user=saga.get("user"),
        began=decode_time(saga["began-ms"]),
        ended=decode_time(saga["ended-ms"]) if "ended-ms" in saga else None,
        last_error=decode_error(saga["last-error"]) if "last-error" in saga else None,
        plan={step["name"]: step for step in saga.get("plan", [])},
    )


def decode_error(event: Any) -> StepError:
    time = decode_time(event["time-ms"])
    return StepError(event["step"], event["why"], event.get("status"), event["attempt"], time)


def decode_time(time_ms: int) -> datetime:
    return datetime.fromtimestamp(time_ms / 1000, UTC)


async def read_status(transport: Transport, saga_id: str, deadline: float, wait: float = 0) -> SagaStatus:
    request = Request("GET", saga_path(saga_id), query={"wait": f"{milliseconds(wait)}ms"}, wait=wait)
    return decode_status(await transport.call(request, deadline))


async def wait_for_end(transport: Transport, saga_id: str, deadline: float) -> SagaStatus:
    last_start = deadline - margin(deadline - now())
    while True:
        try:
            saga = await read_status(transport, saga_id, deadline, max(0, min(POLL, last_start - now())))
        except NotApplied as error:
            raise OutcomeUnknown(f"Cannot read the saga {saga_id}: {error}") from error
        if saga.state in ("done", "compensated"):
            return saga
        if now() >= last_start:
            raise OutcomeUnknown(f"The saga {saga_id} has not ended ({saga.why or saga.state}). Wait again.")


async def intervene(
    transport: Transport, saga_id: str, action: str, is_applied: Callable[[SagaStatus], bool]
) -> None:
    """The cluster refuses a second intervention, so the saga's state decides if an earlier one has worked."""
    deadline = transport.begin()
    saga = await read_status(transport, saga_id, deadline)
    if is_applied(saga):
        return
    if saga.restored and action != "resume":
        # Any intervention would end the suspension, although steps may have run since the backup.
        raise Refused("not-paused", f"The saga {saga_id} is suspended after a restore. Check and resume it")

    request = Request("POST", f"{saga_path(saga_id)}/{action}", effect=Effect.IDEMPOTENT)
    try:
        await transport.call(request, deadline)
    except (Refused, OutcomeUnknown):
        with contextlib.suppress(NotApplied):
            if is_applied(await read_status(transport, saga_id, deadline)):
                return
        raise


async def decide(
    transport: Transport, saga_id: str, step: str, action: str, body: dict[str, object] | None
) -> None:
    """Ends the wait of a step. The cluster accepts a repetition."""
    path = f"{saga_path(saga_id)}/steps/{segment(step)}/{action}"
    await transport.call(Request("POST", path, body, effect=Effect.IDEMPOTENT), transport.begin())


def saga_path(saga_id: str) -> str:
    return f"/v1/sagas/{segment(saga_id)}"
