"""The client against real members, with lost responses and other interference."""

import asyncio
import datetime
import json
import os
import queue
import re
import socket
import subprocess
import sys
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from unittest import mock

import synod
from cluster import TIMEOUT, Cluster, exchange, free_address, lossy, serve, until

PACKAGE = Path(__file__).parents[1]


def error(status, code, **properties):
    return status, json.dumps({"error": {"code": code, "message": code, **properties}}).encode()


def abort(code):
    return 200, json.dumps({"decision": "abort", "code": code, "why": code, "retry": True}).encode()


def is_order(request):
    return bool(json.loads(request.body or "{}").get("order"))


def bank(tx):
    return tx.keyspace("bank")


def increment(tx):
    count = int(bank(tx).get("count") or 0) + 1
    bank(tx).put("count", count)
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
            self.other = self.enterContext(synod.Client(timeout=TIMEOUT))
        self.bank = self.other.keyspace("bank")
        self.db.transact(lambda tx: [bank(tx).delete(key) for key in bank(tx).scan()])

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
            bank(tx).put("Z", len(seen))

        self.db.transact(function)
        return seen

    def test_an_absent_key_that_appears_is_a_conflict(self):
        self.assertEqual(
            self.attempts(lambda tx: bank(tx).get("a3"), lambda: self.bank.put("a3", 1)), [None, b"1"]
        )

    def test_a_phantom_in_a_scan_is_a_conflict(self):
        def scan(tx):
            return list(bank(tx).scan("a"))

        self.assertEqual(self.attempts(scan, lambda: self.bank.put("a5", 1)), [[], ["a5"]])
        self.assertEqual(self.attempts(scan, lambda: self.bank.delete("a5")), [["a5"], []])
        self.assertEqual(self.attempts(scan, lambda: self.bank.put("b", 1)), [[]])

    def test_concurrent_insertions_respect_a_limit(self):
        def insert(key):
            self.db.transact(lambda tx: len(bank(tx).scan("a")) < 3 and bank(tx).put(key, 1))

        with ThreadPoolExecutor(6) as threads:
            list(threads.map(insert, [f"a{number}" for number in range(6)]))
        self.assertEqual(len(list(self.bank.scan())), 3)

    def test_reads_see_own_writes_and_an_exception_discards_them(self):
        def function(tx):
            bank(tx).delete("a1")
            bank(tx).put("a0", 7)
            bank(tx).put("b", 8)
            raise KeyError(bank(tx).get("a1"), bank(tx).scan("a"))

        self.bank.put("a1", 1)
        with self.assertRaises(KeyError) as caught:
            self.db.transact(function)
        self.assertEqual(caught.exception.args, (None, {"a0": b"7"}))
        self.assertEqual(dict(self.bank.scan()), {"a1": b"1"})

    def test_scans_span_pages_of_many_keys_and_of_large_values(self):
        pairs = {f"a{number}": b"" for number in range(1100)}
        self.db.transact(lambda tx: [bank(tx).put(*pair) for pair in pairs.items()])
        for key in "xy":
            pairs[key] = key.encode() * 600_000
            self.bank.put(key, pairs[key])
        self.assertTrue(self.db.transact(lambda tx: bank(tx).scan()) == pairs)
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
        self.assertEqual(db.transact(increment, order_id="lossy"), 4)
        self.assertEqual(self.bank.get("count"), b"4")

    def crash_during_commit(self, function, order_id):
        """Returns a function that delivers the commit of a client that has given up."""
        commits = []

        def respond(request):
            if not is_order(request):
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
        self.assertEqual(self.bank.get("a3"), b"%d" % (balance - 1))

    def test_a_refused_order_stays_refused_even_if_a_late_commit_could_succeed(self):
        def withdraw(tx):
            tx.enlist("bank", synod.add("a3", -1, at_least=0))

        self.bank.put("a3", 0)
        deliver = self.crash_during_commit(withdraw, "refused")
        self.assert_refused("overdraft", self.db.transact, withdraw, order_id="refused")
        self.bank.put("a3", 1)
        deliver()
        self.assert_refused("overdraft", self.db.transact, withdraw, order_id="refused")
        self.assertEqual(self.bank.get("a3"), b"1")

    def test_a_snapshot_that_has_expired_is_replaced(self):
        responses = [None, error(410, "too-old")]
        proxy = serve(lambda request: (responses and responses.pop(0)) or request.forward(self.address))
        self.assertEqual(self.through(proxy).transact(lambda tx: bank(tx).get("a") or increment(tx)), 1)

    def test_misuse_fails_before_anything_is_written(self):
        self.assertRaises(TypeError, self.db.transact, lambda tx: (increment(tx), 1), order_id="tuple")
        self.assertRaises(TypeError, self.db.transact, lambda tx: bank(tx).put("count", None))
        self.assertRaises(TypeError, self.db.transact, lambda tx: increment(tx) * 10**30, order_id="large")
        self.assertRaises(TypeError, self.db.transact, lambda tx: bank(tx).put(b"count", 1))
        self.assertRaises(RuntimeError, self.db.transact(bank).put, "count", 1)
        self.assertRaises(RuntimeError, self.db.transact(bank).get, "count")
        self.assertRaises(ValueError, self.db.transact, increment, order_id="")
        self.assertRaises(ValueError, self.db.transact, increment, fingerprint="without an order")
        self.assertIsNone(self.bank.get("count"))

    def test_the_client_is_refused_inside_of_its_own_transaction(self):
        for call in (
            lambda: self.db.keyspace("bank").put("count", 1),
            lambda: self.db.get("a"),
            lambda: self.db.transact(increment),
        ):
            self.assertRaises(RuntimeError, self.db.transact, lambda _: call())
        self.assertIsNone(self.bank.get("count"))

    def test_a_read_whose_error_is_caught_commits_nothing(self):
        def careless(tx):
            try:
                count = int(bank(tx).get("count"))
            except Exception:
                count = 0
            bank(tx).put("count", count + 1)

        self.bank.put("count", 10)
        responses = [error(403, "permission-denied"), error(410, "too-old")]
        db = self.through(
            serve(lambda request: responses.pop(0) if responses else request.forward(self.address))
        )
        self.assert_refused("permission-denied", db.transact, careless)
        db.transact(careless)
        self.assertEqual(self.bank.get("count"), b"11")

    def test_a_limited_scan_conflicts_only_with_what_it_has_read(self):
        def scan(tx):
            return list(bank(tx).scan("a", after="a0", limit=2))

        self.bank.put("a1", 1)
        self.assertEqual(self.attempts(scan, lambda: self.bank.put("a5", 1)), [["a1"], ["a1", "a5"]])
        for unread in ("a0", "a6"):
            self.assertEqual(self.attempts(scan, lambda: self.bank.put(unread, 1)), [["a1", "a5"]])
        self.assertEqual(self.attempts(scan, lambda: self.bank.put("a3", 1)), [["a1", "a5"], ["a1", "a3"]])

    def test_a_limited_scan_sees_own_writes(self):
        def function(tx):
            bank(tx).delete("a1")
            bank(tx).delete("a2")
            bank(tx).put("a0", 1)
            bank(tx).put("a9", 1)
            return [list(bank(tx).scan("a", limit=limit)) for limit in (0, 1, 2, 9)]

        for number in range(1, 5):
            self.bank.put(f"a{number}", 1)
        self.assertEqual(self.db.transact(function), [[], ["a0"], ["a0", "a3"], ["a0", "a3", "a4", "a9"]])

    def test_a_watch_sees_keys_appear_and_expire(self):
        key = self.bank.watch("a3", timeout=TIMEOUT)
        prefix = self.bank.watch_prefix("a", timeout=TIMEOUT)
        self.assertEqual((next(key), next(prefix)), (None, {}))
        self.bank.put("a3", 1)
        self.assertEqual((next(key), next(prefix)), (b"1", {"a3": b"1"}))

        began = time.monotonic()
        self.db.transact(lambda tx: bank(tx).put("a3", 1, ttl=0.5))
        self.assertEqual((next(key), next(prefix)), (None, {}))
        self.assertGreaterEqual(time.monotonic() - began, 0.5)


