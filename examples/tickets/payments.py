#!/usr/bin/env python3
"""A stand-in for a payment service. It declines the card `expired`, and has no authentication.

Usage: payments.py PORT DATABASE
"""

import json
import sqlite3
import sys
from contextlib import closing
from http.server import BaseHTTPRequestHandler, HTTPServer
from typing import Any

import synod


class Payments(HTTPServer):
    """Serves one request at a time, each in one SQLite transaction with a `synod.Barrier`."""

    def __init__(self, port: int, database: str) -> None:
        super().__init__(("127.0.0.1", port), Handler)
        self.database = database
        with self.connect() as db, db:
            db.execute(
                "CREATE TABLE IF NOT EXISTS ledger (card TEXT NOT NULL, amount INTEGER NOT NULL)"
            )
            synod.Barrier(db).create_table()

    def connect(self) -> closing[sqlite3.Connection]:
        return closing(sqlite3.connect(self.database))

    def ledger(self) -> list[tuple[str, int]]:
        """Returns all charges and refunds."""
        with self.connect() as db:
            return db.execute(
                "SELECT card, amount FROM ledger ORDER BY rowid"
            ).fetchall()


def charge(db: sqlite3.Connection, request: Any) -> dict[str, object]:
    card = request["given"]["checkout"]["card"]
    if card == "expired":
        raise synod.Decline("the card has expired")
    receipt = db.execute(
        "INSERT INTO ledger VALUES (?, ?)", [card, request["amount"]]
    ).lastrowid
    return {"receipt": receipt}


def refund(db: sqlite3.Connection, charged: Any) -> None:
    db.execute(
        "INSERT INTO ledger SELECT card, -amount FROM ledger WHERE rowid = ?",
        [charged["receipt"]],
    )


class Handler(BaseHTTPRequestHandler):
    server: Payments

    def do_POST(self) -> None:
        request = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        with self.server.connect() as db, db:
            barrier = synod.Barrier(db)
            if self.path == "/charge":
                body, status = barrier.action(self.headers, lambda: charge(db, request))
            elif self.path == "/refund":
                body, status = barrier.compensation(
                    self.headers, lambda charged: refund(db, charged)
                )
            else:
                body, status = {"error": "there is no such path"}, 404

        text = json.dumps(body).encode()
        self.send_response(status)
        self.send_header("Content-Length", str(len(text)))
        self.end_headers()
        self.wfile.write(text)


if __name__ == "__main__":
    if len(sys.argv) != 3:
        sys.exit(__doc__)
    Payments(int(sys.argv[1]), sys.argv[2]).serve_forever()
