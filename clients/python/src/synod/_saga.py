"""Plans of sagas."""

from collections.abc import Mapping, Sequence
from typing import Any, Self

from ._text import Value, encode

Work = dict[str, Any]


def post(path: str, body: Mapping[str, object] | None = None) -> Work:
    """Returns a request to an HTTP service."""
    return {"post": {"path": path, "body": dict(body or {})}}


def put(key: str, value: Value) -> Work:
    """Returns an operation that sets a key of a keyspace."""
    return {"put": {"key": key, "value": encode(value)}}


def delete(key: str) -> Work:
    """Returns an operation that deletes a key."""
    return {"delete": {"key": key}}


def add(key: str, by: int, *, at_least: int | None = None) -> Work:
    """Returns an operation that adds to an existing number. It is refused if the sum is too low."""
    return {"add": {"key": key, "by": by, "at-least": at_least}}


def expect(key: str, value: Value | None) -> Work:
    """Returns an operation that is refused unless the key has this value, or is absent for None."""
    return {"expect": {"key": key, "value": None if value is None else encode(value)}}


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
        starts only after `approve_step`.
        """
        self.steps.append(
            {
                "name": name,
                "service": service,
                "action": wrap(action),
                "compensation": None if compensation is None else wrap(compensation),
                "after": [step["name"] for step in self.steps[-1:]] if after is None else list(after),
                "pivot": pivot,
                "waits-for-person": waits_for_person,
                "timeout-ms": None if timeout is None else round(timeout * 1000),
                "deadline-ms": None if deadline is None else round(deadline * 1000),
            }
        )
        return self


def wrap(work: Work | list[Work]) -> Work:
    if isinstance(work, list):
        return {"ops": work}
    return work if "post" in work else {"ops": [work]}
