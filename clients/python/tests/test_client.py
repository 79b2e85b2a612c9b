"""The client against real members, with lost responses and other interference."""

import json
import os
import re
import ssl
import subprocess
import sys
import threading
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import synod
from cluster import TIMEOUT, Cluster, exchange, free_address, lossy, serve, until

PACKAGE = Path(__file__).parents[1]


def error(status, code):
    return status, json.dumps({"error": {"code": code, "message": code}}).encode()


def increment(tx):
    count = int(tx.get("bank", "count") or 0) + 1
    tx.put("bank", "count", count)
    return count


class Case(unittest.TestCase):
    options = {}

    @classmethod
    def setUpClass(cls):
        cls.cluster = cls.enterClassContext(Cluster(**cls.options))
        cls.address = cls.cluster.endpoints[0]

    def setUp(self):
        with mock.patch.dict(os.environ, self.cluster.environment):
            self.db = self.enterContext(synod.Client(timeout=TIMEOUT))
        self.bank = self.db.keyspace("bank")
        self.db.transact(lambda tx: [tx.delete("bank", key) for key in tx.scan("bank")])

    def through(self, server):
        return self.enterContext(synod.Client(self.enterContext(server), timeout=TIMEOUT))

    def assert_refused(self, code, function, *arguments, **options):
        with self.assertRaises(synod.Refused) as caught:
            function(*arguments, **options)
        self.assertEqual(caught.exception.code, code)


class Transactions(Case):
    def attempts(self, read, interfere):
        """Returns what each attempt has read, if another client interferes with the first."""
        seen = []

        def function(tx):
            seen.append(read(tx))
            if len(seen) == 1:
                interfere()
            self.assertEqual(read(tx), seen[-1])
            tx.put("bank", "Z", len(seen))

        self.db.transact(function)
        return seen

    def test_an_absent_key_that_appears_is_a_conflict(self):
        self.assertEqual(
            self.attempts(lambda tx: tx.get("bank", "a3"), lambda: self.bank.put("a3", 1)), [None, "1"]
        )

    def test_a_phantom_in_a_scan_is_a_conflict(self):
        def scan(tx):
            return list(tx.scan("bank", "a"))

        self.assertEqual(self.attempts(scan, lambda: self.bank.put("a5", 1)), [[], ["a5"]])
        self.assertEqual(self.attempts(scan, lambda: self.bank.delete("a5")), [["a5"], []])
        self.assertEqual(self.attempts(scan, lambda: self.bank.put("b", 1)), [[]])

    def test_concurrent_insertions_respect_a_limit(self):
        def insert(key):
            self.db.transact(lambda tx: len(tx.scan("bank", "a")) < 3 and tx.put("bank", key, 1))

        with ThreadPoolExecutor(6) as threads:
            list(threads.map(insert, [f"a{number}" for number in range(6)]))
        self.assertEqual(len(list(self.bank.scan())), 3)

    def test_reads_see_own_writes_and_an_exception_discards_them(self):
        def function(tx):
            tx.delete("bank", "a1")
            tx.put("bank", "a0", 7)
            tx.put("bank", "b", 8)
            raise KeyError(tx.get("bank", "a1"), tx.scan("bank", "a"))

        self.bank.put("a1", 1)
        with self.assertRaises(KeyError) as caught:
            self.db.transact(function)
        self.assertEqual(caught.exception.args, (None, {"a0": "7"}))
        self.assertEqual(dict(self.bank.scan()), {"a1": "1"})

    def test_scans_span_pages_of_many_keys_and_of_large_values(self):
        pairs = {f"a{number}": "" for number in range(1100)}
        self.db.transact(lambda tx: [tx.put("bank", *pair) for pair in pairs.items()])
        for key in "xy":
            pairs[key] = key * 600_000
            self.bank.put(key, pairs[key])
        self.assertTrue(self.db.transact(lambda tx: tx.scan("bank")) == pairs)
        pages = self.bank.scan()
        first = next(pages)
        self.bank.delete("y")
        self.assertTrue([first, *pages] == sorted(pairs.items()))

    def test_a_lost_response_applies_nothing_twice(self):
        db = self.through(lossy(self.address))
        self.assertEqual(db.transact(increment), 1)
        db.transact(lambda tx: tx.enlist("bank", synod.add("count", 1)))
        saga = synod.Saga("add").step("add", "bank", synod.add("count", 1), pivot=True)
        self.assertTrue(db.wait_for_saga(db.start_saga(saga)).done)
        self.assertEqual(self.bank.get("count"), "3")

    def crash_during_commit(self, function, order_id):
        """Returns a function that delivers the commit of a client that has given up."""
        commits = []

        def respond(request):
            if "Idempotency-Key" not in request.headers:
                return request.forward(self.address)
            commits.append(request)
            return error(401, "unauthenticated") if commits[1:] else None

        with self.assertRaises(synod.OutcomeUnknown):
            self.through(serve(respond)).transact(function, order_id=order_id)
        return lambda: commits[0].forward(self.address)

    def test_an_order_takes_effect_once_whenever_the_commit_of_a_crashed_client_arrives(self):
        for moment in ("before", "during", "after"):
            for balance in (1, 5):
                with self.subTest(moment=moment, balance=balance):
                    self.race_crashed_client(moment, balance)

    def race_crashed_client(self, moment, balance):
        def withdraw(tx):
            tx.enlist("bank", synod.add("a3", -1, at_least=0))
            return "first"

        def again(tx):
            if moment == "during":
                deliver()
            withdraw(tx)
            return "second"

        self.bank.put("a3", balance)
        deliver = self.crash_during_commit(withdraw, f"{moment}/{balance}")
        if moment == "before":
            deliver()
        result = self.db.transact(again, order_id=f"{moment}/{balance}")
        deliver()
        self.assertEqual(result, "second" if moment == "after" else "first")
        self.assertEqual(self.bank.get("a3"), str(balance - 1))

    def test_a_refused_order_stays_refused_even_if_a_late_commit_could_succeed(self):
        def withdraw(tx):
            tx.enlist("bank", synod.add("a3", -1, at_least=0))

        self.bank.put("a3", 0)
        deliver = self.crash_during_commit(withdraw, "refused")
        self.assert_refused("overdraft", self.db.transact, withdraw, order_id="refused")
        self.bank.put("a3", 1)
        deliver()
        self.assert_refused("overdraft", self.db.transact, withdraw, order_id="refused")
        self.assertEqual(self.bank.get("a3"), "1")

    def test_a_snapshot_that_has_expired_is_replaced(self):
        responses = [None, error(410, "too-old")]
        proxy = serve(lambda request: (responses and responses.pop(0)) or request.forward(self.address))
        self.assertEqual(self.through(proxy).transact(lambda tx: tx.get("bank", "a") or increment(tx)), 1)

    def test_misuse_fails_before_anything_is_written(self):
        self.assertRaises(TypeError, self.db.transact, lambda tx: (increment(tx), 1), order_id="tuple")
        self.assertRaises(TypeError, self.db.transact, lambda tx: tx.put("bank", "count", None))
        self.assertRaises(RuntimeError, self.db.transact(lambda tx: tx).put, "bank", "count", 1)
        self.assertRaises(synod.Refused, self.db.transact, increment, order_id="")
        self.assertIsNone(self.bank.get("count"))


