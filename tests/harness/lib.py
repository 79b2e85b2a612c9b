"""Shared parts of the suites: a cache for other projects' packages, and the report.

TARGET    synod (default): `synod` on the PATH; real: ZooKeeper or Consul itself, to validate a suite
PROTOCOL  Synod's protocol
SB_TESTS  selects tests
SB_CACHE  folder for packages, logs and data (default: `synod-suites` in the user's cache)
"""

import atexit
import ctypes
import json
import os
import pathlib
import re
import shutil
import signal
import subprocess
import sys
import tarfile

TARGET = os.environ.get('TARGET', 'synod')
CACHE = pathlib.Path(os.environ.get('SB_CACHE', pathlib.Path.home() / '.cache/synod-suites')).absolute()
LOGS = CACHE / 'log' / TARGET
RUN = CACHE / 'run' / str(os.getpid())
if TARGET not in ('real', 'synod'):
    sys.exit('TARGET is synod or real')
for made in (LOGS, RUN):
    made.mkdir(parents=True, exist_ok=True)
atexit.register(shutil.rmtree, RUN, ignore_errors=True)
for old in LOGS.glob(f'{pathlib.Path(sys.argv[0]).stem}.*'):
    old.unlink()  # so that a run that dies leaves no earlier result behind
for ending in (signal.SIGTERM, signal.SIGHUP):
    signal.signal(ending, lambda number, _: sys.exit(128 + number))


# --- packages -------------------------------------------------------------------------------------


def quiet(*command, **more):
    """Run a step of the preparation; show what it said only if it fails."""
    done = subprocess.run(
        [str(c) for c in command], text=True, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, **more
    )
    if done.returncode:
        sys.exit(f'{" ".join(map(str, command))} failed:\n{done.stdout[-4000:]}')
    return done.stdout


def venv(name, *packages):
    """The python of a virtual environment that holds these packages."""
    home = CACHE / 'venv' / name
    mark, wanted = home / 'packages', '\n'.join(packages)
    if not mark.exists() or mark.read_text() != wanted:
        shutil.rmtree(home, ignore_errors=True)
        quiet(sys.executable, '-m', 'venv', home)
        quiet(home / 'bin/python', '-m', 'pip', 'install', '-q', *packages)
        mark.write_text(wanted)
    return home / 'bin/python'


def inside(name, *packages):
    """Go on with this script in a virtual environment that holds these packages."""
    python = venv(name, *packages)
    if pathlib.Path(sys.prefix) != python.parent.parent:
        os.execv(python, [str(python), *sys.argv])


def sdist(name, version):
    """The unpacked source distribution of a Python package, tests included."""
    home = CACHE / 'src' / f'{name}-{version}'
    if not home.exists():
        quiet(
            sys.executable,
            '-m',
            'pip',
            'download',
            '-q',
            '--no-deps',
            '--no-binary',
            ':all:',
            '-d',
            RUN,
            f'{name}=={version}',
        )
        home.parent.mkdir(parents=True, exist_ok=True)
        with tarfile.open(RUN / f'{name}-{version}.tar.gz') as packed:
            packed.extractall(home.parent)
    return home


# --- servers --------------------------------------------------------------------------------------


def own_network():
    """Move this process and what it starts to a network of its own, where the usual ports are free. Nothing can be
    downloaded from then on. False where that is not allowed."""
    if ctypes.CDLL(None).unshare(0x40000000):  # CLONE_NEWNET
        return False
    quiet('ip', 'link', 'set', 'lo', 'up')
    return True


# --- results --------------------------------------------------------------------------------------


def suite():
    return pathlib.Path(sys.argv[0]).stem


def report(results, skipped=()):
    """Prints `NAME passed/total`. `results` has None or the error for each test.

    Exits with 1 unless exactly the tests in NAME.excluded fail. Its lines are `regex  # reason`."""
    failed = {name: why for name, why in results.items() if why is not None}
    with open(LOGS / f'{suite()}.log', 'w') as log:
        for name, why in failed.items():
            log.write(f'FAIL {name}: {" ".join(str(why).split())[:900]}\n')
        for name in skipped:
            log.write(f'skip {name}\n')
        for name, why in results.items():
            if why is None:
                log.write(f'pass {name}\n')
    print(f'{suite()} {len(results) - len(failed)}/{len(results)}', flush=True)
    file = pathlib.Path(sys.argv[0]).with_suffix('.excluded')
    lines = file.read_text().splitlines() if TARGET == 'synod' and file.exists() else []
    patterns = [pattern for line in lines if (pattern := line.split('  #')[0].strip())]
    excluded = {name for name in results if any(re.search(pattern, name) for pattern in patterns)}
    unexpected = sorted(excluded ^ failed.keys())
    for name in unexpected:
        print(f'{name}: {str(failed.get(name, "passes, but is excluded"))[:300]}', file=sys.stderr)
    if unexpected or not results:
        sys.exit(f'{suite()} has failed. See {LOGS}')


def run(command, seconds=1500, **more):
    """Run a suite with its output in a file, and end it when it takes too long. Gives that file."""
    output = LOGS / f'{suite()}.output'
    with open(output, 'w') as out:
        process = subprocess.Popen(
            [str(c) for c in command],
            stdout=out,
            stderr=subprocess.STDOUT,
            stdin=subprocess.DEVNULL,
            start_new_session=True,
            **more,
        )
        try:
            process.wait(seconds)
        except subprocess.TimeoutExpired:
            print(f'{suite()} was ended after {seconds} s', file=sys.stderr)
        finally:
            try:
                os.killpg(process.pid, signal.SIGKILL)  # its own session: what the suite left running
            except ProcessLookupError:
                pass
            process.wait()
    return output


def pytest(python, source, *arguments, env=None, paths=(), timeout=60):
    """Run a package's own tests with pytest, and report. What was collected and did not run has failed."""
    record = RUN / 'record'
    path = os.pathsep.join(map(str, [pathlib.Path(__file__).parent, sys.path[0], source, *paths]))
    # No tracebacks: a client may recurse without end where watches are refused, and pytest crashes or hangs upon formatting that.
    run(
        [
            python,
            '-m',
            'pytest',
            '-p',
            'record',
            '-p',
            'no:cacheprovider',
            '--tb=line',
            f'--timeout={timeout}',
            *arguments,
        ],
        cwd=source,
        env={
            **os.environ,
            'PYTHONDONTWRITEBYTECODE': '1',
            'PYTHONPATH': path,
            'SB_RECORD': str(record),
            **(env or {}),
        },
    )
    if not record.exists():
        sys.exit(f'{suite()}: pytest collected nothing; see {LOGS}')
    results, skipped = {}, []
    for line in record.read_text().splitlines():
        test, outcome, why = json.loads(line)
        if outcome == 'skipped':
            results.pop(test)
            skipped.append(test)
        elif outcome != 'passed':
            results[test] = why or outcome
        elif results[test] == 'did not run':
            results[test] = None
    report(results, skipped)