class TransactionsAcrossGroups(Transactions):
    options = {"groups": 3}


class Orders(Case):
    def test_an_order_keeps_its_result_even_without_writes(self):
        for result in ("declined", None, [0.1, {"a": 2**63}]):
            self.assertEqual(self.db.transact(lambda _: result, order_id=f"kept/{result}"), result)
            self.assertEqual(self.db.transact(self.fail, order_id=f"kept/{result}"), result)

    def test_an_id_with_other_arguments_is_an_error_that_does_not_deny_the_first_order(self):
        saga = synod.Saga("put").step("put", "bank", synod.put("a", 1), pivot=True)
        other = synod.Saga("put").step("put", "bank", synod.put("a", 2), pivot=True)
        self.db.transact(increment, order_id="pay", fingerprint=("ann", 1), retention=90 * 86400)
        self.db.wait_for_saga(self.db.start_saga(saga, order_id="saga"))

        self.assertRaises(
            synod.OrderReused, self.db.transact, increment, order_id="pay", fingerprint=("ann", 2)
        )
        self.assertRaises(synod.OrderReused, self.db.transact, increment, order_id="pay")
        self.assertRaises(synod.OrderReused, self.db.start_saga, saga, order_id="pay", fingerprint=("ann", 1))
        self.assertRaises(synod.OrderReused, self.db.start_saga, other, order_id="saga")
        self.assertFalse(issubclass(synod.OrderReused, synod.NotApplied))

    def test_an_order_that_cannot_be_read_has_an_unknown_outcome(self):
        saga = synod.Saga("put").step("put", "bank", synod.put("a", 1), pivot=True)
        for db in (
            synod.Client(free_address(), timeout=0.2),
            self.through(serve(lambda _: error(401, "no"))),
        ):
            self.assertRaises(synod.OutcomeUnknown, db.transact, increment, order_id="earlier")
            self.assertRaises(synod.OutcomeUnknown, db.start_saga, saga, order_id="earlier")

    def test_a_refusal_does_not_deny_an_order_that_a_concurrent_call_has_committed(self):
        def second(transaction):
            self.other.transact(increment, order_id="twin")
            transaction.keyspace("missing").get("k")

        first = self.db.transact(second, order_id="twin")
        self.assertEqual(first, self.db.transact(increment, order_id="twin"))

    def test_a_lost_commit_leaves_the_outcome_unknown_in_later_rounds(self):
        responses = [None, abort("timeout"), error(403, "permission-denied")]
        proxy = serve(
            lambda request: responses.pop(0) if is_order(request) else request.forward(self.address)
        )
        self.assertRaises(synod.OutcomeUnknown, self.through(proxy).transact, increment, order_id="rounds")

    def test_a_failure_that_is_not_stored_says_nothing_about_an_earlier_call(self):
        saga = synod.Saga("put").step("put", "bank", synod.put("a", 1), pivot=True)
        refusals = [error(403, "permission-denied"), error(507, "keyspace-full"), error(404, "unknown")]
        for failure in [*refusals, abort("failed")]:

            def respond(request, failure=failure):
                return failure if request.command == "POST" else request.forward(self.address)

            db = synod.Client(self.enterContext(serve(respond)), timeout=2)
            self.addCleanup(db.close)
            for function in (increment, lambda tx: tx.put("a", 1)):
                self.assertRaises(synod.OutcomeUnknown, db.transact, function, order_id="earlier")
            if failure in refusals:
                self.assertRaises(synod.OutcomeUnknown, db.start_saga, saga, order_id="earlier")

    def test_an_invalid_plan_is_refused_only_if_it_identifies_its_order(self):
        saga = synod.Saga("put").step("put", "bank", synod.put("a", 1), after=["missing"], pivot=True)
        self.assert_refused("plan", self.db.start_saga, saga, order_id="invalid")
        self.assertRaises(synod.OutcomeUnknown, self.db.start_saga, saga, order_id="invalid", fingerprint="1")

    def test_a_commit_returns_after_its_acknowledgement_or_warns_of_the_slow_participant(self):
        prepared = []
        committed = []
        may_commit = threading.Event()

        def respond(request):
            if request.path == "/commit":
                may_commit.wait()
                time.sleep(0.05)
                committed.append(json.loads(request.body)["transaction"])
            if request.path == "/prepare":
                prepared.append(json.loads(request.body)["transaction"])
            return 200, b'{"prepared": []}'

        def pay(order_id):
            self.db.transact(lambda tx: tx.enlist("cards", increment(tx)), order_id=order_id)

        address = self.enterContext(serve(respond))
        self.addCleanup(may_commit.set)
        self.cluster.synod("participant", "add", "cards", "--http", f"http://{address}", "--two-phase")
        for _ in ("first call", "retry"):
            with self.assertLogs("synod") as logs:
                pay("acknowledged/late")
            self.assertIn("cards", logs.output[0])

        may_commit.set()
        with mock.patch("logging.Logger.warning") as warning:
            pay(None)
        # A busy machine can make any participant slow.
        self.assertTrue(warning.called or prepared[-1] in committed)

    def test_a_function_that_fails_after_a_concurrent_call_has_committed_gets_that_result(self):
        def second(_):
            self.other.transact(increment, order_id="twice")
            raise ValueError("the money is gone")

        self.assertEqual(self.db.transact(second, order_id="twice"), 1)

    def test_a_slow_participant_gets_the_whole_deadline_and_one_request(self):
        prepares = []

        def respond(request):
            if request.path == "/prepare":
                prepares.append(request)
                time.sleep(9)  # Longer than the default timeout, and than one attempt.
            return 200, b'{"prepared": []}'

        address = self.enterContext(serve(respond))
        self.cluster.synod("participant", "add", "slow", "--http", f"http://{address}", "--two-phase")
        for count, order_id in enumerate([None, "slow"], 1):
            self.db.transact(lambda tx: tx.enlist("slow", increment(tx)), order_id=order_id)
            self.assertEqual(len(prepares), count)


