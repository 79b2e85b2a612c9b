#!/usr/bin/env python3
"""A ticket shop whose bookings are sagas. The cluster keeps their time, so no process has to stay up."""

import argparse

import synod

# Seconds for which a customer may hold a seat without paying.
HOLD = 15 * 60
# Seconds within which a manager must approve an expensive booking.
REVIEW = 2 * 86_400
# Price from which a booking needs that approval.
REVIEW_FROM = 500


def booking(order: str, seat: str, price: int) -> synod.Saga:
    """Returns the plan of a booking. Conditions are decided here, and the plan itself is only data."""
    key = f"seats/{seat}"
    saga = synod.Saga("booking")
    saga.step(
        "hold",
        "default",
        [synod.expect(key, None), synod.put(key, order)],
        synod.delete(key),
    )
    saga.approval("checkout", deadline=HOLD)
    saga.step(
        "pay",
        "payments",
        synod.post("/charge", {"amount": price}),
        synod.post("/refund"),
    )
    if price >= REVIEW_FROM:
        saga.approval("review", deadline=REVIEW)

    # A step can use only the outputs of the steps in its `after`.
    after = ["pay", "review"] if price >= REVIEW_FROM else ["pay"]
    ticket = f"seat {seat}, receipt " + synod.output("pay/receipt")
    return saga.step(
        "issue",
        "default",
        synod.put(f"tickets/{order}", ticket),
        after=after,
        pivot=True,
    )


def book(db: synod.Client, order: str, seat: str, price: int) -> str:
    """Starts a booking, and returns the id of its saga. It is safe to call again with the same order."""
    return db.start_saga(booking(order, seat, price), order_id=order)


def check_out(db: synod.Client, saga_id: str, card: str) -> None:
    """Passes the token of the customer's card to the payment. Raises `Refused` if the hold has expired."""
    db.approve_step(saga_id, "checkout", {"card": card})


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    start = commands.add_parser(
        "book", help="hold a seat, and print the id of the booking's saga"
    )
    start.add_argument("order")
    start.add_argument("seat")
    start.add_argument("price", type=int)
    pay = commands.add_parser("check-out", help="pay for a booking")
    pay.add_argument("saga")
    pay.add_argument("card")
    arguments = parser.parse_args()

    with synod.Client() as db:
        try:
            if arguments.command == "book":
                print(book(db, arguments.order, arguments.seat, arguments.price))
            else:
                check_out(db, arguments.saga, arguments.card)
        except synod.Error as error:
            parser.exit(1, f"{error}\n")


if __name__ == "__main__":
    main()
