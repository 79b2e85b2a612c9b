#!/usr/bin/env python3
"""Measures the memory of open sagas, and their recovery after a change of the leader.

The sagas of examples/bank begin while their second bank is down. Then the leader is killed, and the bank
starts. All sagas must end, and move their money once. Needs Linux.
"""

import argparse
import concurrent.futures
import contextlib
import json
import re
import sys
import time
import urllib.request
from pathlib import Path

sys.path.insert(0, str(Path(__file__).parents[1] / "examples/bank"))
from system import MEMBERS, System

import synod

CLIENTS = 16
# Time without an end of a saga after which the run has failed, in seconds.
STALL = 120


def saga(first, second):
    plan = synod.Saga("transfer")
    for name, service, amount in (("debit", first, -1), ("credit", second, 1)):
        action = synod.post("/move", {"account": "a", "amount": amount})
        plan.step(name, service, action, synod.post("/undo"), deadline=86_400)
    return plan


def megabytes(system):
    """Returns the resident memory of each member."""
    status = {name: Path(f"/proc/{system.processes[name].pid}/status").read_text() for name in MEMBERS}
    return {name: int(re.search(r"VmRSS:\s*(\d+)", text)[1]) * 1024 // 10**6 for name, text in status.items()}


def open_sagas(system):
    """Returns the member with the most open sagas, and their number. Only the leader counts them."""
    counts = {}
    for name in MEMBERS:
        with (
            contextlib.suppress(OSError),
            urllib.request.urlopen(f"http://{system.address(name)}/metrics") as page,
        ):
            counts[name] = int(re.search(r"^synod_sagas_open (\d+)", page.read().decode(), re.M)[1])
    return max(counts.items(), key=lambda pair: pair[1])


def wait_until(what, progress, goal):
    began = changed = time.monotonic()
    last = None
    while (now := progress()) != goal:
        if now != last:
            last, changed = now, time.monotonic()
        elif time.monotonic() - changed > STALL:
            sys.exit(f"{what}: no progress for {STALL} s, at {now} instead of {goal}.")
        time.sleep(0.1)
    print(f"{what} after {time.monotonic() - began:.1f} s", flush=True)


def main(count):
    with System({"north": {"a": count}, "south": {"a": 0}}) as system:
        system.kill("south")
        before, began = megabytes(system), time.monotonic()

        def begin(first):
            db = synod.Client(system.endpoints, timeout=STALL)
            for number in range(first, count, CLIENTS):
                db.start_saga(saga("north", "south"), order_id=str(number))

        with concurrent.futures.ThreadPoolExecutor(CLIENTS) as clients:
            list(clients.map(begin, range(CLIENTS)))
        print(f"{count} sagas began in {time.monotonic() - began:.0f} s", flush=True)
        wait_until("their first steps are done", lambda: system.balances("north")["a"], 0)
        leader, _ = open_sagas(system)
        added = {name: after - before[name] for name, after in megabytes(system).items()}
        print(f"added memory in MB: {added}; {leader} is the leader")

        system.kill(leader)
        wait_until("the next leader has all sagas", lambda: open_sagas(system)[1], count)
        system.start(leader)
        leader, _ = open_sagas(system)
        print(
            f"added memory in MB: {megabytes(system)[leader] - before[leader]} at the next leader, {leader}"
        )

        system.start("south")
        wait_until("all money has arrived", lambda: system.balances("south")["a"], count)
        url = f"http://{system.address(leader)}/v1/sagas?state=open&limit=1"
        listed = lambda: json.load(urllib.request.urlopen(url))["sagas"]
        wait_until("all sagas have ended", listed, [])
        if (balances := [system.balances(bank)["a"] for bank in ("north", "south")]) != [0, count]:
            sys.exit(f"The balances are {balances}.")


if __name__ == "__main__":
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--sagas", type=int, default=100_000)
    main(parser.parse_args().sagas)
