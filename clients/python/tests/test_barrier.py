"""The barrier on both databases, with a connection for each request."""

import contextlib
import glob
import json
import os
import shutil
import sqlite3
import subprocess
import tempfile
import unittest
from pathlib import Path

from cluster import serve

import synod

SAMPLES = Path(__file__).parents[3] / "examples/bank/participant.toml"


def change(db, amount):
    db.execute(f"UPDATE account SET balance = balance + {amount:d}")


def balance(db):
    return db.execute("SELECT balance FROM account").fetchone()[0]


class Sqlite(unittest.TestCase):
    @classmethod
    def setUpClass(cls):
        cls.directory = cls.enterClassContext(tempfile.TemporaryDirectory())

    def connect(self, autocommit=False):
        return sqlite3.connect(
            f"{self.directory}/db", timeout=120, isolation_level=None if autocommit else ""
        )

    @contextlib.contextmanager
    def transaction(self):
        with contextlib.closing(self.connect()) as db, db:
            yield db

    def setUp(self):
        with self.transaction() as db:
            db.execute("DROP TABLE IF EXISTS account")
            db.execute("DROP TABLE IF EXISTS synod_barrier")
            db.execute("CREATE TABLE account AS SELECT 1000 AS balance")
            synod.Barrier(db).create_table()

    def respond(self, request):
        body = json.loads(request.body or "{}")
        with self.transaction() as db:
            barrier = synod.Barrier(db)
            response = {
                "/move": lambda: barrier.action(request.headers, lambda: change(db, -1)),
                "/undo": lambda: barrier.compensation(request.headers, lambda _: change(db, 1)),
                "/prepare": lambda: barrier.prepare(body, lambda _: change(db, -1)),
                "/commit": lambda: barrier.commit(body, lambda _: change(db, 3)),
                "/abort": lambda: barrier.abort(body, lambda _: change(db, 1)),
                "/prepared": barrier.prepared,
                "/accounts": lambda: synod.Response(balance(db), 200),
            }[request.path]()
        return response.status, json.dumps(response.body).encode()

    def act(self, db, refusal="final", error=None):
        def work():
            change(db, -1)
            if error:
                raise error

        return (
            synod.Barrier(db).action({"idempotency-key": "c/s1/a/act", "synod-refusal": refusal}, work).status
        )

    def test_it_passes_the_participant_test(self):
        with serve(self.respond) as address:
            subprocess.run(
                ["synod", "participant", "test", SAMPLES, "--url", f"http://{address}"], check=True
            )

    def test_a_final_refusal_is_rolled_back_and_remembered(self):
        with self.transaction() as db:
            self.assertEqual(
                [self.act(db, error=synod.Decline()), self.act(db), balance(db)], [409, 409, 1000]
            )

    def test_an_open_refusal_or_an_exception_leaves_the_step_to_a_retry(self):
        with self.transaction() as db:
            self.assertEqual(self.act(db, "open", synod.Decline()), 409)
            self.assertRaises(KeyError, self.act, db, error=KeyError())
            self.assertEqual([self.act(db), balance(db)], [200, 999])

    def test_a_rollback_of_the_service_takes_the_record_with_it(self):
        with self.transaction() as db:
            self.act(db)
            db.rollback()
            self.assertEqual([balance(db), self.act(db), balance(db)], [1000, 200, 999])

    def test_an_asynchronous_callback_does_not_count_as_done(self):
        async def reserve(work):
            pass

        with self.transaction() as db:
            barrier = synod.Barrier(db)
            self.assertRaises(TypeError, barrier.prepare, {"transaction": "t", "work": []}, reserve)
            self.assertEqual(barrier.prepared().body, {"prepared": []})

    def test_no_work_runs_without_a_transaction(self):
        with contextlib.closing(self.connect(autocommit=True)) as db:
            self.assertRaisesRegex(Exception, "transaction", self.act, db)
            self.assertEqual(balance(db), 1000)


class Postgres(Sqlite):
    @classmethod
    def setUpClass(cls):
        super().setUpClass()
        # PostgreSQL refuses to run as root.
        user = "nobody" if os.getuid() == 0 else None
        if user:
            shutil.chown(cls.directory, user)
        binary = shutil.which("pg_ctl") or max(glob.glob("/usr/lib/postgresql/*/bin/pg_ctl"))

        def control(*words):
            subprocess.run([binary, "-s", "-D", "data", *words], user=user, cwd=cls.directory, check=True)

        control("init", "-o", "--no-sync --auth=trust --username=test --encoding=UTF8 --no-locale")
        control("start", "-l", "log", "-o", f"-h '' -k {cls.directory}")
        cls.addClassCleanup(control, "stop", "-m", "immediate")

    def connect(self, autocommit=False):
        import psycopg

        return psycopg.connect(host=self.directory, user="test", dbname="postgres", autocommit=autocommit)
