"""Optimistic transactions, as in FoundationDB.

The first read chooses a snapshot, and all others read the same one. Writes are buffered. The commit has a
condition `unchanged` for every key and prefix that was read, so the transaction is serialized at its commit.
One that only reads is serialized at its snapshot.
"""

import json
import uuid
from collections import defaultdict
from collections.abc import Callable
from typing import Any, TypeVar, cast

from ._callbacks import completed
from ._errors import Aborted, Refused
from ._text import Value, decode, encode, to_text
from ._transport import Effect, Transport, back_off, now

T = TypeVar("T")

ORDER_MARKERS = "order-markers"
"""Keyspace with the outcome of each order id."""

# Number of keys that a scan asks for at once. It is reduced if their values exceed a response.
PAGE_KEYS = 1000


class Conflict(Aborted):
    """An abort after which a new attempt may commit."""


class Transaction:
    """One attempt of `Client.transact`. Reads see one snapshot, and the attempt's own writes."""

    def __init__(self, transport: Transport, deadline: float) -> None:
        self._transport = transport
        self._deadline = deadline
        self._is_open = True
        self._version: str | None = None
        self._keys: defaultdict[str, set[str]] = defaultdict(set)
        self._prefixes: defaultdict[str, set[str]] = defaultdict(set)
        self._writes: defaultdict[str, dict[str, str | None]] = defaultdict(dict)
        self._enlisted: defaultdict[str, list[object]] = defaultdict(list)

    def get(self, keyspace: str, key: str) -> str | None:
        """Returns the value of a key, or None if it does not exist."""
        if key in self._writes.get(keyspace, {}):
            return self._writes[keyspace][key]
        value: str | None = decode(self._read(keyspace, {"get": {"key": key}}))
        self._keys[keyspace].add(key)
        return value

    def scan(self, keyspace: str, prefix: str = "") -> dict[str, str]:
        """Returns all keys with a prefix in order. Any change among them is a conflict, even a new key."""
        found: dict[str, str | None] = {}
        scan = {"prefix": prefix}
        limit = PAGE_KEYS
        while True:
            try:
                page = self._read(keyspace, {"scan": {**scan, "limit": limit}})
            except Aborted as abort:
                if abort.code != "too-much" or limit == 1:
                    raise
                limit = max(1, limit // 4)
                continue
            found.update((pair["key"], decode(pair["value"])) for pair in page["keys"])
            if not page["more"]:
                break
            scan["after"] = page["next"]

        self._prefixes[keyspace].add(prefix)
        found.update(self._writes.get(keyspace, {}))
        return {
            key: value for key, value in sorted(found.items()) if key.startswith(prefix) and value is not None
        }

    def put(self, keyspace: str, key: str, value: Value) -> None:
        """Sets the value of a key at the commit."""
        self._check_open()
        self._writes[keyspace][key] = to_text(value)

    def delete(self, keyspace: str, key: str) -> None:
        """Deletes a key at the commit."""
        self._check_open()
        self._writes[keyspace][key] = None

    def enlist(self, participant: str, work: object) -> None:
        """Adds work to the commit: JSON for a service, SQL for a database, or an operation such as `add`.

        It runs after the puts and deletes, and this transaction's reads do not see it.
        """
        self._check_open()
        self._enlisted[participant].append(json.loads(json.dumps(work)))

    def _check_open(self) -> None:
        if not self._is_open:
            raise RuntimeError("The transaction has ended. Use it only inside of its function.")

    def _read(self, keyspace: str, operation: object) -> Any:
        self._check_open()
        request = {"branches": [{"participant": keyspace, "work": [operation]}], "at": self._version}
        outcome = self._send(request, Effect.NONE, {})
        self._version = self._version or outcome["version"]
        return outcome["answers"][keyspace][0]

    def _commit(self, sequencer: str | None) -> None:
        if not self._writes and not self._enlisted:
            return
        work: defaultdict[str, list[object]] = defaultdict(list)
        for field, reads in (("key", self._keys), ("prefix", self._prefixes)):
            for keyspace, names in reads.items():
                work[keyspace] += (
                    {"unchanged": {field: name, "since": self._version}} for name in sorted(names)
                )
        for keyspace, writes in self._writes.items():
            for key, value in writes.items():
                work[keyspace].append(
                    {"delete": {"key": key}}
                    if value is None
                    else {"put": {"key": key, "value": encode(value)}}
                )
        for participant, enlisted in self._enlisted.items():
            work[participant] += enlisted

        request = {"branches": [{"participant": name, "work": items} for name, items in work.items()]}
        self._send(
            request, Effect.IDEMPOTENT, {"Idempotency-Key": uuid.uuid4().hex, "Synod-Sequencer": sequencer}
        )

    def _send(self, request: object, effect: Effect, headers: dict[str, str | None]) -> Any:
        try:
            outcome = self._transport.call(
                "POST", "/v1/transactions", request, effect=effect, headers=headers, deadline=self._deadline
            )
        except Refused as refusal:
            if refusal.code == "too-old":
                raise Conflict(refusal.code, refusal.message) from None
            raise
        if outcome["decision"] != "commit":
            raise (Conflict if outcome["retry"] else Aborted)(outcome["code"], outcome["why"])
        return outcome


def transact(
    transport: Transport,
    function: Callable[[Transaction], T],
    order_id: str | None,
    sequencer: str | None,
    deadline: float,
) -> T:
    conflicts = 0
    while True:
        tx = Transaction(transport, deadline)
        try:
            if order_id is not None:
                return attempt_order(tx, function, order_id, sequencer)
            result = completed(function(tx))
            tx._commit(sequencer)
            return result
        except Conflict as conflict:
            conflicts += 1
            back_off(conflicts, deadline)
            if now() >= deadline:
                raise Aborted(conflict.code, conflict.message) from None
        finally:
            tx._is_open = False


def attempt_order(
    tx: Transaction, function: Callable[[Transaction], T], order_id: str, sequencer: str | None
) -> T:
    if (marker := read_marker(tx, order_id)) is not None:
        outcome = json.loads(marker)
        if "aborted" in outcome:
            raise Aborted(outcome["aborted"]["code"], outcome["aborted"]["message"])
        return cast(T, outcome["result"])

    result = completed(function(tx))
    marker = json.dumps({"result": result}, allow_nan=False)
    if json.loads(marker)["result"] != result:
        raise TypeError(
            "The result of an order is stored as JSON, which would change it. Use lists and string keys."
        )
    tx.put(ORDER_MARKERS, order_id, marker)
    try:
        tx._commit(sequencer)
    except Conflict:
        raise
    except Aborted as abort:
        # The commit of a crashed client may have caused this abort, or may still be on its way. So the abort
        # is the order's outcome only once it is in the marker, and only if the reads still hold.
        tx._writes.clear()
        tx._enlisted.clear()
        tx.put(
            ORDER_MARKERS, order_id, json.dumps({"aborted": {"code": abort.code, "message": abort.message}})
        )
        tx._commit(sequencer)
        raise
    return result


def read_marker(tx: Transaction, order_id: str) -> str | None:
    try:
        return tx.get(ORDER_MARKERS, order_id)
    except Refused as refusal:
        if refusal.code not in ("participant-unknown", "keyspace-unknown"):
            raise
    try:
        tx._transport.call(
            "PUT", f"/v1/keyspaces/{ORDER_MARKERS}", {"model": "linearizable"}, deadline=tx._deadline
        )
    except Refused as refusal:
        advice = (
            f"Order ids need the linearizable keyspace `{ORDER_MARKERS}`. Ask an administrator to create it"
        )
        raise Refused(refusal.code, f"{advice}: {refusal.message}") from None
    return tx.get(ORDER_MARKERS, order_id)
