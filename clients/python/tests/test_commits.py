"""Batched reads, additions, results of participants, and sagas that start with a commit."""

import asyncio
import json
import threading
from concurrent.futures import ThreadPoolExecutor

import test_client
from cluster import TIMEOUT, lossy, serve
from test_client import bank, increment

import synod


class Case(test_client.Case):
    def counted(self):
        """Returns a client, and the list of its requests."""
        requests = []
        proxy = serve(lambda request: requests.append(request) or request.forward(self.address))
        return self.through(proxy), requests


class Commits(Case):
    def test_many_keys_take_one_request_and_include_own_writes(self):
        self.db.transact(lambda tx: [bank(tx).put(f"a{n}", n) for n in range(1000)])

        def read(tx):
            bank(tx).delete("a1")
            values = bank(tx).get_many(["b", *(f"a{n}" for n in range(1000)), "b"])
            self.assertEqual(len(requests), 1)
            return values

        db, requests = self.counted()
        expected = {"b": None, **{f"a{n}": b"%d" % n for n in range(1000)}, "a1": None}
        self.assertEqual(list(db.transact(read).items()), list(expected.items()))
        self.assertRaises(TypeError, db.transact, lambda tx: tx.get_many("a1"))

    def test_many_keys_that_exceed_a_response_are_one_snapshot_and_conflict(self):
        keys = ["a1", "a3", "a5", "a6"]
        for key in keys:
            self.bank.put(key, "x" * 600_000)
        sizes = []

        def read(tx):
            sizes.append([len(value) for value in bank(tx).get_many(keys).values()])
            self.bank.put("a6", "y")
            bank(tx).put("b", 1)

        self.db.transact(read)
        self.assertEqual(sizes, [[600_000] * 4, [600_000] * 3 + [1]])

    def test_concurrent_additions_all_commit_at_their_first_attempt(self):
        self.bank.put("count", 0)
        runs = []
        with ThreadPoolExecutor(20) as threads:
            list(threads.map(self.db.transact, [lambda tx: runs.append(bank(tx).add("count", 1))] * 40))
        self.assertEqual((self.bank.get("count"), len(runs)), (b"40", 40))

    def test_additions_keep_their_order_and_reads_see_them(self):
        self.bank.put("a1", 10)

        def function(tx):
            tx = bank(tx)
            tx.add("a1", 1)
            tx.put("a3", 1)
            tx.add("a3", 2)
            return tx.get("a1"), tx.scan("a")

        written = {"a1": b"11", "a3": b"3"}
        self.assertEqual(self.db.transact(function), (b"11", written))
        self.assertEqual(dict(self.bank.scan("a")), written)

        def overdraw(tx):
            bank(tx).add("a1", -12, at_least=0)
            bank(tx).put("a1", 0)

        self.assert_refused("overdraft", self.db.transact, overdraw)
        self.assert_refused("unknown", self.db.transact, lambda tx: bank(tx).add("absent", 1))

    def test_an_order_gets_its_saga_and_the_result_of_its_participant_again(self):
        address = self.enterContext(serve(lambda _: (200, b'{"prepared": [], "receipt": 7}')))
        self.cluster.synod("participant", "add", "till", "--http", f"http://{address}", "--two-phase")
        saga = synod.Saga("ship").step("ship", "bank", synod.add("count", 10), pivot=True)

        def buy(tx):
            increment(tx)
            payment = tx.enlist("till", {"charge": 100})
            self.assertRaises(RuntimeError, getattr, payment, "result")
            return {"payment": payment, "saga": tx.start_saga(saga)}

        db = self.through(lossy(self.address))
        bought = [db.transact(buy, order_id=order_id) for order_id in ("bought", "bought")]
        self.assertEqual([it["payment"].result["receipt"] for it in bought], [7, 7])
        self.assertEqual(bought[0]["saga"].result, bought[1]["saga"].result)
        self.assertTrue(db.wait_for_saga(bought[0]["saga"].result).done)
        self.assertEqual(self.bank.get("count"), b"11")

    def test_only_the_attempt_that_commits_starts_its_saga(self):
        saga = synod.Saga("once").step("add", "bank", synod.add("a5", 1), pivot=True)
        self.bank.put("a5", 0)
        started = []

        def function(tx):
            bank(tx).get("a1")
            self.bank.put("a1", 1)
            started.append(tx.start_saga(saga))

        self.db.transact(function)
        self.assertRaises(RuntimeError, getattr, started[0], "result")
        self.assertEqual([it.id for it in self.db.sagas(name="once")], [started[1].result])
        self.assertTrue(self.db.wait_for_saga(started[1].result).done)
        self.assertRaises(RuntimeError, self.db.transact, lambda tx: [tx.start_saga(saga) for _ in "ab"])

    def test_data_cannot_pose_as_a_pending_result(self):
        self.assertRaises(TypeError, self.db.transact, lambda _: {"$synod-pending": "a"}, order_id="posing")


