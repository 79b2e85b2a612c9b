"""Twelve customers compete for five seats. Start a cluster with `synod`, and run this any number of times."""

from concurrent.futures import ThreadPoolExecutor

import synod

SEATS = ["1a", "1b", "1c", "2a", "2b"]

db = synod.Client()
seats = db.create_keyspace("seats")


def book(customer: str) -> str | None:
    """Returns the customer's seat, or None if all are taken."""

    def choose(tx: synod.Transaction) -> str | None:
        taken = tx.scan("seats")
        seat = next((seat for seat in SEATS if seat not in taken), None)
        if seat:
            tx.put("seats", seat, customer)
        return seat

    return db.transact(choose, order_id=f"booking/{customer}")


customers = [f"customer-{number}" for number in range(12)]
with ThreadPoolExecutor(len(customers)) as threads:
    booked = sorted((seat, name) for seat, name in zip(threads.map(book, customers), customers) if seat)

assert booked == list(seats.scan()) and len(booked) == len(SEATS)
for seat, name in booked:
    print(seat, name)
