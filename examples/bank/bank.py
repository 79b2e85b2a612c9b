#!/usr/bin/env python3
"""A bank as an HTTP service that takes part in sagas and in two-phase commit.

Usage: BANK_TOKEN=SECRET bank.py PORT DATABASE [ACCOUNT=BALANCE ...]

Each request runs in one SQLite transaction, in which `synod.Barrier` keeps duplicate and late requests from
taking effect. The response is sent after that transaction is durable.
"""

import hmac
import json
import os
import sqlite3
import sys
import threading
from functools import partial
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import synod

SCHEMA = """
PRAGMA journal_mode = WAL;
PRAGMA synchronous = FULL;
CREATE TABLE IF NOT EXISTS accounts (name TEXT PRIMARY KEY, balance INTEGER NOT NULL);
CREATE TABLE IF NOT EXISTS ledger (reference TEXT, account TEXT, amount INTEGER);
"""


def post(db, account, amount, reference=""):
    """Adds to a balance."""
    row = db.execute("SELECT balance FROM accounts WHERE name = ?", [account]).fetchone()
    if row is None:
        raise synod.Decline(f"there is no account {account}")
    if row[0] + amount < 0:
        raise synod.Decline(f"{account} has only {row[0]}")
    db.execute("UPDATE accounts SET balance = balance + ? WHERE name = ?", [amount, account])
    db.execute("INSERT INTO ledger VALUES (?, ?, ?)", [reference, account, amount])


def route(db, request, body, headers):
    def move():
        movement = {name: body[name] for name in ("account", "amount", "reference") if name in body}
        post(db, **movement)
        return movement

    def post_each(amount_of, movements):
        for movement in movements:
            post(db, **movement | {"amount": amount_of(movement["amount"])})

    barrier = synod.Barrier(db)
    match request:
        # Sagas. The compensation gets the output of its action.
        case "POST /move":
            return barrier.action(headers, move)
        case "POST /undo":
            return barrier.compensation(headers, lambda moved: post_each(lambda amount: -amount, [moved]))
        # Two-phase commit. A prepare withdraws money, so that the commit cannot fail. The commit deposits.
        case "POST /prepare":
            return barrier.prepare(body, partial(post_each, lambda amount: min(amount, 0)))
        case "POST /commit":
            return barrier.commit(body, partial(post_each, lambda amount: max(amount, 0)))
        case "POST /abort":
            return barrier.abort(body, partial(post_each, lambda amount: -min(amount, 0)))
        case "GET /prepared":
            return barrier.prepared()
        case "GET /accounts":
            return dict(db.execute("SELECT name, balance FROM accounts ORDER BY name")), 200
    return {"error": "there is no such path"}, 404


class Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"
    disable_nagle_algorithm = True

    def do_POST(self):
        body, status = self.execute(self.rfile.read(int(self.headers.get("Content-Length", 0))))
        text = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)

    do_GET = do_POST

    def execute(self, text):
        if not hmac.compare_digest(self.headers.get("Authorization", "").encode(), self.server.authorization):
            return {"error": "the token is missing or wrong"}, 401
        try:
            # One request at a time. An exception rolls the transaction back.
            with self.server.lock, self.server.db as db:
                db.execute("BEGIN IMMEDIATE")
                return route(db, f"{self.command} {self.path}", json.loads(text or "{}"), self.headers)
        except (AttributeError, KeyError, TypeError, ValueError) as why:
            return {"error": f"the request is invalid: {why!r}"}, 400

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
    barrier = synod.Barrier(server.db)
    barrier.create_table()
    barrier.prune(older_than=30 * 86_400)
    server.db.executemany(
        "INSERT OR IGNORE INTO accounts VALUES (?, ?)", [pair.split("=") for pair in balances]
    )
    server.serve_forever()


if __name__ == "__main__":
    if len(sys.argv) < 3 or "BANK_TOKEN" not in os.environ:
        sys.exit(__doc__)
    main(*sys.argv[1:])
