#!/usr/bin/env python3
"""Places orders while members, banks and clients are killed, and checks the banks' ledgers.

Each order must take effect exactly once, or not at all with that outcome reported to its client. Half of the
orders are transactions, and half are sagas.
"""

import argparse
import collections
import contextlib
import itertools
import random
import sqlite3
import sys
import time

from system import BANKS, HERE, MEMBERS, System  # First, because it finds the package `synod`.

import client

CLIENTS = [f"client{number}" for number in range(8)]
BALANCE = 2_000
# Time without a new outcome after which the run has failed, in seconds.
STALL = 120


def read_outcomes(system):
    return {order: done for name in CLIENTS for order, done in client.outcomes(system.folder / name).items()}


def place_orders(system, count, draw):
    """Kills a process every second until all orders have an outcome. Returns the number of kills by kind."""
    for first, name in enumerate(CLIENTS):
        system.start(
            name, sys.executable, HERE / "client.py", system.folder / name, first, len(CLIENTS), count
        )
    kills, placed, progress = collections.Counter(), 0, time.monotonic()
    for kind, names in itertools.cycle({"members": MEMBERS, "clients": CLIENTS, "banks": BANKS}.items()):
        time.sleep(0.7)
        if failed := [name for name, process in system.processes.items() if process.poll()]:
            sys.exit(f"{failed} ended with an error.")
        if (now := len(read_outcomes(system))) == count:
            return kills
        if now > placed:
            placed, progress = now, time.monotonic()
        elif time.monotonic() - progress > STALL:
            sys.exit(f"No order has ended for {STALL} s.")
        if sys.stderr.isatty():
            print(f"{placed} of {count} orders", end="\r", file=sys.stderr)
        system.kill(name := draw.choice(names))
        kills[kind] += 1
        time.sleep(0.3)
        system.start(name)
        if name in BANKS:
            # A transaction needs both banks, and on a busy machine a start can outlast the next kill.
            system.balances(name)


def problems(system, outcomes):
    """Compares the ledgers with the outcomes that the clients were told."""
    found, expected, total = {}, {}, 0
    for bank in BANKS:
        with contextlib.closing(sqlite3.connect(system.database(bank))) as db:
            sums = db.execute("SELECT reference, account, sum(amount) FROM ledger GROUP BY 1, 2")
            found |= {(int(order), bank, account): amount for order, account, amount in sums if amount}
            total += db.execute("SELECT sum(balance) FROM accounts").fetchone()[0]
            for (name,) in db.execute("SELECT name FROM synod_barrier WHERE state = 'prepared'"):
                yield f"{name} is still prepared at {bank}"
    for order in (order for order, is_done in outcomes.items() if is_done):
        expected |= {(order, bank, move["account"]): move["amount"] for bank, move in client.movements(order)}
    for key in sorted(found.keys() | expected.keys()):
        if found.get(key) != expected.get(key):
            yield f"{key} has moved {found.get(key, 0)} instead of {expected.get(key, 0)}"
    if total != len(BANKS) * client.ACCOUNTS * BALANCE:
        yield f"the banks have {total} in total"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--orders", type=int, default=10_000)
    parser.add_argument(
        "--seed", type=int, default=random.randrange(10**6), help="chooses the killed processes"
    )
    options = parser.parse_args()
    with System(
        {bank: {f"a{number}": BALANCE for number in range(client.ACCOUNTS)} for bank in BANKS}
    ) as system:
        began = time.monotonic()
        kills, outcomes = (
            place_orders(system, options.orders, random.Random(options.seed)),
            read_outcomes(system),
        )
        print(f"{len(outcomes)} orders in {time.monotonic() - began:.0f} s, {sum(outcomes.values())} done")
        print("killed:", ", ".join(f"{count} {kind}" for kind, count in kills.items()))
        # The last decisions may still be on their way to the banks.
        until = time.monotonic() + 30
        while (wrong := list(problems(system, outcomes))) and time.monotonic() < until:
            time.sleep(0.5)
    if wrong:
        sys.exit(
            "\n".join(
                [*wrong[:20], f"Repeat with: orders.py --orders {options.orders} --seed {options.seed}"]
            )
        )
    print("Each order has taken effect exactly once, or not at all as reported.")


if __name__ == "__main__":
    main()
