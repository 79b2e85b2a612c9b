"""The barrier on both databases and with every library, with a connection for each request."""

import asyncio
import contextlib
import functools
import glob
import inspect
import json
import logging
import os
import shutil
import sqlite3
import subprocess
import tempfile
import threading
import time
import unittest
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import anyio
import sqlalchemy
from cluster import Interruption, serve
from sqlalchemy import orm
from sqlalchemy.ext import asyncio as aio

import synod

SAMPLES = Path(__file__).parents[3] / "examples/bank/participant.toml"
DEBIT = "UPDATE account SET balance = balance - 1"
DAY_MS = 86_400_000
NOW_MS = int(time.time() * 1000)
# Each kind of callback, with the one that must come before it.
KINDS = {"action": None, "compensation": "action", "prepare": None, "commit": "prepare", "abort": "prepare"}

logging.getLogger("synod").addHandler(logging.NullHandler())


async def settled(result):
    return await result if inspect.isawaitable(result) else result


class Caught(str):
    """A step of a script whose error the callback ignores."""


def tolerating(step):
    return contextlib.suppress(Exception) if isinstance(step, Caught) else contextlib.nullcontext()


class Service:
    """A connection of any library. A script lists SQL, "commit", "rollback", exceptions and functions."""

    def __init__(self, db):
        self.db = db
        self.is_async = inspect.iscoroutinefunction(db.close)
        self.barrier = (synod.AsyncBarrier if self.is_async else synod.Barrier)(db)

    def do(self, step):
        if isinstance(step, BaseException):
            raise step
        if callable(step):
            return step()
        if step in ("commit", "rollback") and hasattr(self.db, step):
            return getattr(self.db, step)()
        return self.db.execute(sqlalchemy.text(step) if "sqlalchemy" in type(self.db).__module__ else step)

    def callback(self, script):
        async def asynchronous(*_):
            for step in script:
                with tolerating(step):
                    await settled(self.do(step))

        def blocking(*_):
            for step in script:
                with tolerating(step):
                    self.do(step)

        return asynchronous if self.is_async else blocking


def request(kind, number=1, age_ms=0, floor=1, refusal="final", service_floor=""):
    """Returns the headers or the body that Synod sends."""
    if kind == "prepare":
        return {"transaction": f"t{number}", "work": [], "began-ms": NOW_MS - age_ms}
    if kind in ("commit", "abort"):
        return {"transaction": f"t{number}"}
    return {
        "Idempotency-Key": f"c/s{number}/a/" + ("act" if kind == "action" else "compensate"),
        "Synod-Began-Ms": str(NOW_MS - age_ms),
        "Synod-Floor": str(floor),
        "Synod-Service-Floor": service_floor,
        "Synod-Refusal": refusal,
    }


def with_every_library(test):
    @functools.wraps(test)
    def run(self):
        for library in self.LIBRARIES:
            self.library = library
            with self.subTest(self.library):
                self.setUp()
                asyncio.run(test(self))

    return run


def with_every_callback(test):
    @with_every_library
    @functools.wraps(test)
    async def run(self):
        for kind, earlier in KINDS.items():
            with self.subTest(kind):
                self.setUp()
                if earlier:
                    await self.send(earlier, [])
                await test(self, kind)

    return run


