"""Twelve customers compete for five seats. Start `synod demo`, and run this any number of times."""

import asyncio

import synod

SEATS = ["seats/1a", "seats/1b", "seats/1c", "seats/2a", "seats/2b"]


async def book(db: synod.AsyncClient, customer: str) -> str | None:
    """Returns the customer's seat, or None if all are taken."""

    async def choose(tx: synod.AsyncTransaction) -> str | None:
        taken = await tx.scan("seats/")
        seat = next((seat for seat in SEATS if seat not in taken), None)
        if seat:
            tx.put(seat, customer)
        return seat

    return await db.transact(choose, order_id=f"booking/{customer}")


async def main() -> None:
    customers = [f"customer-{number}" for number in range(12)]
    async with synod.AsyncClient() as db:
        seats = await asyncio.gather(*(book(db, customer) for customer in customers))
        stored = {seat: customer.decode() async for seat, customer in db.scan("seats/")}

    assert stored == {seat: customer for seat, customer in zip(seats, customers) if seat}
    assert list(stored) == SEATS
    for seat, customer in stored.items():
        print(seat, customer)


asyncio.run(main())
