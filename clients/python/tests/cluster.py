"""Clusters of real processes, with faults. Needs `synod` in PATH.

As a program, it serves the tests of the Rust client: it prints the endpoints, and runs until its input ends.
"""

import argparse
import contextlib
import http.client
import itertools
import json
import os
import random
import secrets
import signal
import socket
import subprocess
import sys
import tempfile
import threading
import time
from dataclasses import dataclass
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

# Timeout of every step, in seconds. It is long enough for a busy machine.
TIMEOUT = 120
# Free ports are below those of outgoing connections, so that a restarted member finds its own.
PORTS = iter(random.sample(range(2_000, 10_000), 8_000))


def free_address():
    for port in PORTS:
        with contextlib.suppress(OSError), socket.create_server(("127.0.0.1", port)):
            return f"127.0.0.1:{port}"


def until(condition):
    deadline = time.monotonic() + TIMEOUT
    while time.monotonic() < deadline:
        with contextlib.suppress(OSError):
            if result := condition():
                return result
        time.sleep(0.1)
    raise TimeoutError(f"waited {TIMEOUT} s for {condition}")


def exchange(address, method, path, body=None, headers=None):
    with contextlib.closing(http.client.HTTPConnection(address, timeout=TIMEOUT)) as connection:
        connection.request(method, path, body, headers or {})
        response = connection.getresponse()
        return response.status, response.read()


@dataclass
class Member:
    name: str
    address: str
    command: list
    process: subprocess.Popen | None = None

    def start(self):
        self.process = subprocess.Popen(
            self.command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def kill(self):
        with self.process:
            self.process.kill()

    def inject(self, fault):
        until(lambda: exchange(self.address, "POST", "/fault", json.dumps(fault))[0] == 200)

    def leads(self):
        return b"\netcd_server_is_leader 1" in exchange(self.address, "GET", "/metrics")[1]


class Cluster(contextlib.ExitStack):
    """With several groups, the keyspace `bank` has a range in each, from the keys `a2`, `a4` and so on."""

    def __init__(self, size=1, groups=1, secure=False):
        super().__init__()
        self.directory = Path(self.enter_context(tempfile.TemporaryDirectory(prefix="synod-clients-")))
        self.environment = {}
        options = self._create_certificates() if secure else []
        secret = self.directory / "secret"
        secret.touch(0o600)
        secret.write_text(secrets.token_hex(32))
        self.groups = [self._start_group(size, options)]
        self.groups += [self._start_group(size, ["--group-secret-file", secret]) for _ in range(groups - 1)]
        self.endpoints = [("https://" if secure else "") + member.address for member in self.groups[0]]
        self.environment["SYNOD_ENDPOINTS"] = ",".join(self.endpoints)

        self.synod("keyspace", "create", "bank", "--consistency", "linearizable")
        for number, group in enumerate(self.groups[1:], 2):
            self.synod("group", "add", group[0].address, "--secret-file", secret, "--clock-error-max", "5ms")
            self.synod("group", "balance", "off")
            self.synod("range", "split", "bank", f"a{2 * number - 2}")
            self.synod("range", "move", "bank", f"a{2 * number - 2}", "--to", str(number))
            self.endpoints += [member.address for member in group]
        if secure:
            self.environment["PASSWORD"] = "pass:word"
            self.synod("user", "create", "root", "--role", "root", "--password-env", "PASSWORD")
            self.environment["SYNOD_USER"] = "root:pass:word"
            self.synod("auth", "enable")

    def synod(self, *words):
        command = ["synod", *words, f"--timeout={TIMEOUT}s"]
        until(
            lambda: (
                subprocess.run(
                    command, env=os.environ | self.environment, stdout=subprocess.DEVNULL
                ).returncode
                == 0
            )
        )

    def leader(self, group=0):
        return until(lambda: next((member for member in self.groups[group] if member.leads()), None))

    def disturb(self, rounds, history):
        """Kills, isolates and pauses leaders. Clients must make progress before and after each fault."""

        def await_progress():
            before = history.read_text().count('"ok"')
            until(lambda: history.read_text().count('"ok"') >= before + 30)

        for fault in itertools.islice(itertools.cycle(["kill", "partition", "pause"]), rounds):
            await_progress()
            group = random.randrange(len(self.groups))
            leader = self.leader(group)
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
        member.process.send_signal(signal.SIGSTOP)
        try:
            yield
        finally:
            member.process.send_signal(signal.SIGCONT)

    def _create_certificates(self):
        at = self.directory
        subprocess.run(["synod", "cert", "--out", at, "--host", "127.0.0.1"], check=True, capture_output=True)
        files = {"SYNOD_CACERT": "ca.pem", "SYNOD_CERT": "client.pem", "SYNOD_KEY": "client.key"}
        self.environment |= {name: str(at / file) for name, file in files.items()}
        return [
            f"--cert-file={at}/member.pem",
            f"--key-file={at}/member.key",
            f"--trusted-ca-file={at}/ca.pem",
        ]

    def _start_group(self, size, options):
        addresses = {f"n{number + 1}": free_address() for number in range(size)}
        command = ["synod", "serve", "--until-stdin-closes", "--fault-injection", *options]
        command += [f"--member={name}={free_address()},{address}" for name, address in addresses.items()]
        group = [
            Member(name, address, [*command, "--name", name, "--data-dir", self.directory / address])
            for name, address in addresses.items()
        ]
        for member in group:
            member.start()
            self.callback(member.kill)
        return group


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
        return exchange(address, self.command, self.path, self.body, dict(self.headers))

    def log_message(self, *_):
        pass


@contextlib.contextmanager
def serve(respond, tls=None):
    """Yields the address of a server. `respond` returns a status, a body and headers, or None to hang up."""
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.socket.listen(128)
        server.respond = respond
        if tls:
            server.socket = tls.wrap_socket(server.socket, server_side=True)
        threading.Thread(target=server.serve_forever, args=[0.05], daemon=True).start()
        try:
            yield f"127.0.0.1:{server.server_port}"
        finally:
            server.shutdown()


def lossy(address):
    """Returns a proxy that executes every request, but loses the first response to each idempotency key."""
    seen = {None}

    def respond(request):
        response = request.forward(address)
        key = request.headers["Idempotency-Key"]
        return response if key in seen else seen.add(key)

    return serve(respond)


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