class Sqlite(unittest.TestCase):
    LIBRARIES = ("driver", "async driver", "Connection", "Session", "AsyncConnection", "AsyncSession")
    DYING_SCRIPTS = ([DEBIT], [DEBIT, "commit"], ["rollback", DEBIT, "commit"], ["ROLLBACK", DEBIT, "COMMIT"])

    @classmethod
    def setUpClass(cls):
        cls.directory = cls.enterClassContext(tempfile.TemporaryDirectory())

    def connect(self, autocommit=False):
        db = sqlite3.connect(f"{self.directory}/db", timeout=120, isolation_level=None if autocommit else "")
        db.execute("PRAGMA synchronous = OFF")
        return db

    async def connect_async(self):
        import aiosqlite

        return await aiosqlite.connect(f"{self.directory}/db")

    def url(self, is_async):
        return f"sqlite{'+aiosqlite' * is_async}:///{self.directory}/db"

    async def open(self):
        if self.library == "driver":
            return self.connect()
        if self.library == "async driver":
            return await self.connect_async()
        is_async = self.library.startswith("Async")
        create = aio.create_async_engine if is_async else sqlalchemy.create_engine
        engine = create(self.url(is_async), poolclass=sqlalchemy.NullPool)
        if self.library.endswith("Connection"):
            return await settled(engine.connect())
        return (aio.AsyncSession if is_async else orm.Session)(engine)

    @contextlib.asynccontextmanager
    async def service(self):
        service = Service(await self.open())
        try:
            yield service
            await settled(service.do("commit"))
        finally:
            await settled(service.db.close())

    async def response(self, kind, script, **details):
        async with self.service() as service:
            handle = getattr(service.barrier, kind)
            return await settled(handle(request(kind, **details), service.callback(script)))

    async def send(self, kind, script, **details):
        """Returns the status of a request, or "in doubt"."""
        body, status = await self.response(kind, script, **details)
        return "in doubt" if status == 500 and body["in-doubt"] else status

    async def call(self, method, *arguments, **options):
        async with self.service() as service:
            return await settled(getattr(service.barrier, method)(*arguments, **options))

    @contextlib.contextmanager
    def transaction(self):
        with contextlib.closing(self.connect()) as db, db:
            yield db

    def debits(self):
        with self.transaction() as db:
            return -db.execute("SELECT balance FROM account").fetchone()[0]

    def drop_tables(self):
        with self.transaction() as db:
            for table in ("account", "synod_barrier", "synod_barrier_horizons"):
                db.execute(f"DROP TABLE IF EXISTS {table}")

    def setUp(self):
        self.drop_tables()
        with self.transaction() as db:
            db.execute("CREATE TABLE account AS SELECT 0 AS balance")
            synod.Barrier(db).create_table()

    def respond(self, request):
        body = json.loads(request.body or "{}")
        with self.transaction() as db:

            def change(amount, *_):
                db.execute(f"UPDATE account SET balance = balance + {amount:d}")

            barrier = synod.Barrier(db)
            response = {
                "/move": lambda: barrier.action(request.headers, functools.partial(change, -1)),
                "/undo": lambda: barrier.compensation(request.headers, functools.partial(change, 1)),
                "/prepare": lambda: barrier.prepare(body, functools.partial(change, -1)),
                "/commit": lambda: barrier.commit(body, functools.partial(change, 3)),
                "/abort": lambda: barrier.abort(body, functools.partial(change, 1)),
                "/prepared": barrier.prepared,
                "/accounts": lambda: synod.Response(self.debits(), 200),
            }[request.path]()
        return response.status, json.dumps(response.body).encode()

    def test_it_passes_the_participant_test(self):
        with serve(self.respond) as address:
            subprocess.run(
                ["synod", "participant", "test", SAMPLES, "--url", f"http://{address}"], check=True
            )

    @with_every_callback
    async def test_a_callback_runs_again_only_after_a_failure(self, kind):
        with self.assertRaises(KeyError):
            await self.send(kind, [DEBIT, KeyError()])
        self.assertEqual([await self.send(kind, [DEBIT]) for _ in range(2)], [200, 200])
        self.assertEqual(self.debits(), 1)

    @with_every_library
    async def test_a_refusal_is_rolled_back_and_only_a_final_one_is_remembered(self):
        for number, refusal, status in [(1, "final", 409), (2, "open", 200)]:
            refused = await self.send("action", [DEBIT, synod.Decline()], number=number, refusal=refusal)
            self.assertEqual([refused, await self.send("action", [], number=number)], [409, status])
        self.assertEqual(self.debits(), 0)

    @with_every_callback
    async def test_a_refusal_is_marked_as_stored_exactly_if_its_duplicate_is_refused(self, kind):
        refused = await self.response(kind, [DEBIT, synod.Decline("no")])
        duplicate = await self.response(kind, [DEBIT])
        if kind in ("action", "prepare"):
            self.assertEqual([refused, duplicate], [({"error": "no", "stored": True}, 409)] * 2)
            self.assertEqual(self.debits(), 0)
        else:
            self.assertEqual([refused, duplicate.status], [({"error": "no"}, 409), 200])

    @with_every_library
    async def test_the_refusal_of_a_late_request_is_marked_and_an_open_one_is_not(self):
        for first, late in [("compensation", "action"), ("abort", "prepare")]:
            await self.send(first, [])
            self.assertIs((await self.response(late, [DEBIT])).body["stored"], True)
        refused = await self.response("action", [synod.Decline("no")], number=2, refusal="open")
        self.assertEqual(refused, ({"error": "no"}, 409))

    @with_every_library
    async def test_a_rollback_of_the_service_takes_the_record_with_it(self):
        async with self.service() as service:
            await settled(service.barrier.action(request("action"), service.callback([DEBIT])))
            await settled(service.do("rollback"))
        self.assertEqual([self.debits(), await self.send("action", [DEBIT]), self.debits()], [0, 200, 1])

    @with_every_callback
    async def test_a_callback_that_commits_and_succeeds_runs_once(self, kind):
        self.assertEqual([await self.send(kind, [DEBIT, "commit", DEBIT]) for _ in range(2)], [200, 200])
        self.assertEqual(self.debits(), 2)

    @with_every_callback
    async def test_a_callback_that_commits_and_declines_stays_in_doubt(self, kind):
        self.assertEqual(await self.send(kind, [DEBIT, "commit", synod.Decline()]), "in doubt")
        related = ["action", "compensation"] if "action" in (kind, KINDS[kind]) else list(KINDS)[2:]
        for other in related:
            self.assertEqual(await self.send(other, [DEBIT]), "in doubt")
        self.assertEqual(self.debits(), 1)

    @with_every_library
    async def test_an_operator_resolves_a_callback_in_doubt(self):
        for number, done in [(1, True), (2, False)]:
            self.assertEqual(await self.send("action", ["commit", KeyError()], number=number), "in doubt")
            await self.call("resolve", f"c/s{number}/a", done=done)
            self.assertEqual(await self.send("action", [DEBIT], number=number), 200)
            self.assertEqual(self.debits(), 0 if done else 1)

    @with_every_library
    async def test_a_duplicate_does_not_run_while_a_callback_that_has_committed_continues(self):
        statuses = []

        def duplicate():
            with self.transaction() as db:
                statuses.append(synod.Barrier(db).action(request("action"), self.fail).status)

        statuses.append(await self.send("action", [DEBIT, "commit", duplicate]))
        self.assertEqual([*statuses, await self.send("action", [DEBIT]), self.debits()], [500, 200, 200, 1])

    def test_a_callback_whose_process_dies_has_committed_at_most_once(self):
        for library in self.LIBRARIES:
            self.library = library
            for script in self.DYING_SCRIPTS:
                with self.subTest(self.library, script=script):
                    self.setUp()
                    if (child := os.fork()) == 0:
                        try:
                            asyncio.run(self.send("action", [*script, lambda: os._exit(0)]))
                        finally:
                            os._exit(0)
                    os.waitpid(child, 0)
                    expected = "in doubt" if self.debits() else 200
                    self.assertEqual(
                        [asyncio.run(self.send("action", [DEBIT])), self.debits()], [expected, 1]
                    )

    @with_every_library
    async def test_a_callback_that_rolls_back_and_continues_commits_at_most_once(self):
        statuses = set()
        for _ in range(3):
            with contextlib.suppress(RuntimeError, sqlite3.OperationalError):
                statuses.add(await self.send("action", [DEBIT, "rollback", DEBIT, "commit", KeyError()]))
        self.assertIn((statuses, self.debits()), [(set(), 0), ({"in doubt"}, 1)])

    @with_every_library
    async def test_no_duplicate_runs_beside_a_callback_that_has_rolled_back_in_sql(self):
        def duplicate():
            with self.transaction() as db:
                synod.Barrier(db).action(request("action"), lambda: db.execute(DEBIT) and None)

        for statement in ("ROLLBACK", "/* again */ rollback transaction;"):
            self.setUp()
            with contextlib.suppress(RuntimeError, sqlite3.OperationalError):
                await self.send("action", [statement, duplicate, DEBIT, "commit"])
            await self.send("action", [DEBIT])
            self.assertEqual(self.debits(), 1)

    @with_every_library
    async def test_a_callback_can_roll_back_to_its_own_savepoint(self):
        script = ["SAVEPOINT own", DEBIT, "ROLLBACK TO own", "SELECT '; ROLLBACK'", DEBIT, "commit", DEBIT]
        self.assertEqual([await self.send("action", script) for _ in range(2)], [200, 200])
        self.assertEqual(self.debits(), 2)

    @with_every_library
    async def test_a_cancelled_callback_is_undone_even_if_the_service_then_commits(self):
        for scope in (anyio.CancelScope, Interruption) if "sync" in self.library else ():
            self.setUp()
            async with self.service() as service:
                with scope() as cancelled:
                    script = [DEBIT, cancelled.cancel, anyio.sleep_forever]
                    await service.barrier.action(request("action"), service.callback(script))
            self.assertTrue(cancelled.cancelled_caught)
            self.assertEqual([self.debits(), await self.send("action", [DEBIT]), self.debits()], [0, 200, 1])

    def test_workers_that_start_together_all_find_the_tables(self):
        def start(autocommit):
            with contextlib.closing(self.connect(autocommit)) as db:
                together.wait()
                synod.Barrier(db).create_table()
                db.commit()

        together = threading.Barrier(4)
        for autocommit in (False, True) * 3:
            self.drop_tables()
            with ThreadPoolExecutor(4) as workers:
                list(workers.map(start, [autocommit] * 4))
            with self.transaction() as db:
                self.assertEqual(synod.Barrier(db).action(request("action"), dict).status, 200)

    @with_every_library
    async def test_a_callback_that_rolls_back_and_declines_is_refused(self):
        if self.library != "asyncpg":
            refused = await self.send("action", [DEBIT, "rollback", synod.Decline()])
            self.assertEqual([refused, await self.send("action", [DEBIT]), self.debits()], [409, 409, 0])

    @with_every_library
    async def test_only_finished_work_is_pruned_and_never_runs_again(self):
        old = {"age_ms": 2 * DAY_MS}
        for number in (1, 2, 3):
            await self.send(
                "action", [DEBIT] if number != 2 else ["commit", KeyError()], number=number, **old
            )
            await self.send("prepare", [], number=number, **old)
        await self.send("commit", [])
        self.assertEqual(await self.call("prune", 86_400), 1)
        await self.send("action", [], number=4, floor=3)
        self.assertEqual([await self.call("prune", 3 * 86_400), await self.call("prune", 86_400)], [0, 1])

        for kind in ("action", "compensation", "prepare", "commit") * 2:
            self.assertEqual(await self.send(kind, [DEBIT], **old), "in doubt")
        self.assertEqual(self.debits(), 2)
        for kind, number in [("compensation", 3), ("commit", 2), ("abort", 3)]:
            self.assertEqual(await self.send(kind, [DEBIT], number=number, **old), 200)
        self.assertEqual([await self.send("action", [DEBIT], number=5), self.debits()], [200, 6])

    @with_every_library
    async def test_a_forgotten_saga_holds_back_only_its_own_service_in_a_shared_table(self):
        await self.send("action", [DEBIT], number=1, age_ms=4 * DAY_MS, service_floor="7:1")
        finished = {"number": 3, "age_ms": 2 * DAY_MS}
        await self.send("action", [DEBIT], service_floor="8:3", **finished)
        await self.send("action", [], number=4, service_floor="8:4")
        self.assertEqual(await self.call("prune", 86_400), 1)

        for service_floor in ("8:3", ""):
            late = await self.send("action", [DEBIT], service_floor=service_floor, **finished)
            self.assertEqual(late, "in doubt")
        woken = await self.send("action", [DEBIT], number=2, age_ms=3 * DAY_MS, service_floor="7:1")
        self.assertEqual([woken, self.debits()], [200, 3])

    def test_a_refusal_discards_the_objects_of_a_session(self):
        class Base(orm.DeclarativeBase):
            pass

        class Account(Base):
            __tablename__ = "account"
            balance = orm.mapped_column(sqlalchemy.Integer, primary_key=True)

        def work():
            session.add(Account(balance=7))
            raise synod.Decline

        session = orm.scoped_session(orm.sessionmaker(sqlalchemy.create_engine(self.url(False))))
        self.addCleanup(session.bind.dispose)
        with session(), session.begin():
            self.assertEqual(synod.Barrier(session).action(request("action"), work).status, 409)
        with session():
            self.assertEqual(session.query(Account).count(), 1)

    def test_an_asynchronous_callback_does_not_count_as_done(self):
        async def reserve(work):
            pass

        with self.transaction() as db:
            barrier = synod.Barrier(db)
            self.assertRaises(TypeError, barrier.prepare, request("prepare"), reserve)
            self.assertEqual(barrier.prepared().body, {"prepared": []})

    def test_no_work_runs_without_a_transaction(self):
        engine = sqlalchemy.create_engine(self.url(False), isolation_level="AUTOCOMMIT")
        self.addCleanup(engine.dispose)
        for db in (self.connect(autocommit=True), engine.connect()):
            with contextlib.closing(db), self.assertRaisesRegex(RuntimeError, "autocommit"):
                synod.Barrier(db).action(request("action"), self.fail)


