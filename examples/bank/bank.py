#!/usr/bin/env python3
"""A bank as an HTTP service that takes part in sagas and in two-phase commit.

Usage: BANK_TOKEN=SECRET bank.py PORT DATABASE [ACCOUNT=BALANCE ...]

One rule makes it safe: each request runs in one SQLite transaction, which stores the effect together with
the record that prevents a second one. The response is sent after that transaction is durable.
"""

import hmac
import json
import os
import sqlite3
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS ledger (reference TEXT, account TEXT, amount INTEGER);
-- Sagas: the first response to each Idempotency-Key.
CREATE TABLE IF NOT EXISTS responses (key TEXT PRIMARY KEY, status INTEGER, body TEXT);
-- Two-phase commit: the state is prepared, committed or aborted.
CREATE TABLE IF NOT EXISTS transactions (name TEXT PRIMARY KEY, state TEXT, work TEXT);
CREATE INDEX IF NOT EXISTS prepared ON transactions (name) WHERE state = 'prepared';
"""


class Refused(Exception):
    """The request has no effect, for this reason."""


def post(db, account, amount, reference=""):
    """Adds to a balance."""
    row = db.execute("SELECT balance FROM accounts WHERE name = ?", [account]).fetchone()
    if row is None:
        raise Refused(f"there is no account {account}")
    if row[0] + amount < 0:
        raise Refused(f"{account} has only {row[0]}")
    db.execute("UPDATE accounts SET balance = balance + ? WHERE name = ?", [amount, account])
    db.execute("INSERT INTO ledger VALUES (?, ?, ?)", [reference, account, amount])


# Sagas. The keys of a step end in /act and /compensate.


def response(db, key):
    row = db.execute("SELECT status, body FROM responses WHERE key = ?", [key]).fetchone()
    return row and (row[0], json.loads(row[1]))


def store(db, key, status, body):
    db.execute("INSERT INTO responses VALUES (?, ?, ?)", [key, status, json.dumps(body)])
    return status, body


def move(db, body, headers):
    """The action of a step: adds an amount to an account, or subtracts it."""
    key = headers["Idempotency-Key"]
    if first := response(db, key):
        return first  # A duplicate gets the first response.
    if response(db, key.removesuffix("/act") + "/compensate"):
        raise Refused("the step was already compensated")  # The action is late.
    movement = {name: body[name] for name in ("account", "amount", "reference") if name in body}
    try:
        post(db, **movement)
    except Refused as why:
        if headers["Synod-Refusal"] != "final":
            raise
        return store(db, key, 409, {"error": str(why)})  # A duplicate must not succeed later.
    return store(db, key, 200, movement)


def undo(db, body, headers):
    """The compensation of a step. It finds the action by its key: Synod may have missed the output."""
    key = headers["Idempotency-Key"]
    if first := response(db, key):
        return first
    status, movement = response(db, key.removesuffix("/compensate") + "/act") or (None, None)
    if status == 200:
        post(db, **{**movement, "amount": -movement["amount"]})
    return store(db, key, 200, {})  # Also without an action: this refuses a late one.


# Two-phase commit. A prepare withdraws money, so that the commit cannot fail. The commit deposits money.


def find(db, body):
    row = db.execute("SELECT state, work FROM transactions WHERE name = ?", [body["transaction"]]).fetchone()
    return (row[0], json.loads(row[1])) if row else (None, [])


def enter(db, body, state, work):
    db.execute("REPLACE INTO transactions VALUES (?, ?, ?)", [body["transaction"], state, json.dumps(work)])
    return 200, {}


def prepare(db, body, headers):
    state, _ = find(db, body)
    if state == "aborted":
        raise Refused("the transaction was already aborted")  # The prepare is late.
    if state is not None:
        return 200, {}
    for movement in body["work"]:
        post(db, **{**movement, "amount": min(movement["amount"], 0)})
    return enter(db, body, "prepared", body["work"])


def commit(db, body, headers):
    state, work = find(db, body)
    if state not in ("prepared", "committed"):
        raise Refused("the transaction is not prepared")
    for movement in work if state == "prepared" else []:
        post(db, **{**movement, "amount": max(movement["amount"], 0)})
    return enter(db, body, "committed", work)


def abort(db, body, headers):
    state, work = find(db, body)
    if state == "committed":
        return 200, {}  # The abort is late, and must not undo the commit.
    for movement in work if state == "prepared" else []:
        post(db, **{**movement, "amount": -min(movement["amount"], 0)})
    return enter(db, body, "aborted", work)  # Also without a prepare: this refuses a late one.


def prepared(db, body, headers):
    names = db.execute("SELECT name FROM transactions WHERE state = 'prepared'")
    return 200, {"prepared": [name for (name,) in names]}


def accounts(db, body, headers):
    return 200, dict(db.execute("SELECT name, balance FROM accounts ORDER BY name"))


ROUTES = {f"POST /{route.__name__}": route for route in (move, undo, prepare, commit, abort)}
ROUTES |= {f"GET /{route.__name__}": route for route in (prepared, accounts)}


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        status, body = self.execute(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        text = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_POST

    def execute(self, text):
        if not hmac.compare_digest(self.headers.get("Authorization", "").encode(), self.server.authorization):
            return 401, {"error": "the token is missing or wrong"}
        route = ROUTES.get(f"{self.command} {self.path}")
        if route is None:
            return 404, {"error": "there is no such path"}
        try:
            # One request at a time. An exception rolls the transaction back.
            with self.server.lock, self.server.db as db:
                db.execute("BEGIN IMMEDIATE")
                return route(db, json.loads(text or "{}"), self.headers)
        except Refused as why:
            return 409, {"error": str(why)}
        except (AttributeError, KeyError, TypeError, ValueError) as why:
            return 400, {"error": f"the request is invalid: {why!r}"}

    def log_message(self, *_):
        pass


class Server(ThreadingHTTPServer):
    request_queue_size = 512

    def handle_error(self, request, address):
        if not isinstance(sys.exc_info()[1], ConnectionError):
            super().handle_error(request, address)


def main(port, path, *balances):
    server = Server(("127.0.0.1", int(port)), Handler)
    server.authorization = f"Bearer {os.environ['BANK_TOKEN']}".encode()
    server.lock = threading.Lock()
    server.db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    server.db.executescript(SCHEMA)
    server.db.executemany(
        "INSERT OR IGNORE INTO accounts VALUES (?, ?)", [pair.split("=") for pair in balances]
    )
    server.serve_forever()


if __name__ == "__main__":
    if len(sys.argv) < 3 or "BANK_TOKEN" not in os.environ:
        sys.exit(__doc__)
    main(*sys.argv[1:])