class CommitsAcrossGroups(Commits):
    options = {"groups": 3}  # noqa: RUF012


class Waiting(Case):
    def test_a_watch_gets_only_the_changes_and_keeps_its_keys_in_order(self):
        self.db.transact(lambda tx: [bank(tx).put(f"a{n:04}", n) for n in range(1, 1500)])
        pages = []

        def respond(request):
            status, body = request.forward(self.address)
            pages.append(len(json.loads(body)["keys"]))
            return status, body

        watch = self.through(serve(respond)).keyspace("bank").watch_prefix("a", timeout=TIMEOUT)
        self.assertEqual(len(next(watch)), 1499)
        self.db.transact(lambda tx: [bank(tx).put("a0000", 0), bank(tx).delete("a0002")])
        self.assertEqual(list(next(watch).items()), list(self.bank.scan("a")))
        self.assertEqual(pages, [1000, 499, 2])

    def test_hung_commits_block_no_other_calls(self):
        may_prepare = threading.Event()
        self.addCleanup(may_prepare.set)

        def respond(request):
            if request.path == "/prepare":
                may_prepare.wait()
            return 200, b'{"prepared": []}'

        address = self.enterContext(serve(respond))
        self.cluster.synod("participant", "add", "hung", "--http", f"http://{address}", "--two-phase")

        async def pay(tx):
            tx.enlist("hung", 1)

        async def main():
            async with synod.AsyncClient(self.address, timeout=TIMEOUT) as db:
                payments = [asyncio.create_task(db.transact(pay)) for _ in range(70)]
                await asyncio.sleep(0)
                await db.put("flag", "on")
                self.assertEqual(await db.get("flag"), b"on")
                self.assertFalse(any(payment.done() for payment in payments))
                may_prepare.set()
                await asyncio.gather(*payments)

        asyncio.run(main())

    def test_writes_that_wait_give_up_their_turns(self):
        release = threading.Event()
        self.addCleanup(release.set)
        address = self.enterContext(
            serve(lambda request: (request.path.endswith("/free") or release.wait()) and (200, b"{}"))
        )

        async def main():
            async with synod.AsyncClient(address, timeout=TIMEOUT) as db:
                waiting = [asyncio.create_task(db.put("locked", 1)) for _ in range(70)]
                await asyncio.sleep(0)
                await db.put("free", 1)
                self.assertFalse(any(write.done() for write in waiting))
                release.set()
                await asyncio.gather(*waiting)

        asyncio.run(main())

    def test_a_read_leaves_a_frozen_member_within_a_timeout_that_is_shorter_than_an_attempt(self):
        thaw = threading.Event()
        frozen = self.enterContext(serve(lambda _: thaw.wait() and None))
        self.addCleanup(thaw.set)
        with synod.Client([frozen, self.address], timeout=6.9) as db:
            self.assertEqual(next(db.watch_prefix("absent/")), {})