class Postgres(Sqlite):
    LIBRARIES = (*Sqlite.LIBRARIES, "asyncpg")
    DYING_SCRIPTS = (
        *Sqlite.DYING_SCRIPTS,
        [f"ROLLBACK; {DEBIT}"],
        ["ABORT AND CHAIN", DEBIT, "COMMIT"],
        [Caught("SELECT 1 / 0"), "commit", DEBIT, "commit"],
        [Caught("SELECT 1 / 0"), f"COMMIT; {DEBIT}"],
        [Caught("SELECT 1 / 0"), "END AND CHAIN", DEBIT, "COMMIT"],
    )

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
        control("start", "-l", "log", "-o", f"-F -h '' -k {cls.directory}")
        cls.addClassCleanup(control, "stop", "-m", "immediate")

    def connect(self, autocommit=False):
        import psycopg

        return psycopg.connect(host=self.directory, user="test", dbname="postgres", autocommit=autocommit)

    async def connect_async(self):
        import psycopg

        return await psycopg.AsyncConnection.connect(host=self.directory, user="test", dbname="postgres")

    def url(self, is_async):
        return f"postgresql+{'asyncpg' if is_async else 'psycopg'}://test@/postgres?host={self.directory}"

    async def open(self):
        if self.library != "asyncpg":
            return await super().open()
        import asyncpg

        db = await asyncpg.connect(host=self.directory, user="test", database="postgres")
        await db.execute("BEGIN")
        return db

    @with_every_library
    async def test_a_callback_that_loses_its_connection_runs_again(self):
        def disconnect():
            with self.transaction() as db:
                db.execute(
                    "SELECT pg_terminate_backend(pid, 60000) FROM pg_stat_activity "
                    "WHERE state = 'idle in transaction'"
                )

        for ending in (TimeoutError(), DEBIT):
            self.setUp()
            with contextlib.suppress(Exception):
                await self.send("action", [DEBIT, disconnect, ending])
            self.assertEqual([self.debits(), await self.send("action", [DEBIT]), self.debits()], [0, 200, 1])

    @with_every_library
    async def test_a_callback_that_continues_after_a_failed_commit_pays_once(self):
        async def asynchronous():
            with contextlib.suppress(Exception):
                await settled(service.do("commit"))
            await settled(service.do("rollback"))
            await service.callback([duplicate, DEBIT, "commit"])()

        def blocking():
            with contextlib.suppress(Exception):
                service.do("commit")
            service.callback(["rollback", duplicate, DEBIT, "commit"])()

        def duplicate():
            with self.transaction() as db:
                synod.Barrier(db).action(request("action"), lambda: db.execute(DEBIT) and None)

        with self.transaction() as db:
            db.execute("ALTER TABLE account ADD id int DEFAULT 1 UNIQUE INITIALLY DEFERRED")
        with contextlib.suppress(RuntimeError):
            async with self.service() as service:
                script = ["INSERT INTO account VALUES (0)", asynchronous if service.is_async else blocking]
                await settled(service.barrier.action(request("action"), service.callback(script)))
        self.assertEqual([await self.send("action", [DEBIT]), self.debits()], [200, 1])

    @with_every_library
    async def test_a_cancellation_during_a_statement_is_not_replaced_by_another_error(self):
        for scope in (anyio.CancelScope, Interruption) if "sync" in self.library else ():
            self.setUp()
            service = Service(await self.open())
            with scope() as cancelled:
                cancel_soon = functools.partial(asyncio.get_running_loop().call_later, 0.05, cancelled.cancel)
                script = [DEBIT, cancel_soon, "SELECT pg_sleep(1)", anyio.sleep_forever]
                await service.barrier.action(request("action"), service.callback(script))
            await service.db.close()
            self.assertTrue(cancelled.cancelled_caught)
            self.assertEqual([await self.send("action", [DEBIT]), self.debits()], [200, 1])

    def test_statements_that_were_set_up_before_the_callback_cannot_roll_back_either(self):
        import asyncpg
        from psycopg import sql

        async def with_pool():
            options = {"host": self.directory, "user": "test", "database": "postgres", "min_size": 1}
            async with asyncpg.create_pool(**options) as pool, pool.acquire() as db:
                rollback = await db.prepare("ROLLBACK")
                async with db.transaction():
                    barrier = synod.AsyncBarrier(db)
                    with self.assertRaisesRegex(RuntimeError, "savepoint"):
                        await barrier.action(request("action"), rollback.fetch)
                    await barrier.action(request("action"), lambda: db.fetchval(DEBIT))

        with self.transaction() as db, db.cursor() as cursor:
            for statement in (b"ROLLBACK", sql.SQL("ROLLBACK")):
                with self.assertRaisesRegex(RuntimeError, "savepoint"):
                    synod.Barrier(db).action(request("action"), functools.partial(cursor.execute, statement))
        asyncio.run(with_pool())
        self.assertEqual(self.debits(), 1)

    def test_a_callback_can_use_all_of_psycopg(self):
        def work():
            with db.transaction(), db.pipeline():
                db.execute(DEBIT)
            with db.cursor().copy("COPY account FROM STDIN") as copy:
                copy.write_row([-1])
            db.cursor().executemany("INSERT INTO account VALUES (%s)", [[-1], [-1]])
            with db.cursor("named") as cursor:
                rows = cursor.execute("SELECT * FROM account").fetchall()
            return len(rows + list(db.cursor().stream("SELECT * FROM account")))

        with self.transaction() as db:
            self.assertEqual(synod.Barrier(db).action(request("action"), work), (8, 200))

    def test_a_snapshot_from_before_a_row_was_pruned_runs_nothing(self):
        import psycopg

        self.library = "driver"
        with contextlib.closing(self.connect()) as stale:
            stale.execute("SET TRANSACTION ISOLATION LEVEL REPEATABLE READ; SELECT 1")
            for kind in ("prepare", "commit"):
                asyncio.run(self.send(kind, []))
            self.assertEqual(asyncio.run(self.call("prune", 0)), 1)
            with self.assertRaises(psycopg.errors.SerializationFailure):
                synod.Barrier(stale).prepare(request("prepare"), self.fail)
