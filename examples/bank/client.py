#!/usr/bin/env python3
"""A client that places orders exactly once, although it may be killed at any moment.

Usage: SYNOD_ENDPOINTS=HOST:PORT,... client.py FILE FIRST STEP END

It places the orders in range(FIRST, END, STEP), and appends their outcomes to FILE. After a restart it sends
the first order without an outcome again. The Idempotency-Key makes that safe.
"""

import http.client
import json
import os
import random
import sys
import time
from pathlib import Path
from urllib.parse import urlsplit

ACCOUNTS = 20


class Cluster:
    def __init__(self, endpoints):
        self.endpoints, self.link = endpoints, None

    def call(self, method, path, body=None, key=None):
        """Repeats a request until it has an answer. A POST needs a key for that."""
        while True:
            self.link = self.link or http.client.HTTPConnection(random.choice(self.endpoints), timeout=15)
            try:
                self.link.request(
                    method, path, body and json.dumps(body), {"Idempotency-Key": key} if key else {}
                )
                response = self.link.getresponse()
                answer = json.load(response)
            except (OSError, http.client.HTTPException):
                response = None
            if response and response.status < 300:
                return answer
            if response and response.status not in (307, 429, 503, 504):
                sys.exit(f"{method} {path}: {answer}")
            self.link.close()
            self.link = None
            if response and response.status == 307:
                self.link = http.client.HTTPConnection(
                    urlsplit(response.headers["Location"]).netloc, timeout=15
                )
            time.sleep(0.05)


def movements(order):
    """Returns the withdrawal and the deposit of an order, each with its bank. Some name a missing account."""
    draw = random.Random(order)
    banks, amount = draw.sample(["north", "south"], 2), draw.randint(1, 100)
    accounts = [f"a{draw.randrange(ACCOUNTS)}", f"a{draw.randrange(ACCOUNTS + 1)}"]
    return [
        (bank, {"account": account, "amount": sign * amount, "reference": str(order)})
        for bank, account, sign in zip(banks, accounts, (-1, 1))
    ]


def by_transaction(cluster, order):
    branches = [{"participant": bank, "work": [movement]} for bank, movement in movements(order)]
    answer = cluster.call("POST", "/v1/transactions", {"branches": branches}, key=f"order-{order}")
    return answer["decision"] == "commit"


def by_saga(cluster, order):
    debit, credit = (
        {"service": bank, "action": {"post": {"path": "/move", "body": movement}}}
        for bank, movement in movements(order)
    )
    # Money that has arrived may be spent at once, so the deposit is the pivot.
    steps = [
        debit | {"name": "debit", "compensation": {"post": {"path": "/undo"}}},
        credit | {"name": "credit", "after": ["debit"], "pivot": True},
    ]
    saga = cluster.call("POST", "/v1/sagas", {"name": "order", "steps": steps}, key=f"order-{order}")["saga"]
    while (state := cluster.call("GET", f"/v1/sagas/{saga}")["state"]) not in ("done", "compensated"):
        time.sleep(0.02)
    return state == "done"


def outcomes(path):
    """Returns True for each order in the file that has taken effect, and False for the others."""
    return dict(json.loads(line) for line in path.read_text().splitlines()) if path.exists() else {}


def main(path, first, step, end):
    cluster, known = Cluster(os.environ["SYNOD_ENDPOINTS"].split(",")), outcomes(path)
    with path.open("a", buffering=1) as file:
        for order in range(first, end, step):
            if order not in known:
                place = by_saga if order // step % 2 else by_transaction
                file.write(json.dumps([order, place(cluster, order)]) + "\n")


if __name__ == "__main__":
    if len(sys.argv) != 5:
        sys.exit(__doc__)
    main(Path(sys.argv[1]), *map(int, sys.argv[2:]))
