"""Shared parts of the suites: other projects' packages, a private network, logs, and the report.

TARGET    synod (default), or real to validate a suite against etcd, ZooKeeper or Consul itself
PROTOCOL  Synod's protocol
SB_TESTS  selects tests
SB_CACHE  directory for packages, logs and data (default: `synod-suites` in the user's cache)
"""

import atexit
import contextlib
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
import tempfile

from .processes import Process, eventually, run

TARGET = os.environ.get('TARGET', 'synod')
IS_REAL = TARGET == 'real'
SCRIPT = pathlib.Path(sys.argv[0]).resolve()
NAME = f'{SCRIPT.parent.name}/{SCRIPT.name}'
CACHE = pathlib.Path(os.environ.get('SB_CACHE', pathlib.Path.home() / '.cache/synod-suites')).absolute()
LOGS = CACHE / 'log' / TARGET / NAME
# Temporary files of this run, and of the programs that it starts.
RUN = CACHE / 'run' / str(os.getpid())

if TARGET not in ('real', 'synod'):
    sys.exit('Set TARGET to synod or real.')
# A run that dies must leave no earlier result behind.
shutil.rmtree(LOGS, ignore_errors=True)
LOGS.mkdir(parents=True)
RUN.mkdir(parents=True, exist_ok=True)
atexit.register(shutil.rmtree, RUN, ignore_errors=True)
tempfile.tempdir = str(RUN)
os.environ.update(TMPDIR=str(RUN), SB_LOGS=str(LOGS))


# --- packages -------------------------------------------------------------------------------------


def venv(name, *packages):
    """Returns the Python of a virtual environment with these packages."""
    home = CACHE / 'venv' / name
    mark = home / 'packages'
    wanted = '\n'.join(packages)
    if not mark.exists() or mark.read_text() != wanted:
        run(sys.executable, '-m', 'venv', '--clear', home)
        run(home / 'bin/python', '-m', 'pip', 'install', '-q', *packages)
        mark.write_text(wanted)
    return home / 'bin/python'


def inside(name, *packages):
    """Continues this script in a virtual environment with these packages."""
    python = venv(name, *packages)
    if pathlib.Path(sys.prefix) != python.parent.parent:
        os.execv(python, [str(python), *sys.argv])


def sdist(name, version):
    """Returns the unpacked source distribution of a Python package, which includes its tests."""
    home = CACHE / 'src' / f'{name}-{version}'
    if not home.exists():
        download = 'pip download -q --no-deps --no-binary :all:'.split()
        run(sys.executable, '-m', *download, '-d', RUN, f'{name}=={version}')
        with tarfile.open(RUN / f'{name}-{version}.tar.gz') as packed:
            packed.extractall(home.parent)
    return home


def conda(package, version):
    """Returns the directory with the programs of a package from conda-forge."""
    home = CACHE / 'conda' / f'{package}-{version}'
    if not (home / 'bin').exists():
        run('micromamba', 'create', '-y', '-q', '-p', home, '-c', 'conda-forge', f'{package}={version}')
    return home / 'bin'


def need_consul():
    """Adds Consul 1.7.3, which is under the MPL, to the PATH unless that has a release."""
    if not shutil.which('consul'):
        os.environ['PATH'] += f':{conda("consul", "1.7.3")}'


# --- processes ------------------------------------------------------------------------------------


def isolate():
    """Moves this process and those that it starts to a network of their own, where nothing can be downloaded.

    Some suites need the usual ports, listen on all addresses, or register checks of foreign ones."""
    if ctypes.CDLL(None).unshare(0x40000000):  # CLONE_NEWNET
        sys.exit('Cannot create a network namespace. Run this as root.')
    run('ip', 'link', 'set', 'lo', 'up')
    os.environ.update(no_proxy='*', NO_PROXY='*')


def start(name, *command, cwd=RUN, **options):
    """Starts a program, whose log has this name."""
    return Process(command, LOGS / f'{name}.log', cwd=cwd, **options).start()