class TransactionsAcrossGroups(Transactions):
    options = {"groups": 3}


class Keyspaces(Case):
    def test_any_key_and_value_survives_at_every_level(self):
        keys = sorted([".", "..", "a/../b", "a b+c&d=e?#%41", "ü"])
        for model in ("linearizable", "sequential", "causal", "eventual"):
            space = self.db.create_keyspace(model, model)
            for key in keys:
                space.put(key, b"\xff\0")
                self.assertEqual(space.get(key).encode(errors="surrogateescape"), b"\xff\0")
                self.assertIn(key, dict(space.scan(key)))
            space.delete(keys[0])
            self.assertEqual(list(dict(space.scan())), keys[1:])
            self.assertRaises(synod.Refused, space.get, "")

    def test_sets_and_siblings_merge(self):
        space = self.db.create_keyspace("types", "causal")
        nothing = space.siblings("key")
        for value in "ab":
            space.replace("key", nothing, value)
            space.insert("key", value)
        self.assertCountEqual(space.siblings("key").values, "ab")
        space.replace("key", space.siblings("key"), "c")
        space.remove("key", "a")
        self.assertEqual(space.siblings("key").values, ["c"])
        self.assertEqual(space.elements("key"), {"b"})

    def test_a_weak_write_is_not_retried_after_a_lost_response(self):
        def respond(request):
            response = request.forward(self.address)
            return response if response[0] != 200 else None

        space = self.db.create_keyspace("likes", "eventual")
        self.assertRaises(synod.OutcomeUnknown, self.through(serve(respond)).keyspace("likes").increment, "a")
        self.assertEqual(space.counter("a"), 1)

    def test_a_write_to_a_locked_key_is_retried(self):
        responses = [error(409, "locked")]
        proxy = serve(lambda request: responses.pop() if responses else request.forward(self.address))
        self.through(proxy).keyspace("bank").put("a", 1)
        self.assertEqual(self.bank.get("a"), "1")

    def test_calls_reuse_their_connection(self):
        with mock.patch("urllib3.util.connection.create_connection", side_effect=AssertionError):
            self.assertEqual(self.db.transact(increment), 1)

    def test_a_write_that_reached_nobody_is_not_applied(self):
        self.assertRaises(
            synod.Unavailable, synod.Client(free_address(), timeout=0.2).keyspace("bank").put, "a", 1
        )

    def test_the_error_of_a_gateway_is_no_refusal(self):
        responses = [(404, b"Not Found"), (502, b"Bad Gateway")]
        self.assertRaises(
            synod.OutcomeUnknown, self.through(serve(lambda _: responses.pop())).keyspace("bank").put, "a", 1
        )


