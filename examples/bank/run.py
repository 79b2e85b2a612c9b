#!/usr/bin/env python3
"""Starts a cluster and two banks, and transfers $100 from ann to bob: by two-phase commit, and by a saga."""

import os
import shlex
import subprocess
import sys
import time

from system import HERE, System


def main(system):
    def synod(*words, code=0):
        print("\n$", shlex.join(["synod", *words]), flush=True)
        if subprocess.run([system.synod, *words], env=system.env).returncode != code:
            sys.exit("The command has ended differently than expected.")

    def expect(ann, bob):
        # Services learn of a commit a moment after the client.
        for _ in range(600):
            found = system.balances("north")["ann"], system.balances("south")["bob"]
            if found == (ann, bob):
                return print(f"ann has {ann} at north, and bob has {bob} at south", flush=True)
            time.sleep(0.05)
        sys.exit(f"The balances are {found} instead of {(ann, bob)}.")

    saga, samples = (os.path.relpath(HERE / name) for name in ("transfer.toml", "participant.toml"))
    expect(500, 0)

    print("\n# Two-phase commit: both banks promise, then both commit.")
    transfer = [
        "--at",
        "north",
        '{"account": "ann", "amount": -100}',
        "--at",
        "south",
        '{"account": "bob", "amount": 100}',
    ]
    synod("txn", "run", *transfer, "--idempotency-key", "order-1")
    expect(400, 100)

    print("\n# The same request again gets the first outcome, and moves no money.")
    synod("txn", "run", *transfer, "--idempotency-key", "order-1")
    expect(400, 100)

    print("\n# A saga: one bank after the other, without locks.")
    synod("saga", "run", saga, "--wait")
    expect(300, 200)

    print("\n# The second bank refuses, so the first step is compensated.")
    synod("saga", "run", saga, "--set", "to=nobody", "--wait", code=1)
    expect(300, 200)

    print("\n# The bank tolerates repeated, late and concurrent requests.")
    url = f"http://{system.address('north')}"
    synod("participant", "test", samples, "--url", url, "--header-env", "Authorization=BANK_AUTHORIZATION")


if __name__ == "__main__":
    with System({"north": {"ann": 500, "test": 1000}, "south": {"bob": 0}}) as started:
        main(started)
