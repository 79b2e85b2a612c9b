"""One client in several processes, threads, tasks and event loops, and calls that are interrupted."""

import asyncio
import contextlib
import multiprocessing
import os
import random
import signal
import threading
import time
import warnings
from concurrent.futures import ThreadPoolExecutor
from unittest import mock

import anyio
import synod
import test_client
from cluster import TIMEOUT, Interruption, serve, until
from test_client import bank, increment

NAMES = ["ann", "bob", "cy", "di"]


class Case(test_client.Case):
    def setUp(self):
        super().setUp()
        # Interrupted calls, closed loops and misused coroutines leave objects that warn.
        self.enterContext(warnings.catch_warnings(action="ignore"))
        for name in NAMES:
            self.bank.put(name, name)

    def read_own_key(self, db, name):
        for _ in range(50):
            self.assertEqual(db.keyspace("bank").get(name), name.encode())

    def holding_back(self, is_held_back):
        """Returns a proxy's address, and an event that it sets when it holds back its first response."""
        has_arrived = threading.Event()
        has_ended = threading.Event()

        def respond(request):
            response = request.forward(self.address)
            if is_held_back(request) and not has_arrived.is_set():
                has_arrived.set()
                has_ended.wait()
            return response

        address = self.enterContext(serve(respond))
        self.addCleanup(has_ended.set)
        return address, has_arrived


class Forks(Case):
    def in_children(self, *functions):
        children = [multiprocessing.get_context("fork").Process(target=it, daemon=True) for it in functions]
        for child in children:
            child.start()
        for child in children:
            child.join(TIMEOUT)
            self.assertEqual(child.exitcode, 0)

    def test_children_do_not_share_the_connections_of_their_parent(self):
        self.in_children(*(lambda name=name: self.read_own_key(self.db, name) for name in NAMES))
        self.read_own_key(self.db, "ann")

    def test_a_child_can_use_a_session_that_a_thread_of_its_parent_is_using(self):
        address, has_arrived = self.holding_back(lambda request: request.path.endswith("ann"))
        session = self.enterContext(synod.Client(address, timeout=5)).keyspace("bank")
        threading.Thread(target=until, args=["a read", lambda: session.get("ann")], daemon=True).start()
        has_arrived.wait()
        self.in_children(lambda: self.assertEqual(session.get("bob"), b"bob"))

    def test_a_child_neither_holds_nor_releases_the_lock_of_its_parent(self):
        def leave_block():
            self.assertFalse(lock.held)
            self.assertRaises(synod.LockLost, block.close)

        with contextlib.ExitStack() as block:
            lock = block.enter_context(self.db.lock("forked", ttl=TIMEOUT))
            self.in_children(leave_block)
            self.assertTrue(self.db.check_sequencer(lock.sequencer))

    def test_a_child_cannot_continue_the_transaction_of_its_parent(self):
        def function(tx):
            increment(tx)
            if (child := os.fork()) != 0:
                self.assertEqual(os.waitpid(child, 0)[1], 0)

        parent = os.getpid()
        is_refused = False
        try:
            self.db.transact(function)
        except RuntimeError:
            is_refused = True
        finally:
            if os.getpid() != parent:
                os._exit(0 if is_refused else 1)
        self.assertEqual(self.bank.get("count"), b"1")


class Threads(Case):
    def test_threads_get_their_own_responses(self):
        with ThreadPoolExecutor(len(NAMES)) as threads:
            list(threads.map(lambda name: self.read_own_key(self.db, name), NAMES))

    def test_an_interrupted_call_leaves_its_response_to_no_other(self):
        self.addCleanup(
            signal.signal, signal.SIGALRM, signal.signal(signal.SIGALRM, signal.default_int_handler)
        )
        for _ in range(300):
            with contextlib.suppress(KeyboardInterrupt):
                signal.setitimer(signal.ITIMER_REAL, random.uniform(0.0001, 0.003))
                self.bank.get("ann")
                signal.setitimer(signal.ITIMER_REAL, 0)
            self.assertEqual(self.bank.get("bob"), b"bob")

    def test_the_blocking_client_refuses_a_coroutine(self):
        async def function(tx):
            increment(tx)

        self.assertRaises(TypeError, self.db.transact, function)


