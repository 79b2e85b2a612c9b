#!/usr/bin/env python3
"""A client that places orders exactly once, although it may be killed at any moment.

Usage: SYNOD_ENDPOINTS=HOST:PORT,... client.py FILE FIRST STEP END

It places the orders in range(FIRST, END, STEP), and appends their outcomes to FILE. After a restart it sends
the first order without an outcome again. The order id makes that safe.
"""

import json
import random
import sys
from pathlib import Path

import synod

ACCOUNTS = 20


def movements(order):
    """Returns the withdrawal and the deposit of an order, each with its bank. Some name a missing account."""
    draw = random.Random(order)
    banks, amount = draw.sample(["north", "south"], 2), draw.randint(1, 100)
    accounts = [f"a{draw.randrange(ACCOUNTS)}", f"a{draw.randrange(ACCOUNTS + 1)}"]
    return [
        (bank, {"account": account, "amount": sign * amount, "reference": str(order)})
        for bank, account, sign in zip(banks, accounts, (-1, 1))
    ]


def by_transaction(db, order_id, withdrawal, deposit):
    """Two-phase commit: both banks promise, and then both commit. Returns False if one refuses."""

    def transfer(tx):
        tx.enlist(*withdrawal)
        tx.enlist(*deposit)

    try:
        db.transact(transfer, order_id=order_id, fingerprint=[withdrawal, deposit])
    except synod.Aborted as abort:
        if abort.code != "declined":
            raise
        return False
    return True


def by_saga(db, order_id, withdrawal, deposit):
    """A saga: one bank after the other. Returns False if one refuses."""
    source, debit = withdrawal
    target, credit = deposit
    saga = synod.Saga("transfer")
    saga.step("debit", source, synod.post("/move", debit), compensation=synod.post("/undo"))
    # Money that has arrived may be spent at once, so the deposit is the pivot.
    saga.step("credit", target, synod.post("/move", credit), pivot=True)
    return db.wait_for_saga(db.start_saga(saga, order_id=order_id)).done


def outcomes(path):
    """Returns True for each order in the file that has taken effect, and False for the others."""
    return dict(json.loads(line) for line in path.read_text().splitlines()) if path.exists() else {}


def main(path, first, step, end):
    db = synod.Client(timeout=300)
    known = outcomes(path)
    with path.open("a", buffering=1) as file:
        for order in range(first, end, step):
            if order not in known:
                place = by_saga if order // step % 2 else by_transaction
                file.write(json.dumps([order, place(db, f"order-{order}", *movements(order))]) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
