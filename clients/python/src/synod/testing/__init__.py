"""Temporary clusters for the tests of an application. With pytest, use the fixture `synod_cluster`."""

import contextlib
import os
import re
import shutil
import subprocess
import tempfile
import time
from pathlib import Path
from typing import Self

from .._blocking import Client

__all__ = ["Cluster"]

# Time after which the start of a member or a command has failed, in seconds.
TIMEOUT = 60.0
# Pause between two checks whether the member has started, in seconds.
POLL = 0.005
# The member chooses free ports, elects itself soon, and stops even if the tests are killed.
OPTIONS = [
    "--member=n1=127.0.0.1:0",
    "--listen-clients=127.0.0.1:0",
    "--election-timeout=200ms",
    "--until-stdin-closes",
]


class Cluster:
    """An empty cluster of one member, without logins. It needs the program `synod` in PATH.

    Use it in a `with` statement, which stops it and deletes its data.
    """

    def __init__(self) -> None:
        if shutil.which("synod") is None:
            raise RuntimeError("The program `synod` is not in PATH. Install it, or add its directory.")
        # Settings for another cluster must not apply to this one.
        self._environment = {name: text for name, text in os.environ.items() if not name.startswith("SYNOD_")}

        with contextlib.ExitStack() as cleanup:
            directory = Path(cleanup.enter_context(tempfile.TemporaryDirectory(prefix="synod-test-")))
            self.endpoint = self._start(directory, cleanup)
            """Address for clients, as `HOST:PORT`."""
            self._environment["SYNOD_ENDPOINTS"] = self.endpoint
            self.client = cleanup.enter_context(Client(self.endpoint))
            """A client of this cluster."""
            # A new cluster would accept the newest features only a moment later.
            self.run("upgrade", "finalize")
            self._cleanup = cleanup.pop_all()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self._cleanup.close()

    def run(self, *words: str) -> str:
        """Runs a command of `synod` on this cluster, such as `participant add`, and returns its output."""
        command = ["synod", *words]
        done = subprocess.run(
            command, env=self._environment, capture_output=True, text=True, timeout=TIMEOUT, check=False
        )
        if done.returncode != 0:
            raise RuntimeError(f"The command has failed: {done.stdout}{done.stderr}")
        return done.stdout

    def _start(self, directory: Path, cleanup: contextlib.ExitStack) -> str:
        """Starts the member, and returns its address."""
        log = directory / "log"
        with log.open("w") as output:
            command = ["synod", "serve", *OPTIONS, "--data-dir", str(directory / "data")]
            member = subprocess.Popen(
                command, env=self._environment, stdin=subprocess.PIPE, stdout=output, stderr=output
            )
        cleanup.enter_context(member)
        cleanup.callback(member.kill)

        deadline = time.monotonic() + TIMEOUT
        while not (found := re.search(r"clients at (\S+),", log.read_text())):
            if member.poll() is not None or time.monotonic() > deadline:
                raise RuntimeError(f"The cluster has not started. Its log is:\n{log.read_text()}")
            time.sleep(POLL)
        return found[1]
