"""Processes that end with the script, free ports, and waiting."""

import atexit
import contextlib
import http.client
import pathlib
import random
import re
import shlex
import signal
import socket
import subprocess
import sys
import threading
import time

# Default limit of a wait. It is long enough for a debug build on a busy machine.
TIMEOUT_S = 180
# Ports are reserved in blocks of this size, as in `examples/bank`, so that scripts can run side by side.
BLOCK = 20

# By default, these signals would end Python without running its `atexit` functions.
for ending in (signal.SIGTERM, signal.SIGHUP):
    signal.signal(ending, lambda number, _: sys.exit(128 + number))


def until(what, operation, is_done=bool, *, seconds=TIMEOUT_S, pause=0.1):
    """Retries an operation until `is_done` accepts its result, and returns that, or raises TimeoutError.

    Failed requests and commands are retried too."""
    end = time.monotonic() + seconds
    while True:
        try:
            if is_done(result := operation()):
                return result
        except (OSError, http.client.HTTPException) as error:
            result = error
        if time.monotonic() > end:
            raise TimeoutError(f'Waited {seconds} s for {what}. The last result: {result}')
        time.sleep(pause)


def retry(what, operation, **limits):
    """Like `until`, but accepts any result."""
    return until(what, operation, lambda _: True, **limits)


def eventually(condition, seconds=30, pause=0.1):
    """Like `until`, but returns None after the time."""
    with contextlib.suppress(TimeoutError):
        return until('a condition', condition, seconds=seconds, pause=pause)


def run(*command, fails=False, timeout=900, **options):
    """Returns the output of a command, or its error message if it is meant to fail.

    Raises ChildProcessError if the command ends the other way."""
    words = [str(word) for word in command]
    done = subprocess.run(words, capture_output=True, text=True, timeout=timeout, **options)
    if bool(done.returncode) != fails:
        said = done.stdout[-2000:] + done.stderr[-2000:]
        raise ChildProcessError(f'{shlex.join(words)} ended with code {done.returncode}:\n{said}')
    return done.stderr if fails else done.stdout


def reserve_ports():
    """Yields free ports below those of outgoing connections, so that a restarted member finds its own.

    A listener on the first port of a block reserves the block, until this generator is dropped."""
    with contextlib.ExitStack() as listeners:
        for first in random.sample(range(11_000, 20_000, BLOCK), 9_000 // BLOCK):
            with contextlib.suppress(OSError):
                listeners.enter_context(socket.create_server(('127.0.0.1', first)))
                for port in range(first + 1, first + BLOCK):
                    socket.create_server(('127.0.0.1', port)).close()
                    yield port
    raise RuntimeError('All ports are used up.')


PORTS, PORTS_LOCK = reserve_ports(), threading.Lock()


def free_port():
    """Returns a port that no other script gets, even while nothing listens on it."""
    with PORTS_LOCK:
        return next(PORTS)


class Process:
    """A program that can be restarted. Its output is appended to `log`. `options` are those of `Popen`."""

    def __init__(self, command, log, **options):
        self.command = command
        self.log = pathlib.Path(log)
        self.options = {'stdin': subprocess.DEVNULL, **options}
        self.popen = None

    def start(self):
        words = [str(word) for word in self.command]
        with self.log.open('a') as log:
            self.popen = subprocess.Popen(words, stdout=log, stderr=log, **self.options)
        atexit.register(self.kill)
        return self

    def kill(self):
        if self.popen:
            with self.popen:
                self.popen.kill()

    def stop(self):
        """Asks the program to shut down, and waits for that."""
        self.popen.terminate()
        self.popen.wait(TIMEOUT_S)
        self.kill()

    def pause(self):
        self.popen.send_signal(signal.SIGSTOP)

    def resume(self):
        self.popen.send_signal(signal.SIGCONT)

    @property
    def pid(self):
        return self.popen.pid

    def is_running(self):
        return self.popen.poll() is None

    def output(self):
        return self.log.read_text(errors='replace')

    def resident_bytes(self):
        return int(run('ps', '-o', 'rss=', '-p', self.pid)) * 1024

    def peak_bytes(self):
        """Returns the highest resident memory since the start or the last call. Needs Linux."""
        status = pathlib.Path(f'/proc/{self.pid}/status').read_text()
        pathlib.Path(f'/proc/{self.pid}/clear_refs').write_text('5')
        return int(re.search(r'VmHWM:\s*(\d+)', status)[1]) * 1024

    def cpu_seconds(self):
        # This is the id of another process's CPU clock on Linux.
        return time.clock_gettime(~self.pid << 3 | 2)
