#!/usr/bin/env python3
"""A job queue. Usage: jobs.py submit NAME... | jobs.py scheduler | jobs.py worker"""

import os
import sys
import time
from functools import partial

import synod

# Seconds after which another process replaces a silent worker or scheduler.
LEASE = 3

db = synod.Client()


def count(tx, key):
    number = int(tx.get(key) or 0) + 1
    tx.put(key, number)
    return number


def submit(*names):
    def enqueue(name, tx):
        tx.put(f"jobs/waiting/{count(tx, 'jobs/state/submitted'):012}", name)

    for name in names:
        db.transact(partial(enqueue, name), order_id=f"jobs/{name}")


def scheduler():
    """Once elected, keeps as many jobs active as the key jobs/state/parallel allows."""

    def activate(parallel, tx):
        free = max(0, parallel - len(tx.scan("jobs/active/job/")))
        for key, name in tx.scan("jobs/waiting/", limit=free).items():
            tx.delete(key)
            tx.put(f"jobs/active/job/{name.decode()}", 0)

    with db.lock("jobs/scheduler", value=str(os.getpid()), ttl=LEASE) as lock:
        print("elected", flush=True)
        for state in db.watch_prefix("jobs/state/"):
            parallel = int(state.get("jobs/state/parallel", 2))
            db.transact(partial(activate, parallel), sequencer=lock.sequencer)


def worker():
    """Does active jobs that no other worker has leased."""

    def take(tx):
        for key in tx.scan("jobs/active/job/"):
            name = key.removeprefix("jobs/active/job/")
            if tx.get(f"jobs/active/lease/{name}") is None:
                tx.put(f"jobs/active/lease/{name}", os.getpid(), ttl=LEASE)
                return name, count(tx, key)
        return None

    def finish(name, attempt, result, tx):
        # If the lease has expired, another worker may have taken the job. Only the latest attempt counts.
        if int(tx.get(f"jobs/active/job/{name}") or 0) == attempt:
            tx.delete(f"jobs/active/job/{name}")
            tx.delete(f"jobs/active/lease/{name}")
            tx.put(f"jobs/done/{count(tx, 'jobs/state/done'):012}", result)

    for _ in db.watch_prefix("jobs/active/"):
        while job := db.transact(take):
            name, attempt = job
            db.transact(partial(finish, name, attempt, work(name)))


def work(name):
    print("working on", name, flush=True)
    time.sleep(0.2)
    return name.upper()


if __name__ == "__main__":
    match sys.argv[1:]:
        case ["submit", *names]:
            submit(*names)
        case ["scheduler"]:
            scheduler()
        case ["worker"]:
            worker()
        case _:
            sys.exit(__doc__)