class Keyspaces(Case):
    def test_calls_without_a_keyspace_use_the_default_one(self):
        self.db.put("plain", "ü")
        self.db.transact(lambda tx: tx.put("plain", tx.get("plain") + b"!"))
        self.assertEqual(self.db.keyspace("default").get("plain"), "ü!".encode())

    def test_a_conditional_write_reports_its_outcome_although_responses_are_lost(self):
        space = self.through(lossy(self.address)).keyspace("bank")
        changes = [(None, 1), (None, 2), (1, 2), (1, None), (b"2", None)]
        outcomes = [space.compare_and_set("a", *change) for change in changes]
        self.assertEqual(outcomes, [True, False, True, False, True])

    def test_a_watch_without_changes_does_not_poll_and_continues_after_its_timeout(self):
        requests = []
        db = self.through(serve(lambda request: requests.append(request) or request.forward(self.address)))
        watch = db.keyspace("bank").watch_prefix("a", timeout=2)
        next(watch)["changed by the reader"] = b""
        self.assertRaises(TimeoutError, next, watch)
        self.assertLessEqual(len(requests), 5)
        self.bank.put("a", 1)
        self.assertEqual(next(watch), {"a": b"1"})

    def test_the_member_says_which_errors_are_temporary(self):
        responses = [error(409, "new-code", temporary=True)]
        proxy = serve(lambda request: responses.pop() if responses else request.forward(self.address))
        self.assertIsNone(self.through(proxy).get("absent"))

    def test_any_key_and_value_survives_at_every_level(self):
        keys = sorted([".", "..", "a/../b", "a b+c&d=e?#%41", "ü"])
        for model in ("linearizable", "sequential", "causal", "eventual"):
            space = self.db.create_keyspace(model, model)
            for key in keys:
                space.put(key, b"\xff\0")
                self.assertEqual(space.get(key), b"\xff\0")
                self.assertIn(key, dict(space.scan(key)))
            space.delete(keys[0])
            self.assertEqual(list(dict(space.scan())), keys[1:])
            self.assertRaises(synod.Refused, space.get, "")

    def test_only_the_size_of_a_value_counts_for_its_limit(self):
        for unit in ("я", "😀", "\0", '"'):
            value = unit.encode() * (1_500_000 // len(unit.encode()))
            self.db.put("large", value)
            self.assertTrue(self.db.get("large") == value, unit)

    def test_any_key_is_the_name_of_a_lock(self):
        for name in ("seat/Zürich 12", "a%20b", "two\nlines", "я" * 2048):
            with self.db.lock(name, value=name) as lock:
                self.assertEqual([holder.value.decode() for holder in self.db.lock_holders(name)], [name])
                self.assertTrue(self.db.check_sequencer(lock.sequencer))
                self.db.transact(lambda tx, name=name: tx.put(name, 1), sequencer=lock.sequencer)
            self.assertFalse(self.db.check_sequencer(lock.sequencer))
        for name in ("a\0b", "\udcff"):
            self.assertRaises(synod.Refused, self.db.lock_holders, name)

    def test_sets_and_siblings_merge(self):
        space = self.db.create_keyspace("types", "causal")
        nothing = space.siblings("key")
        for value in "ab":
            space.replace("key", nothing, value)
            space.insert("key", value)
        self.assertCountEqual(space.siblings("key").values, [b"a", b"b"])
        space.replace("key", space.siblings("key"), "c")
        space.remove("key", "a")
        self.assertEqual(space.siblings("key").values, [b"c"])
        self.assertEqual(space.elements("key"), {b"b"})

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
        self.assertEqual(self.bank.get("a"), b"1")

    def test_calls_reuse_their_connection(self):
        with mock.patch("socket.create_connection", side_effect=AssertionError):
            self.assertEqual(self.db.transact(increment), 1)

    def test_an_idle_connection_that_is_closed_just_before_its_use_is_replaced(self):
        with mock.patch("httpcore2.HTTPConnection.has_expired", return_value=False):
            self.cluster.groups[0].kill()
            self.cluster.groups[0].start()
            self.assertEqual(self.db.transact(increment), 1)

    def test_a_write_that_reached_nobody_is_not_applied(self):
        self.assertRaises(
            synod.Unavailable, synod.Client(free_address(), timeout=0.2).keyspace("bank").put, "a", 1
        )

    def test_a_refused_write_is_not_retried_when_its_response_could_be_too_late(self):
        requests = []

        def refuse(request):
            requests.append(request)
            return error(503, "no-leader", temporary=True)

        def now():
            return synod._network.now() + (TIMEOUT - 0.9 if requests else 0)

        keyspace = self.through(serve(refuse)).keyspace("bank")
        with mock.patch("synod._transport.now", now):
            self.assertRaises(synod.Unavailable, keyspace.put, "a", 1)
        self.assertEqual(len(requests), 1)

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
                self.assertEqual(reader.keyspace(model, session=writer.session).get("key"), b"new")

    @unittest.skipUnless(sys.platform == "linux", "needs a second loopback address")
    def test_a_name_leads_past_an_address_that_accepts_connections_without_serving(self):
        port = int(self.address.rsplit(":", 1)[1])
        lookup = socket.getaddrinfo

        def resolve(host, *rest, **options):
            hosts = ["127.0.0.2", "127.0.0.1"] if host == "localhost" else [host]
            return [found for one in hosts for found in lookup(one, *rest, **options)]

        self.enterContext(serve(lambda _: None, address=("127.0.0.2", port)))
        self.enterContext(mock.patch("socket.getaddrinfo", resolve))
        with synod.Client(f"localhost:{port}", timeout=TIMEOUT) as db:
            self.assertIsNone(db.keyspace("bank").get("missing"))

    def test_a_member_that_has_not_heard_of_a_saga_is_passed_over(self):
        stale, *others = self.cluster.groups[0]
        with self.cluster.partition(stale):
            starter = synod.Client([member.address() for member in others], timeout=TIMEOUT)
            saga_id = starter.start_saga(synod.Saga("put").step("put", "bank", synod.put("a", 1), pivot=True))
            self.assertTrue(synod.Client(self.cluster.endpoints, timeout=TIMEOUT).wait_for_saga(saga_id).done)

    def test_a_watch_outlasts_an_outage_that_is_longer_than_the_timeout(self):
        watch = synod.Client(self.cluster.endpoints, timeout=2).keyspace("bank").watch("a", timeout=TIMEOUT)
        until("the first state", lambda: next(watch) is None)
        with ThreadPoolExecutor() as threads:
            change = threads.submit(next, watch)
            self.cluster.groups[0].kill()
            time.sleep(3)
            self.cluster.groups[0].start()
            self.bank.put("a", 1)
            self.assertEqual(change.result(), b"1")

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

    def start_paused_saga(self, name):
        saga = synod.Saga(name).step("first", "bank", synod.put("a", 1), synod.delete("a"))
        saga.step("second", "bank", synod.put("b", 1), pivot=True, waits_for_person=True)
        saga_id = self.db.start_saga(saga)
        until("the pause", lambda: self.db.saga(saga_id).steps["second"] == "paused")
        return saga_id

    def test_an_approval_can_be_repeated(self):
        saga_id = self.start_paused_saga("approved")
        self.assertEqual([saga.id for saga in self.db.sagas(state="open", name="approved")], [saga_id])
        self.db.approve_step(saga_id, "second")
        self.assertTrue(self.db.wait_for_saga(saga_id).done)
        self.db.approve_step(saga_id, "second")
        self.assert_refused("too-late", self.db.cancel_saga, saga_id)

    def test_a_saga_is_found_by_its_order_and_shows_its_plan_and_last_error(self):
        saga = synod.Saga("Overdraft").step("take", "default", synod.add("nobody", -1), pivot=True)
        status = self.db.wait_for_saga(self.db.start_saga(saga, order_id="order 4711"))
        self.assertEqual((status.order_id, status.last_error.step), ("order 4711", "take"))
        self.assertEqual(status.plan["take"]["action"]["ops"][0]["add"]["by"], -1)

        found = self.db.sagas(order_id="order 4711", name_contains="overd", since=status.began)
        self.assertEqual([saga.id for saga in found], [status.id])
        self.assertEqual(list(self.db.sagas(order_id="order 4711", until=status.began)), [])

    def test_a_saga_waits_for_a_duration_and_until_a_time(self):
        until = datetime.datetime.now(datetime.UTC) + datetime.timedelta(seconds=0.3)
        saga = synod.Saga("timed").wait("nap", 86_400).wait("soon", until=until)
        saga_id = self.db.start_saga(saga.step("last", "bank", synod.put("woken", 1), pivot=True))
        self.db.skip_wait(saga_id, "nap")
        self.assertTrue(self.db.wait_for_saga(saga_id).done)
        self.assertGreaterEqual(datetime.datetime.now(datetime.UTC), until)
        self.assertRaises(ValueError, saga.wait, "naive", until=until.replace(tzinfo=None))

    def test_a_cancellation_can_be_repeated(self):
        saga_id = self.start_paused_saga("cancelled")
        self.db.cancel_saga(saga_id)
        self.assertEqual(self.db.wait_for_saga(saga_id).state, "compensated")
        self.db.cancel_saga(saga_id)
        self.assert_refused("too-late", self.db.approve_step, saga_id, "second")

    def test_a_service_reports_its_result_later(self):
        keys = queue.Queue()
        address = self.enterContext(serve(lambda it: keys.put(it.headers["Idempotency-Key"]) or (202, b"")))
        self.cluster.synod("participant", "add", "late", "--http", f"http://{address}")
        saga = synod.Saga("ship").step("ship", "late", synod.post("/ship"), pivot=True)

        def start():
            saga_id = self.db.start_saga(saga)
            return saga_id, next(key for key in iter(keys.get, None) if f"/{saga_id}/" in key)

        saga_id, key = start()
        self.db.complete_step(key, {"parcel": 7})
        self.assertEqual(self.db.wait_for_saga(saga_id).outputs, {"ship": {"parcel": 7}})
        for stored in (False, True):
            saga_id, key = start()
            self.db.decline_step(key, "sold out", stored=stored)
            self.assertIn("sold out", self.db.wait_for_saga(saga_id).why)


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
        self.assertEqual(self.bank.get("count"), b"8")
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
                    lock.wait_until_lost(3)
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

    def test_others_read_and_follow_the_value_of_the_leader(self):
        leaders = self.other.watch_lock("election", timeout=TIMEOUT)
        self.assertEqual(next(leaders), [])
        with self.db.lock("election", value=b"\xff", ttl=TIMEOUT) as lock:
            self.assertEqual([holder.value for holder in next(leaders)], [b"\xff"])
            self.assertEqual([holder.value for holder in self.other.lock_holders("election")], [b"\xff"])
            self.assertTrue(self.other.check_sequencer(lock.sequencer))
        self.assertEqual(next(leaders), [])
        self.assertFalse(self.other.check_sequencer(lock.sequencer))

    def test_a_broken_lock_is_reported(self):
        with self.assertRaises(synod.LockLost), self.db.lock("broken", ttl=3) as lock:
            for claim in self.claims("broken"):
                exchange("DELETE", f"{self.address}/v1/locks/broken/claims/{claim}")
            self.assertTrue(lock.wait_until_lost(TIMEOUT))


class Security(Case):
    options = {"size": 3, "secure": True}

    def client(self, timeout=TIMEOUT, **variables):
        with mock.patch.dict(os.environ, self.cluster.environment | variables):
            return self.enterContext(synod.Client(timeout=timeout))

    def test_any_one_member_is_enough_with_a_login(self):
        for count, endpoint in enumerate(self.cluster.endpoints, 1):
            self.assertEqual(self.client(SYNOD_ENDPOINTS=endpoint).transact(increment), count)
        self.assert_refused("unauthenticated", self.client(SYNOD_USER="root:wrong").transact, increment)

    def test_an_untrusted_member_gets_no_request(self):
        with self.assertRaises(synod.Unavailable):
            synod.Client(self.cluster.endpoints, timeout=1).keyspace("bank").get("a")

    def test_the_login_is_never_sent_to_an_unencrypted_address(self):
        self.assertRaises(ValueError, self.client, SYNOD_ENDPOINTS=free_address())

    def test_the_asyncio_client_logs_in_over_tls(self):
        async def main():
            async with synod.AsyncClient(timeout=TIMEOUT) as db:
                await db.keyspace("bank").put("a", 1)

        with mock.patch.dict(os.environ, self.cluster.environment):
            asyncio.run(main())
        self.assertEqual(self.bank.get("a"), b"1")


class Documents(Case):
    def python(self, source):
        return subprocess.check_output(
            [sys.executable, "-c", source], env=os.environ | self.cluster.environment
        )

    def test_the_examples_of_the_readmes_work_in_any_order_and_repeatedly(self):
        text = (PACKAGE / "README.md").read_text() + (PACKAGE / "../../README.md").read_text()
        examples = re.findall(r"```python\n(.*?)```", text, re.S)
        for example in [*reversed(examples), *examples]:
            self.python(example)
        self.assertEqual((self.db.get("ann"), self.db.get("bob")), (b"400", b"100"))

    def test_the_booking_gives_the_same_seats_when_it_runs_again(self):
        source = (PACKAGE / "examples/booking.py").read_text()
        self.assertEqual(self.python(source), self.python(source))
