"""Results that exist only once a transaction has committed."""

import json
from dataclasses import dataclass, field
from typing import Any, Generic, TypeVar, cast

T = TypeVar("T")

# Only field of the object that stands for a `Pending` in the stored result of an order.
MARK = "$synod-pending"


@dataclass(frozen=True)
class Pending(Generic[T]):
    """The result of a participant, or the id of a saga.

    Return it from the transaction's function, and read `result` after the commit. An order can store it as a
    part of its result.
    """

    _participant: str | None
    """None for the transaction's saga."""
    _outcome: dict[str, Any] = field(compare=False, repr=False)
    """Empty until the attempt has committed."""

    @property
    def result(self) -> T:
        """The result. It raises `RuntimeError` unless the attempt that has created this has committed."""
        if not self._outcome:
            raise RuntimeError("There is no result before the commit. Return this from the function.")
        if self._participant is None:
            return cast(T, self._outcome["saga"])
        results = self._outcome["answers"] | self._outcome.get("results", {})
        return cast(T, results.get(self._participant))


def storable(result: object) -> object:
    """Returns the result of an order's function as JSON, unless a later call would get a different one."""

    def mark(pending: object) -> object:
        if not isinstance(pending, Pending):
            raise TypeError
        return {MARK: pending._participant}

    def parse_integer(digits: str) -> int | None:
        return int(digits) if -(2**63) <= int(digits) < 2**64 else None

    try:
        stored = json.loads(json.dumps(result, allow_nan=False, default=mark), parse_int=parse_integer)
        if stored_result({"result": stored}) == result:
            return stored
    except (TypeError, ValueError):
        pass
    raise TypeError(
        f"Nothing was written, because an order stores its result as JSON, which changes {result!r:.80}. "
        "Return only None, booleans, 64-bit numbers, strings, lists, and dictionaries with string keys."
    )


def stored_result(outcome: dict[str, Any]) -> Any:
    """Returns the result of an order. Each `Pending` in it refers to this outcome."""

    def revive(fields: dict[str, Any]) -> object:
        return Pending(fields[MARK], outcome) if list(fields) == [MARK] else fields

    return json.loads(json.dumps(outcome.get("result")), object_hook=revive)