class Failover(Case):
    options = {"size": 3}

    def test_a_session_does_not_read_from_a_member_that_lacks_its_write(self):
        for model in ("sequential", "causal"):
            stale, *others = self.cluster.groups[0]
            self.db.create_keyspace(model, model)
            for member in self.cluster.groups[0]:
                synod.Client(member.address(), timeout=TIMEOUT).keyspace(model).get("key")
            with self.cluster.partition(stale):
                endpoints = [member.address() for member in others]
                writer = synod.Client(endpoints, timeout=TIMEOUT).keyspace(model)
                writer.put("key", "new")
                reader = synod.Client(self.cluster.endpoints, timeout=TIMEOUT)
                self.assertIsNone(reader.keyspace(model).get("key"))
                self.assertEqual(reader.keyspace(model, session=writer.session).get("key"), "new")

    def test_a_member_that_has_not_heard_of_a_saga_is_passed_over(self):
        stale, *others = self.cluster.groups[0]
        with self.cluster.partition(stale):
            starter = synod.Client([member.address() for member in others], timeout=TIMEOUT)
            saga_id = starter.start_saga(synod.Saga("put").step("put", "bank", synod.put("a", 1), pivot=True))
            self.assertTrue(synod.Client(self.cluster.endpoints, timeout=TIMEOUT).wait_for_saga(saga_id).done)

    def test_a_silent_leader_is_passed_over(self):
        with self.cluster.pause(self.cluster.leader()):
            self.assertEqual(self.db.transact(increment), 1)


class Sagas(Case):
    def test_a_service_that_asks_for_a_pause_gets_it_until_the_deadline(self):
        for number, pause in enumerate(["3000", "Fri, 01 Jan 2100 00:00:00 GMT"]):
            paths = []

            def respond(request):
                paths.append(request.path)
                return (429, b"", ("Retry-After", pause)) if request.path == "/busy" else (200, b"")

            with serve(respond) as address:
                self.cluster.synod("participant", "add", f"shop{number}", "--http", f"http://{address}")
                saga = synod.Saga("buy").step(
                    "buy", f"shop{number}", synod.post("/busy"), synod.post("/undo"), deadline=2
                )
                self.assertFalse(self.db.wait_for_saga(self.db.start_saga(saga)).done)
            self.assertLessEqual(paths.count("/busy"), 1)

    def test_an_unfinished_saga_has_an_unknown_outcome_and_keeps_its_order_id(self):
        self.cluster.synod("participant", "add", "down", "--http", f"http://{free_address()}")
        saga = synod.Saga("buy").step("buy", "down", synod.post("/buy"), pivot=True)
        (saga_id,) = {self.db.start_saga(saga, order_id="größe 1") for _ in range(2)}
        self.assertRaises(synod.OutcomeUnknown, self.db.wait_for_saga, saga_id, timeout=0.2)


