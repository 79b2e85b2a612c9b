#!/usr/bin/env python3
"""Starts a cluster and two banks, and transfers $100 from ann to bob: by two-phase commit, and by a saga."""

import subprocess
import sys
import time

from system import HERE, System  # First, because it finds the package `synod`.

import synod
from client import by_saga, by_transaction


def main(system):
    db = synod.Client(system.endpoints, timeout=120)

    def transfer(place, order_id, to):
        is_done = place(
            db,
            order_id,
            ("north", {"account": "ann", "amount": -100}),
            ("south", {"account": to, "amount": 100}),
        )
        print(f"{order_id}, $100 from ann to {to}: {'done' if is_done else 'refused'}")

    def expect(ann, bob):
        # Services learn of a commit a moment after the client.
        for _ in range(600):
            found = system.balances("north")["ann"], system.balances("south")["bob"]
            if found == (ann, bob):
                return print(f"ann has {ann} at north, and bob has {bob} at south", flush=True)
            time.sleep(0.05)
        sys.exit(f"The balances are {found} instead of {(ann, bob)}.")

    expect(500, 0)

    print("\n# Two-phase commit: both banks promise, then both commit.")
    transfer(by_transaction, "order-1", "bob")
    expect(400, 100)

    print("\n# The same order again gets the first outcome, and moves no money.")
    transfer(by_transaction, "order-1", "bob")
    expect(400, 100)

    print("\n# A saga: one bank after the other, without locks.")
    transfer(by_saga, "order-2", "bob")
    expect(300, 200)

    print("\n# The second bank refuses, so the first step is compensated.")
    transfer(by_saga, "order-3", "nobody")
    expect(300, 200)

    print("\n# The bank tolerates repeated, late and concurrent requests.", flush=True)
    url = f"http://{system.address('north')}"
    test = [system.synod, "participant", "test", HERE / "participant.toml", "--url", url]
    subprocess.run([*test, "--header-env", "Authorization=BANK_AUTHORIZATION"], env=system.env, check=True)


if __name__ == "__main__":
    with System({"north": {"ann": 500, "test": 1000}, "south": {"bob": 0}}) as started:
        main(started)