def run_tests(command, seconds=1500, **options):
    """Runs another project's tests, ends them and their servers after some time, and returns their output."""
    process = start('tests', *command, start_new_session=True, **options)
    try:
        process.popen.wait(seconds)
    except subprocess.TimeoutExpired:
        print(f'{NAME} was ended after {seconds} s', file=sys.stderr)
    finally:
        with contextlib.suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
    return process.output()


# --- results --------------------------------------------------------------------------------------


def report(results, skipped=()):
    """Prints `NAME passed/total`. `results` has None or the error for each test.

    Exits with 1 unless exactly the tests in SCRIPT.excluded fail. Its lines are `regex  # reason`."""
    failed = {name: why for name, why in results.items() if why is not None}
    with open(LOGS / 'results.log', 'w') as log:
        for name, why in failed.items():
            log.write(f'FAIL {name}: {" ".join(str(why).split())[:900]}\n')
        for name in skipped:
            log.write(f'skip {name}\n')
        for name, why in results.items():
            if why is None:
                log.write(f'pass {name}\n')
    print(f'{NAME} {len(results) - len(failed)}/{len(results)}', flush=True)

    file = SCRIPT.with_suffix('.excluded')
    lines = file.read_text().splitlines() if not IS_REAL and file.exists() else []
    patterns = [pattern for line in lines if (pattern := line.split('  #')[0].strip())]
    excluded = {name for name in results if any(re.search(pattern, name) for pattern in patterns)}
    unexpected = sorted(excluded ^ failed.keys())
    for name in unexpected:
        print(f'{name}: {str(failed.get(name, "passes, but is excluded"))[:300]}', file=sys.stderr)
    if unexpected or not results:
        sys.exit(f'{NAME} has failed. See {LOGS}')


class Steps(dict):
    """The results of a scenario, in which each step depends on the earlier ones."""

    def __init__(self, seconds):
        self.seconds = seconds

    def expect(self, name, condition):
        """Waits for a condition. If it stays false, reports the results so far and exits."""
        self[name] = (
            None if eventually(condition, self.seconds, pause=0.6) else f'not within {self.seconds} s'
        )
        if self[name]:
            report(self)


def selected(checks):
    """Returns the entries of a dict whose names match SB_TESTS."""
    return {name: check for name, check in checks.items() if re.search(os.environ.get('SB_TESTS', ''), name)}


def compare(checks):
    """Runs functions, and compares their results with the real server's in SCRIPT.expected.

    With TARGET=real, SB_WRITE=1 records them."""
    file = SCRIPT.with_suffix('.expected')
    expected = dict(line.split(' ', 1) for line in file.read_text().splitlines()) if file.exists() else {}
    seen = {}
    for name, check in selected(checks).items():
        try:
            seen[name] = json.dumps(check(), default=repr, sort_keys=True)
        except Exception as error:
            seen[name] = f'raised {error!r}'

    if os.environ.get('SB_WRITE') and IS_REAL:
        expected.update({name: got for name, got in seen.items() if not name.startswith('better_')})
        file.write_text(''.join(f'{name} {expected[name]}\n' for name in checks if name in expected))

    def difference(name, got):
        if got != expected.get(name) or got.startswith('raised'):
            return f'{got}, expected {expected.get(name)}'

    report({name: difference(name, got) for name, got in seen.items()})


def pytest(python, source, *arguments, env=(), timeout=60):
    """Runs a package's own tests, and reports. A test that was collected but did not run has failed.

    Plugins can be beside the script."""
    record = RUN / 'record'
    path = os.pathsep.join(map(str, [SCRIPT.parent, SCRIPT.parents[1], source]))
    variables = {'PYTHONDONTWRITEBYTECODE': '1', 'PYTHONPATH': path, 'SB_RECORD': str(record), **dict(env)}
    # A client may recurse without end, and pytest crashes or hangs when it formats such a traceback.
    options = ['-p', 'harness.record', '-p', 'no:cacheprovider', '--tb=line', f'--timeout={timeout}']
    run_tests([python, '-m', 'pytest', *options, *arguments], cwd=source, env=os.environ | variables)
    if not record.exists():
        sys.exit(f'{NAME}: pytest collected nothing. See {LOGS}')

    results = {}
    skipped = []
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
