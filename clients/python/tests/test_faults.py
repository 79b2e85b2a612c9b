"""A bank under kills, partitions and pauses, judged by the checker. SYNOD_FAULTS sets their number."""

import itertools
import json
import os
import random
import shutil
import subprocess
import tempfile
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import synod
from cluster import TIMEOUT, Cluster

BALANCES = {f"a{number}": 100 for number in range(6)}
CLIENTS = 4


def transfer(call, tx):
    """Empty accounts are deleted, so that absent keys matter too."""
    bank = tx.keyspace("bank")
    left = int(bank.get(call["from"]) or 0) - call["amount"]
    if left < 0:
        return False
    if left:
        bank.put(call["from"], left)
    else:
        bank.delete(call["from"])
    bank.put(call["to"], int(bank.scan(call["to"], limit=1).get(call["to"], 0)) + call["amount"])
    return None


def read(tx):
    return {account: int(tx.keyspace("bank").get(account) or 0) for account in BALANCES}


def place(db, function, order_id):
    """Calls again after every error, as a client does after a crash."""
    for _ in range(TIMEOUT):
        try:
            return db.transact(function, order_id=order_id)
        except synod.Error:
            continue
    raise TimeoutError(order_id)


def work(number, endpoints, record, stop):
    # The deadline is shorter than most faults, so the checker also judges what the errors claim.
    with synod.Client(random.sample(endpoints, len(endpoints)), timeout=3) as db:
        for operation in itertools.count(number, CLIENTS):
            if stop.wait(0.02):
                return
            source, target = random.sample(list(BALANCES), 2)
            call = {"op": "transfer", "from": source, "to": target, "amount": random.choice([25, 50, 100])}
            function = partial(transfer, call)
            if random.random() < 0.3:
                call = {"op": "read"}
                function = read
            record(event="invoke", id=operation, client=f"c{number}", **call)
            try:
                is_order = number == 0 and function is not read
                value = place(db, function, str(operation)) if is_order else db.transact(function)
                record(event="ok", id=operation, value=value)
            except synod.NotApplied as error:
                record(event="fail", id=operation, error=str(error))
            except synod.OutcomeUnknown as error:
                record(event="unknown", id=operation, error=str(error))


class Bank(unittest.TestCase):
    def test_one_group(self):
        self.check(groups=1)

    def test_three_groups(self):
        self.check(groups=3)

    def check(self, groups):
        cluster = self.enterContext(Cluster(size=3, groups=groups))
        with synod.Client(cluster.endpoints, timeout=TIMEOUT) as db:
            db.transact(lambda tx: [tx.keyspace("bank").put(*pair) for pair in BALANCES.items()])
        history = cluster.directory / "history.jsonl"
        file = self.enterContext(history.open("ab", buffering=0))

        def record(**event):
            file.write(json.dumps(event).encode() + b"\n")

        record(**{"synod-history": 1, "object": "bank", "initial": BALANCES, "overdraft": False})
        stop = threading.Event()
        with ThreadPoolExecutor(CLIENTS) as threads:
            clients = [
                threads.submit(work, number, cluster.endpoints, record, stop) for number in range(CLIENTS)
            ]
            try:
                cluster.disturb(int(os.environ.get("SYNOD_FAULTS", "3")), history)
            finally:
                stop.set()
        for client in clients:
            client.result()

        # Each operation is a transaction on the whole bank, so linearizable means strictly serializable.
        if subprocess.run(
            ["synod", "check", history, "--model", "linearizable", "--time-max", "10m"]
        ).returncode:
            self.fail(f"Repeat with: synod check {shutil.copy(history, tempfile.mkdtemp())}")
