"""The job queue in examples/jobs under kills, as a user with only the permissions that its README grants."""

import itertools
import os
import re
import subprocess
import sys
import time
import unittest
from pathlib import Path
from unittest import mock

import synod
from cluster import TIMEOUT, Cluster, until
from harness import eventually

EXAMPLE = Path(__file__).parents[3] / "examples/jobs"
JOBS = [f"job-{number}" for number in range(60)]


class Jobs(unittest.TestCase):
    def setUp(self):
        self.cluster = self.enterContext(Cluster(size=3, secure=True))
        for command in re.findall(r"^synod (role [^#\n]*)", (EXAMPLE / "README.md").read_text(), re.M):
            self.cluster.synod(*command.split())
        self.cluster.groups[0].add_user("app", "secret", "--role=jobs")
        self.enterContext(
            mock.patch.dict(os.environ, self.cluster.environment | {"SYNOD_USER": "app:secret"})
        )
        self.db = self.enterContext(synod.Client(timeout=TIMEOUT))
        self.processes = {}

    def start(self, *arguments):
        process = subprocess.Popen(
            [sys.executable, EXAMPLE / "jobs.py", *arguments], stdout=subprocess.DEVNULL
        )
        self.addCleanup(process.wait)
        self.addCleanup(process.kill)
        self.processes[process] = arguments

    def supervise(self):
        """Starts the processes again that were killed or have failed."""
        for process in [process for process in self.processes if process.poll()]:
            self.start(*self.processes.pop(process))

    def kill(self, pid):
        for process in self.processes:
            if process.pid == pid:
                process.kill()

    def await_value(self, what, read):
        return until(what, lambda: self.supervise() or read())

    def kill_worker(self):
        # On a busy machine, all jobs may be done between two reads.
        if leases := eventually(lambda: self.supervise() or dict(self.db.scan("jobs/active/lease/"))):
            self.kill(int(max(leases.values())))

    def kill_scheduler(self):
        (leader,) = self.await_value("a scheduler", lambda: self.db.lock_holders("jobs/scheduler"))
        self.kill(int(leader.value))

    def kill_member(self):
        with self.cluster.kill(self.cluster.leader()):
            time.sleep(1)

    def done(self):
        return sorted(result.decode().lower() for _, result in self.db.scan("jobs/done/"))

    def test_each_job_is_done_once(self):
        self.db.put("jobs/state/parallel", 0)
        for role in ("scheduler", "scheduler", "worker", "worker", "worker"):
            self.start(role)
        self.start("submit", *JOBS[:10])
        self.await_value("the first jobs", lambda: len(list(self.db.scan("jobs/waiting/"))) == 10)
        self.assertEqual(self.done(), [])
        self.db.put("jobs/state/parallel", 2)

        # Each round submits the earlier jobs again, as a producer does after a crash.
        faults = itertools.cycle([self.kill_worker, self.kill_scheduler, self.kill_member])
        for count, fault in zip(range(10, len(JOBS) + 1, 10), faults):
            self.start("submit", *JOBS[:count])
            fault()
            self.await_value("progress", lambda: len(self.done()) >= count - 5)

        self.await_value("all jobs", lambda: len(self.done()) >= len(JOBS))
        self.assertEqual(self.done(), sorted(JOBS))
        self.assertEqual([*self.db.scan("jobs/waiting/"), *self.db.scan("jobs/active/")], [])
