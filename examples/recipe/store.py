"""The tested system: node 1 keeps the keys in SQLite, and the other nodes forward requests to it.

With --cache, a node that cannot reach node 1 answers a read with the last value that it has read.
"""

import json
import socket
import socketserver
import sqlite3
import sys
import threading

number, data, host, port, peer_port, peers = sys.argv[1:7]
primary = peers.split(",")[0].split(":")
lock, cache = threading.Lock(), {}
database = sqlite3.connect(data + "/store.db", check_same_thread=False)
database.executescript("pragma journal_mode = wal; create table if not exists pairs (key primary key, value)")


def execute(op, key, value, expect):
    with lock, database:
        (old,) = database.execute("select value from pairs where key = ?", [key]).fetchone() or [None]
        if op == "get":
            return old
        if op == "cas" and old != expect:
            return False
        database.execute("replace into pairs values (?, ?)", [key, value])
        return True


def forward(request):
    is_cached = "--cache" in sys.argv and request["op"] == "get"
    try:
        with socket.create_connection(primary, timeout=0.3) as connection:
            connection.sendall(json.dumps(request).encode() + b"\n")
            answer = json.loads(connection.makefile().readline())
    except (OSError, ValueError):
        if is_cached:
            return cache.get(request["key"])
        raise
    if is_cached:
        cache[request["key"]] = answer
    return answer


class Handler(socketserver.StreamRequestHandler):
    def handle(self):
        try:
            request = json.loads(self.rfile.readline())
            answer = execute(**request) if number == "1" else forward(request)
            self.wfile.write(json.dumps(answer).encode() + b"\n")
        except (OSError, ValueError) as error:
            print("no answer:", error, flush=True)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address, request_queue_size = True, 128


threading.Thread(target=Server((host, int(peer_port)), Handler).serve_forever).start()
print("node", number, "starts", flush=True)
Server((host, int(port)), Handler).serve_forever()
