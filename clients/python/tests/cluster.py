"""Clusters for the client's tests, with faults and proxies. Needs `synod` in PATH.

As a program, it serves the tests of the Rust client: it prints the endpoints, and runs until its input ends.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import random
import sys
import tempfile
import threading
import time
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

sys.path.append(str(Path(__file__).parents[3] / "tests"))
from harness import Synod, Tls, exchange, free_port, retry, until

# Timeout of every step, in seconds. It is long enough for a busy machine.
TIMEOUT = 120


def free_address():
    return f"127.0.0.1:{free_port()}"


class Cluster(contextlib.ExitStack):
    """With several groups, the keyspace `bank` has a range in each, from the keys `a2`, `a4` and so on."""

    def __init__(self, size=1, groups=1, secure=False):
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="synod-clients-")))
        tls = Tls.create(self.directory, is_mutual=False) if secure else None
        settings = {"protocol": "raft", "options": ["--fault-injection"], "tls": tls}
        self.groups = [self.enter_context(Synod(size, is_joining=n > 0, **settings)) for n in range(groups)]
        first = self.groups[0]
        self.environment = first.environment
        self.endpoints = self.environment["SYNOD_ENDPOINTS"].split(",")
        self.leader = first.leader

        self.synod("keyspace", "create", "bank", "--consistency", "linearizable")
        for number, group in enumerate(self.groups[1:], 2):
            first.add_group(group)
            self.synod("group", "balance", "off")
            self.synod("range", "split", "bank", f"a{2 * number - 2}")
            self.synod("range", "move", "bank", f"a{2 * number - 2}", "--to", str(number))
            self.endpoints += group.endpoints
        if secure:
            first.enable_auth("pass:word")

    def synod(self, *words):
        retry(words, lambda: self.groups[0].synod(*words))

    def disturb(self, rounds, history):
        """Kills, isolates and pauses leaders. Clients must make progress before and after each fault."""

        def await_progress():
            before = history.read_text().count('"ok"')
            until("progress", lambda: history.read_text().count('"ok"') >= before + 30)

        for fault in itertools.islice(itertools.cycle(["kill", "partition", "pause"]), rounds):
            await_progress()
            group = random.randrange(len(self.groups))
            leader = self.groups[group].leader()
            with history.open("a") as file:
                file.write(
                    json.dumps({"event": "note", "text": fault, "node": f"g{group + 1}{leader.name}"}) + "\n"
                )
            with getattr(self, fault)(leader):
                time.sleep(random.uniform(2, 5))
        await_progress()

    @contextlib.contextmanager
    def kill(self, member):
        member.kill()
        yield
        member.start()

    @contextlib.contextmanager
    def partition(self, member):
        peers = [peer.name for peer in self.groups[0] if peer.name != member.name]
        member.inject({"block": peers, "cut-groups": True})
        yield
        member.inject({"unblock": peers, "cut-groups": False})

    @contextlib.contextmanager
    def pause(self, member):
        member.pause()
        try:
            yield
        finally:
            member.resume()


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if response := self.server.respond(self):
            status, body, *headers = response
            with contextlib.suppress(ConnectionError):
                self.send_response(status)
                for header in [("Content-Length", len(body)), *headers]:
                    self.send_header(*header)
                self.end_headers()
                self.wfile.write(body)

    do_GET = do_PUT = do_DELETE = do_POST

    def forward(self, address):
        status, body, _ = exchange(
            self.command, address + self.path, self.body, headers=self.headers, timeout=TIMEOUT
        )
        return status, body

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serve(respond, tls=None, address=("127.0.0.1", 0)):
    """Yields the address of a server. `respond` returns a status, a body and headers, or None to hang up."""
    with ThreadingHTTPServer(address, Handler) as server:
        server.socket.listen(128)
        server.respond = respond
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"{address[0]}:{server.server_port}"
        finally:
            server.shutdown()


def lossy(address):
    """Returns a proxy that executes every request, but loses the first response to each write."""
    seen = {None}

    def respond(request):
        response = request.forward(address)
        order = json.loads(request.body or "{}").get("order")
        key = order["id"] if order else request.headers["Idempotency-Key"]
        return response if key in seen else seen.add(key)

    return serve(respond)


class Interruption:
    """Cancels the current task as `asyncio.timeout` does, with the interface of anyio's `CancelScope`."""

    def __enter__(self):
        self.cancel = asyncio.current_task().cancel
        return self

    def __exit__(self, kind, *_):
        asyncio.current_task().uncancel()
        self.cancelled_caught = kind is asyncio.CancelledError
        return self.cancelled_caught


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--size", type=int, default=1)
    parser.add_argument("--groups", type=int, default=1)
    parser.add_argument("--secure", action="store_true")
    parser.add_argument("--lossy", action="store_true")
    parser.add_argument("--faults", type=int, help="number of faults, after which the program prints a line")
    parser.add_argument("--history", type=Path, help="file in which the clients record their operations")
    options = parser.parse_args()
    with Cluster(options.size, options.groups, options.secure) as cluster:
        endpoints = (
            [cluster.enter_context(lossy(cluster.endpoints[0]))] if options.lossy else cluster.endpoints
        )
        print(json.dumps(cluster.environment | {"SYNOD_ENDPOINTS": ",".join(endpoints)}), flush=True)
        if options.faults:
            cluster.disturb(options.faults, options.history)
            print("done", flush=True)
        sys.stdin.read()


if __name__ == "__main__":
    main()