class Asyncio(Case):
    def setUp(self):
        super().setUp()
        self.runner = self.enterContext(asyncio.Runner())
        self.client = self.connect(self.address)

    def connect(self, address):
        client = synod.AsyncClient(address, timeout=TIMEOUT)
        self.addCleanup(lambda: self.runner.run(client.close()))
        return client

    def test_several_event_loops_share_a_client_and_a_session(self):
        session = self.client.keyspace("bank")

        async def read():
            return await asyncio.gather(*map(session.get, NAMES))

        with ThreadPoolExecutor(3) as threads:
            for values in threads.map(lambda _: asyncio.run(read()), range(9)):
                self.assertEqual(values, [name.encode() for name in NAMES])

    def test_concurrent_first_reads_see_one_snapshot(self):
        def respond(request):
            with one_at_a_time:
                self.other.transact(lambda tx: bank(tx).put("copy", increment(tx)))
                return request.forward(self.address)

        one_at_a_time = threading.Lock()
        client = self.connect(self.enterContext(serve(respond)))
        reads = client.transact(lambda tx: asyncio.gather(bank(tx).get("count"), bank(tx).get("copy")))
        count, copy = self.runner.run(reads)
        self.assertEqual(count, copy)

    def test_many_concurrent_reads_share_a_limited_number_of_connections(self):
        async def read(tx):
            return await asyncio.gather(*(bank(tx).get("ann") for _ in range(500)))

        # On a busy machine, these timeouts would add connections.
        self.enterContext(mock.patch("synod._admission.TURN_TIME", TIMEOUT))
        self.enterContext(mock.patch("synod._network.CONNECT_TIMEOUT", TIMEOUT))
        self.enterContext(
            mock.patch.multiple("synod._transport", ATTEMPT_TIMEOUT=TIMEOUT, READ_SILENCE=TIMEOUT)
        )
        loop = self.runner.get_loop()
        with mock.patch.object(loop, "create_connection", wraps=loop.create_connection) as connect:
            self.assertEqual(self.runner.run(self.client.transact(read)), [b"ann"] * 500)
        self.assertIn(connect.call_count, range(1, 100))

    def test_concurrent_updates_within_a_transaction_are_not_lost(self):
        async def add(tx):
            bank(tx).put("count", int(await bank(tx).get("count") or 0) + 1)

        self.runner.run(self.client.transact(lambda tx: asyncio.gather(add(tx), add(tx), add(tx))))
        self.assertEqual(self.bank.get("count"), b"3")

    def test_a_read_that_is_not_awaited_or_is_cancelled_commits_nothing(self):
        async def forgetful(tx):
            bank(tx).put("count", 1 if bank(tx).get("absent") else 0)

        async def impatient(tx):
            with contextlib.suppress(TimeoutError):
                await asyncio.wait_for(bank(tx).get("ann"), 1e-6)
            bank(tx).put("count", 1)

        for function in (forgetful, impatient):
            with self.assertRaises(RuntimeError):
                self.runner.run(self.client.transact(function))
        self.assertIsNone(self.bank.get("count"))

    def test_other_tasks_use_the_client_during_a_transaction(self):
        async def main():
            return await asyncio.gather(
                self.client.transact(lambda tx: bank(tx).get("ann")), self.client.keyspace("bank").get("bob")
            )

        self.assertEqual(self.runner.run(main()), [b"ann", b"bob"])

    def test_a_cancelled_call_ends_and_leaves_its_response_to_no_other(self):
        async def read_for_ever(session):
            while True:
                await session.get("ann")

        async def main():
            session = self.client.keyspace("bank")
            for _ in range(300):
                if random.random() < 0.5:
                    await self.client.close()
                reader = asyncio.create_task(read_for_ever(session))
                await asyncio.sleep(random.uniform(0, 0.003))
                reader.cancel()
                await asyncio.wait([reader], timeout=10)
                self.assertTrue(reader.cancelled())
                self.assertEqual(await session.get("bob"), b"bob")

        self.runner.run(main())

    def test_a_cancellation_at_any_moment_ends_the_call_and_leaves_no_claim(self):
        async def cancel_after(turns, scope):
            for _ in range(turns):
                await asyncio.sleep(0)
            scope.cancel()

        async def main():
            for scope in (anyio.CancelScope, Interruption):
                for turns in [*range(40), 2_000]:
                    await self.client.close()
                    with scope() as cancelled:
                        canceller = asyncio.create_task(cancel_after(turns, cancelled))
                        async with self.client.lock("anyio", ttl=TIMEOUT):
                            await asyncio.sleep(TIMEOUT)
                    await canceller
                    self.assertTrue(cancelled.cancelled_caught, (scope, turns))
                    self.assertEqual(self.db.lock_holders("anyio"), [], (scope, turns))

        self.runner.run(main())

    def test_a_watch_continues_after_a_cancellation(self):
        async def main():
            watch = self.client.keyspace("bank").watch("ann")
            await anext(watch)
            with self.assertRaises(TimeoutError):
                await asyncio.wait_for(anext(watch), 0.1)
            self.bank.put("ann", "new")
            return await anext(watch)

        self.assertEqual(self.runner.run(main()), b"new")

    def test_a_task_that_is_cancelled_before_it_learns_of_its_claim_releases_it(self):
        address, has_arrived = self.holding_back(lambda request: request.path.endswith("claims"))
        client = self.connect(address)

        async def main():
            holder = asyncio.create_task(client.lock("cancelled", ttl=TIMEOUT).__aenter__())
            await asyncio.to_thread(has_arrived.wait)
            holder.cancel()
            await asyncio.wait([holder])

        self.runner.run(main())
        self.assertEqual(self.db.lock_holders("cancelled"), [])

    def test_a_lock_is_renewed_while_the_event_loop_is_blocked(self):
        async def main():
            async with self.client.lock("blocked", ttl=2) as lock:
                time.sleep(3)
                return await self.client.check_sequencer(lock.sequencer)

        def outlasts_lease():
            with contextlib.suppress(synod.LockLost):  # A busy machine can lose any lease.
                return self.runner.run(main())

        until("a lock that outlasts its lease", outlasts_lease)
