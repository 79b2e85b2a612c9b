"""Executes the requests of `round_trip.rs` with the Python client. Requests and results are JSON lines."""

import base64
import json
import sys

import synod


def write(db: synod.Client, key: str, value: bytes, ttl: float | None, in_transaction: bool) -> None:
    if in_transaction:
        db.transact(lambda tx: tx.put(key, value, ttl=ttl))
    else:
        db.put(key, value, ttl=ttl)


def read(db: synod.Client, key: str) -> dict[str, object]:
    value = db.get(key)
    assert value is not None and next(db.scan(key)) == (key, value)
    assert db.transact(lambda tx: tx.get(key)) == value
    ttl = db.ttl(key)
    return {"value": {"base64": base64.b64encode(value).decode()}, "ttl-ms": ttl and round(ttl * 1000)}


with synod.Client(timeout=120) as client:
    for request in map(json.loads, sys.stdin):
        if "hex" in request:
            seconds = request["ttl-ms"] and request["ttl-ms"] / 1000
            write(client, request["key"], bytes.fromhex(request["hex"]), seconds, request["in-transaction"])
            print("null", flush=True)
        else:
            print(json.dumps(read(client, request["key"])), flush=True)
