"""Starts three members of Synod and two banks, each as a process, with their data in one folder."""

import contextlib
import importlib.util
import json
import os
import secrets
import shutil
import socket
import subprocess
import sys
import tempfile
import time
import urllib.request
from pathlib import Path

HERE = Path(__file__).parent
BANKS = ("north", "south")
MEMBERS = ("n1", "n2", "n3")
# Ports are reserved in blocks of this size, by listeners that stay open until this process ends.
BLOCK, RESERVED = 20, []


def find_package():
    """Lets this process and its children import the package `synod` of this repository."""
    root = HERE.resolve().parents[1]
    paths = [str(root / "clients/python/src"), str(root / "target/python-packages")]
    sys.path[:0] = paths
    os.environ["PYTHONPATH"] = os.pathsep.join([*paths, *filter(None, [os.environ.get("PYTHONPATH")])])
    if not all(map(importlib.util.find_spec, ["anyio", "httpcore2"])):
        if subprocess.run(
            [sys.executable, "-m", "pip", "install", "--target", paths[1], "httpcore2[asyncio]<3"]
        ).returncode:
            sys.exit("Cannot install httpcore2. It needs pip, on Debian: apt-get install python3-pip")
        importlib.invalidate_caches()


find_package()


def find_synod():
    """Returns the program in PATH, or builds it."""
    if found := shutil.which("synod"):
        return found
    subprocess.run(["cargo", "build"], cwd=HERE, check=True)
    return str(HERE.resolve().parents[1] / "target/debug/synod")


def free_ports():
    """Yields free ports below those of outgoing connections, so that a restarted process finds its own.

    A listener on the first port of a block reserves the block, even while the other ports are not in use."""
    for first in range(10_000, 20_000, BLOCK):
        with contextlib.suppress(OSError):
            RESERVED.append(socket.create_server(("127.0.0.1", first)))
            for port in range(first + 1, first + BLOCK):
                socket.create_server(("127.0.0.1", port)).close()
                yield port
    sys.exit("All ports from 10000 to 20000 are in use. Stop a program that uses them.")


class System(contextlib.AbstractContextManager):
    def __init__(self, accounts):
        """`accounts` has the first balances of each bank."""
        self.synod, self.folder = find_synod(), Path(tempfile.mkdtemp(prefix="synod-bank-"))
        self.accounts, self.commands, self.processes = accounts, {}, {}
        self.ports = dict(zip(BANKS + MEMBERS + tuple(f"{name}-peers" for name in MEMBERS), free_ports()))
        self.endpoints, token = [self.address(name) for name in MEMBERS], secrets.token_hex(16)
        self.env = os.environ | {
            "BANK_TOKEN": token,
            "BANK_AUTHORIZATION": f"Bearer {token}",
            "SYNOD_ENDPOINTS": ",".join(self.endpoints),
        }

    def __enter__(self):
        with contextlib.ExitStack() as on_error:
            on_error.push(self)
            members = [
                f"--member={name}={self.address(name + '-peers')},{self.address(name)}" for name in MEMBERS
            ]
            for name in MEMBERS:
                self.start(
                    name, self.synod, "serve", "--name", name, "--data-dir", self.folder / name, *members
                )
            for bank in BANKS:
                balances = [f"{name}={balance}" for name, balance in self.accounts[bank].items()]
                self.start(
                    bank, sys.executable, HERE / "bank.py", self.ports[bank], self.database(bank), *balances
                )
            for bank in BANKS:
                self.balances(bank)
                add = ["participant", "add", bank, "--http", f"http://{self.address(bank)}", "--two-phase"]
                add += ["--header-env", "Authorization=BANK_AUTHORIZATION", "--timeout", "60s"]
                subprocess.run([self.synod, *add], env=self.env, check=True, stdout=subprocess.DEVNULL)
            on_error.pop_all()
        return self

    def __exit__(self, *_):
        for name in self.processes:
            self.kill(name)
        shutil.rmtree(self.folder)

    def address(self, name):
        return f"127.0.0.1:{self.ports[name]}"

    def database(self, bank):
        return self.folder / f"{bank}.db"

    def start(self, name, *command):
        """Starts a process. Without a command, starts it again."""
        command = self.commands.setdefault(name, [str(word) for word in command])
        quiet = subprocess.DEVNULL if name in MEMBERS else None
        self.processes[name] = subprocess.Popen(command, env=self.env, stderr=quiet)

    def kill(self, name):
        self.processes[name].kill()
        self.processes[name].wait()

    def balances(self, bank):
        headers = {"Authorization": self.env["BANK_AUTHORIZATION"]}
        request = urllib.request.Request(f"http://{self.address(bank)}/accounts", headers=headers)
        for _ in range(600):
            with contextlib.suppress(OSError):
                return json.load(urllib.request.urlopen(request))
            time.sleep(0.05)
        sys.exit(f"The bank {bank} does not start.")
