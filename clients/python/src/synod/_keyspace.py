"""Reads and writes of single keys."""

import threading
import uuid
from collections.abc import Iterator
from dataclasses import dataclass
from typing import Any, Literal

from ._errors import Refused, Unavailable
from ._text import Value, decode, encode, segment
from ._transport import Effect, Transport, back_off, now

Consistency = Literal["linearizable", "sequential", "causal", "eventual"]


@dataclass(frozen=True)
class Siblings:
    """Concurrent values of a key, and the context of a write that replaces them."""

    values: list[str]
    context: str | None


class Keyspace:
    """A session with a keyspace, from `Client.keyspace`.

    Unless the level is eventual, reads include the session's writes and never go back in time, even after a
    failover. That needs an order of the calls, so threads that share this object take turns.
    """

    def __init__(
        self,
        transport: Transport,
        name: str,
        consistency: Consistency | None,
        session: str | None,
        sequencer: str | None,
    ) -> None:
        self.name = name
        self.session = session
        """Token with which another client can continue this session."""
        self._transport = transport
        self._consistency = consistency
        self._sequencer = sequencer
        self._mutex = threading.Lock()
        self._is_weak = False

    def get(self, key: str) -> str | None:
        """Returns the value of a key, or None if it does not exist."""
        value: str | None = decode(self._read(f"keys/{segment(key)}")["value"])
        return value

    def put(self, key: str, value: Value) -> None:
        """Sets the value of a key."""
        self._write(key, {"value": encode(value)})

    def delete(self, key: str) -> None:
        """Deletes a key, if it exists."""
        self._write(key, {"value": None})

    def scan(self, prefix: str = "") -> Iterator[tuple[str, str]]:
        """Yields the keys with a prefix and their values in order, fetching one page at a time.

        In a linearizable or sequential keyspace, all pages show one state, unless the level is eventual.
        Counters, sets and siblings are left out.
        """
        after = None
        while True:
            page = self._read("keys", prefix=prefix, after=after, limit="1000")
            for entry in page["keys"]:
                if entry.get("kind", "register") == "register":
                    yield decode(entry["key"]), decode(entry["value"])
            if not page["more"]:
                return
            after = page["next"]

    def counter(self, key: str) -> int:
        """Returns a counter of a causal or eventual keyspace."""
        return int(self._read(f"keys/{segment(key)}", kind="counter")["value"] or 0)

    def increment(self, key: str, by: int = 1) -> None:
        """Adds to a counter."""
        self._write(key, {"kind": "counter", "add": by})

    def elements(self, key: str) -> set[str]:
        """Returns a set of a causal or eventual keyspace."""
        return {decode(element) for element in self._read(f"keys/{segment(key)}", kind="set")["elements"]}

    def insert(self, key: str, element: Value) -> None:
        """Inserts an element into a set."""
        self._write(key, {"kind": "set", "insert": [encode(element)]})

    def remove(self, key: str, element: Value) -> None:
        """Removes an element from a set. A concurrent insertion wins."""
        self._write(key, {"kind": "set", "remove": [encode(element)]})

    def siblings(self, key: str) -> Siblings:
        """Returns the concurrent values of a key in a causal or eventual keyspace."""
        found = self._read(f"keys/{segment(key)}", kind="siblings")
        return Siblings([decode(value) for value in found["values"]], found.get("context"))

    def replace(self, key: str, seen: Siblings, value: Value) -> None:
        """Replaces the siblings that a read has returned. Concurrent values stay."""
        self._write(key, {"kind": "siblings", "value": encode(value), "context": seen.context})

    def _read(self, path: str, **parameters: str | None) -> Any:
        parameters["consistency"] = self._consistency
        query = "&".join(f"{name}={segment(value)}" for name, value in parameters.items() if value)
        return self._call("GET", f"{path}?{query}", None, Effect.NONE, now() + self._transport.timeout)

    def _write(self, key: str, body: dict[str, object]) -> None:
        path = f"keys/{segment(key)}"
        deadline = now() + self._transport.timeout
        conflicts = 0
        while not self._is_weak:
            try:
                self._call("PUT", path, body, Effect.IDEMPOTENT, deadline)
                return
            except Refused as refusal:
                if refusal.code == "idempotency-not-here":
                    self._is_weak = True
                elif refusal.code == "locked":
                    # The refusal is the outcome of that idempotency key, so the retry gets a new one.
                    conflicts += 1
                    back_off(conflicts, deadline)
                    if now() >= deadline:
                        raise
                else:
                    raise
        self._call("PUT", path, body, Effect.EACH_TIME, deadline)

    def _call(self, method: str, path: str, body: object, effect: Effect, deadline: float) -> Any:
        if not self._mutex.acquire(timeout=max(0, deadline - now())):
            raise Unavailable("Other threads have used the session until the deadline. Give each its own.")
        try:
            headers = {
                "Synod-Session": self.session,
                "Synod-Sequencer": None if effect is Effect.NONE else self._sequencer,
                "Idempotency-Key": uuid.uuid4().hex if effect is Effect.IDEMPOTENT else None,
            }
            path = f"/v1/keyspaces/{segment(self.name)}/{path}"
            response = self._transport.call(
                method, path, body, effect=effect, headers=headers, deadline=deadline
            )
            self.session = response.get("session", self.session)
            return response
        finally:
            self._mutex.release()