class Locks(Case):
    def claims(self, name):
        lock = json.loads(exchange("GET", f"{self.address}/v1/locks/{name}").body)
        return [claim["claim"] for claim in lock["holders"] + lock["waiting"]]

    def test_holders_take_turns_although_responses_are_lost(self):
        db = self.through(lossy(self.address))

        def work(_):
            with db.lock("turns", ttl=TIMEOUT) as lock:
                self.bank.put("count", int(self.bank.get("count") or 0) + 1)
                return lock.fencing_token

        with ThreadPoolExecutor(4) as threads:
            self.assertEqual(len(set(threads.map(work, range(8)))), 8)
        self.assertEqual(self.bank.get("count"), "8")
        self.assertEqual(self.claims("turns"), [])

    def test_a_client_that_gives_up_leaves_the_queue(self):
        with self.db.lock("busy", shared=True, ttl=TIMEOUT), self.db.lock("busy", shared=True, ttl=TIMEOUT):
            for wait in (0, 0.2):
                self.assert_refused("lock-held", self.db.lock("busy", wait=wait).__enter__)
            self.assertEqual(len(self.claims("busy")), 2)

    def test_renewals_keep_a_lock_beyond_its_lease(self):
        def outlasts_lease():
            try:
                with self.db.lock("kept", ttl=2) as lock:
                    lock.lost.wait(3)
                    return self.db.transact(increment, sequencer=lock.sequencer)
            except (synod.LockLost, synod.Refused):
                return False  # A busy machine can lose any lease.

        until("a lock that outlasts its lease", outlasts_lease)

    def test_a_holder_that_is_cut_off_knows_before_the_next_one_begins_and_is_fenced(self):
        cut = threading.Event()
        db = self.through(serve(lambda request: None if cut.is_set() else request.forward(self.address)))
        with self.assertRaises(synod.LockLost), db.lock("cut", ttl=2) as old:
            cut.set()
            with self.db.lock("cut", ttl=TIMEOUT):
                self.assertFalse(old.held)
            cut.clear()
            self.assert_refused("sequencer-stale", db.transact, increment, sequencer=old.sequencer)
            self.assert_refused("sequencer-stale", db.keyspace("bank", sequencer=old.sequencer).put, "a", 1)

    def test_a_broken_lock_is_reported(self):
        with self.assertRaises(synod.LockLost), self.db.lock("broken", ttl=3) as lock:
            for claim in self.claims("broken"):
                exchange("DELETE", f"{self.address}/v1/locks/broken/claims/{claim}")
            self.assertTrue(lock.lost.wait(TIMEOUT))


class Security(Case):
    options = {"size": 3, "secure": True}

    def client(self, timeout=TIMEOUT, **variables):
        with mock.patch.dict(os.environ, self.cluster.environment | variables):
            return self.enterContext(synod.Client(timeout=timeout))

    def test_the_login_follows_the_redirect_to_the_leader(self):
        for count, endpoint in enumerate(self.cluster.endpoints, 1):
            self.assertEqual(self.client(SYNOD_ENDPOINTS=endpoint).transact(increment), count)
        self.assert_refused("unauthenticated", self.client(SYNOD_USER="root:wrong").transact, increment)

    def test_an_untrusted_member_gets_no_request(self):
        with self.assertRaises(synod.Unavailable):
            synod.Client(self.cluster.endpoints, timeout=1).keyspace("bank").get("a")

    def test_the_login_is_never_redirected_to_an_unencrypted_address(self):
        requests = []
        plain = self.enterContext(serve(requests.append))
        tls = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        tls.load_cert_chain(self.cluster.directory / "member.pem", self.cluster.directory / "member.key")
        responses = [error(400, "end"), (307, b"", ("Location", f"http://{plain}/"))]
        secure = self.enterContext(serve(lambda _: responses.pop(), tls))
        self.assert_refused("end", self.client(SYNOD_ENDPOINTS=f"https://{secure}").transact, increment)
        self.assertEqual(requests, [])
        self.assertRaises(ValueError, self.client, SYNOD_ENDPOINTS=plain)


class Documents(Case):
    def python(self, source):
        return subprocess.check_output(
            [sys.executable, "-c", source], env=os.environ | self.cluster.environment
        )

    def examples(self, readme):
        return self.python("\n".join(re.findall(r"```python\n(.*?)```", readme.read_text(), re.S)))

    def test_the_readme_of_the_package(self):
        self.assertIn(b"nobody", self.examples(PACKAGE / "README.md"))

    def test_the_readme_of_the_project(self):
        self.examples(PACKAGE / "../../README.md")
        self.assertEqual(dict(self.bank.scan()), {"ann": "400", "bob": "100"})

    def test_the_booking_gives_the_same_seats_when_it_runs_again(self):
        source = (PACKAGE / "examples/booking.py").read_text()
        self.assertEqual(self.python(source), self.python(source))
