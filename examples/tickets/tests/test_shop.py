"""Each test gets a fresh cluster from the fixture `synod_cluster`, and skips waits instead of sleeping."""

import threading

import pytest
import shop
import synod
from payments import Payments


@pytest.fixture
def payments(synod_cluster, tmp_path):
    with Payments(0, str(tmp_path / "payments.db")) as server:
        threading.Thread(target=server.serve_forever, args=[0.01]).start()
        try:
            url = f"http://127.0.0.1:{server.server_port}"
            synod_cluster.run("participant", "add", "payments", "--http", url)
            yield server
        finally:
            server.shutdown()


@pytest.fixture
def db(synod_cluster, payments):
    return synod_cluster.client


def test_a_booking_is_paid_once_although_the_customer_clicks_twice(db, payments):
    for _ in range(2):
        saga_id = shop.book(db, "ann-1", "A7", 80)
        shop.check_out(db, saga_id, "visa")
    assert db.wait_for_saga(saga_id).done
    assert db.get("tickets/ann-1") == b"seat A7, receipt 1"
    assert payments.ledger() == [("visa", 80)]


def test_a_sold_seat_cannot_be_booked(db):
    db.put("seats/A7", "ann-1")
    assert not db.wait_for_saga(shop.book(db, "bob-1", "A7", 80)).done
    assert db.get("seats/A7") == b"ann-1"


def test_an_expired_hold_frees_the_seat_and_cannot_be_paid(db, payments):
    saga_id = shop.book(db, "ann-1", "A7", 80)
    db.skip_wait(saga_id, "checkout")
    assert db.wait_for_saga(saga_id).steps["hold"] == "undone"
    with pytest.raises(synod.Refused):
        shop.check_out(db, saga_id, "visa")
    assert (db.get("seats/A7"), payments.ledger()) == (None, [])


def test_a_declined_card_frees_the_seat(db):
    saga_id = shop.book(db, "ann-1", "A7", 80)
    shop.check_out(db, saga_id, "expired")
    assert "the card has expired" in db.wait_for_saga(saga_id).why
    assert db.get("seats/A7") is None


def test_an_expensive_booking_is_issued_after_its_review(db):
    saga_id = shop.book(db, "ann-1", "A7", 900)
    db.approve_step(saga_id, "review")
    shop.check_out(db, saga_id, "visa")
    assert db.wait_for_saga(saga_id).done


def test_a_refused_booking_costs_nothing(db, payments):
    saga_id = shop.book(db, "ann-1", "A7", 900)
    shop.check_out(db, saga_id, "visa")
    db.refuse_step(saga_id, "review", "a reseller")
    assert "a reseller" in db.wait_for_saga(saga_id).why
    assert sum(amount for _, amount in payments.ledger()) == 0


def test_a_booking_that_nobody_reviews_is_refunded(db, payments):
    saga_id = shop.book(db, "ann-1", "A7", 900)
    shop.check_out(db, saga_id, "visa")
    db.skip_wait(saga_id, "review")
    assert not db.wait_for_saga(saga_id).done
    assert (db.get("seats/A7"), payments.ledger()) == (
        None,
        [("visa", 900), ("visa", -900)],
    )
