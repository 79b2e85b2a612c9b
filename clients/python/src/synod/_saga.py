"""Plans of sagas."""

import math
from collections.abc import Mapping, Sequence
from datetime import datetime
from typing import Any, Self

from ._text import Value, encode, milliseconds

Work = dict[str, Any]


class Reference:
    """A key, a value or an amount that depends on the output of an earlier step, from `output`.

    Join it with text by `+`, as in `"ticket/" + output("pay/receipt")`. Subtract it with `-output("take/0")`.
    """

    def __init__(self, pieces: list[object], is_negated: bool = False) -> None:
        self._pieces = pieces
        self._is_negated = is_negated

    def __add__(self, other: "str | bytes | Reference") -> "Reference":
        return Reference(pieces_of(self) + pieces_of(other))

    def __radd__(self, other: str | bytes) -> "Reference":
        return Reference(pieces_of(other) + pieces_of(self))

    def __neg__(self) -> "Reference":
        return Reference(self._pieces, not self._is_negated)

    def __str__(self) -> str:
        raise TypeError('An output is not known until the saga runs. Join it with +: "text" + output(...).')


def output(path: str) -> Reference:
    """Refers to a step's output, or with a JSON Pointer to a part of it: "pay" or "pay/receipt".

    Only operations on keyspaces can use it. A service receives all outputs in the field `given`.
    """
    return Reference([{"output": path}])


def post(path: str, body: Mapping[str, object] | None = None) -> Work:
    """Returns a request to an HTTP service."""
    return {"post": {"path": path, "body": dict(body or {})}}


def get(key: str | Reference) -> Work:
    """Returns an operation that reads a key. The first value that a step reads is its output "STEP/0"."""
    return {"get": {"key": operand(key)}}


def put(key: str | Reference, value: Value | Reference, *, ttl: float | None = None) -> Work:
    """Returns an operation that sets a key of a keyspace, which expires after `ttl` seconds."""
    expiry = {} if ttl is None else {"ttl-ms": milliseconds(ttl)}
    return {"put": {"key": operand(key), "value": operand(value), **expiry}}


def delete(key: str | Reference) -> Work:
    """Returns an operation that deletes a key."""
    return {"delete": {"key": operand(key)}}


def add(key: str | Reference, by: int | Reference, *, at_least: int | None = None) -> Work:
    """Returns an operation that adds to an existing number. It is refused if the sum is too low."""
    return {"add": {"key": operand(key), "by": amount(by), "at-least": at_least}}


def expect(key: str | Reference, value: Value | Reference | None) -> Work:
    """Returns an operation that is refused unless the key has this value, or is absent for None."""
    return {"expect": {"key": operand(key), "value": None if value is None else operand(value)}}


class Saga:
    """The plan of a saga, for `Client.start_saga`."""

    def __init__(self, name: str) -> None:
        self.name = name
        self.steps: list[dict[str, object]] = []

    def step(
        self,
        name: str,
        service: str,
        action: Work | list[Work],
        compensation: Work | list[Work] | None = None,
        *,
        after: Sequence[str] | None = None,
        pivot: bool = False,
        waits_for_person: bool = False,
        timeout: float | None = None,
        deadline: float | None = None,
    ) -> Self:
        """Adds a step at a service or a keyspace. It follows the previous step, unless `after` is given.

        Once the `pivot` is done the saga cannot be undone, so only earlier steps need a compensation.
        `timeout` limits one attempt, and `deadline` all of them, in seconds. A step that `waits_for_person`
        starts only after `approve_step`, and a `deadline` also limits that wait.
        """
        fields: dict[str, object] = {
            "service": service,
            "action": wrap(action),
            "compensation": None if compensation is None else wrap(compensation),
            "waits-for-person": waits_for_person,
            "timeout-ms": None if timeout is None else round(timeout * 1000),
            "deadline-ms": None if deadline is None else round(deadline * 1000),
        }
        return self._append(name, fields, after, pivot)

    def wait(
        self,
        name: str,
        seconds: float | None = None,
        *,
        until: datetime | None = None,
        after: Sequence[str] | None = None,
        pivot: bool = False,
    ) -> Self:
        """Adds a step that waits for some seconds, or until a time with a time zone."""
        if seconds is not None and until is None:
            if not 0 <= seconds < math.inf:
                raise ValueError(f"The wait {seconds} is invalid. Use zero or more seconds.")
            return self._append(name, {"wait-ms": math.ceil(seconds * 1000)}, after, pivot)
        if until is None or seconds is not None:
            raise TypeError("Pass either `seconds` or `until`.")
        if until.utcoffset() is None:
            raise ValueError("`until` has no time zone. Add one, for example with `astimezone()`.")
        return self._append(name, {"wait-until-ms": math.ceil(until.timestamp() * 1000)}, after, pivot)

    def approval(
        self, name: str, *, deadline: float, after: Sequence[str] | None = None, pivot: bool = False
    ) -> Self:
        """Adds a step that waits for `approve_step`, whose value is its output.

        The saga is compensated by `refuse_step`, or if nobody approves within `deadline` seconds.
        """
        fields: dict[str, object] = {"waits-for-person": True, "deadline-ms": round(deadline * 1000)}
        return self._append(name, fields, after, pivot)

    def _append(self, name: str, fields: dict[str, object], after: Sequence[str] | None, pivot: bool) -> Self:
        earlier = [step["name"] for step in self.steps[-1:]] if after is None else list(after)
        self.steps.append({"name": name, **fields, "after": earlier, "pivot": pivot})
        return self


def wrap(work: Work | list[Work]) -> Work:
    if isinstance(work, list):
        return {"ops": work}
    return work if "post" in work else {"ops": [work]}


def operand(value: Value | Reference) -> object:
    """Encodes a key or a value. `encode` refuses a dict, so data cannot pose as a reference."""
    if not isinstance(value, Reference):
        return encode(value)
    pieces = pieces_of(value)
    return pieces[0] if len(pieces) == 1 else {"join": pieces}


def pieces_of(value: str | bytes | Reference) -> list[object]:
    if isinstance(value, str | bytes):
        return [encode(value)]
    if not isinstance(value, Reference) or value._is_negated:
        raise TypeError("There is no arithmetic on outputs. Join them with text, or negate an amount.")
    return value._pieces


def amount(by: int | Reference) -> object:
    match by:
        case int():
            return by
        case Reference(_pieces=[dict(reference)]):
            return {**reference, "negated": by._is_negated}
    raise TypeError(f"Cannot add a {type(by).__name__}. Use an int, or a single output.")
