"""Clusters that speak ZooKeeper's or Consul's protocol, started through `server-shim`."""

import atexit
import json
import os
import pathlib
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time
import urllib.request

import lib

SHIM = pathlib.Path(__file__).resolve().with_name('server-shim')
os.environ['CHECKPOINT_DISABLE'] = '1'  # no update checks by HashiCorp's programs


def isolate():
    """Move to a network of our own. Some suites listen on all addresses, or register checks of foreign ones."""
    if not lib.own_network():
        sys.exit('Cannot create a network namespace. Run this as root.')
    os.environ.update(
        TMPDIR=str(lib.RUN),
        no_proxy='*',
        NO_PROXY='*',
        SB_SERVER_LOG=str(lib.LOGS / f'{lib.suite()}.servers'),
    )


def conda(package, version):
    """The folder with the programs of a package of conda-forge."""
    home = lib.CACHE / 'conda' / f'{package}-{version}'
    if not (home / 'bin').exists():
        lib.quiet('micromamba', 'create', '-y', '-q', '-p', home, '-c', 'conda-forge', f'{package}={version}')
    return home / 'bin'


def need_consul():
    """Install the real server: $SB_CONSUL, or conda-forge's 1.7.3, which is under the MPL."""
    if lib.TARGET == 'real' and 'SB_CONSUL' not in os.environ:
        os.environ['SB_CONSUL'] = str(conda('consul', '1.7.3') / 'consul')


def path_with(program, kind):
    """A PATH on which `program` is the shim."""
    script = lib.RUN / 'bin' / program
    script.parent.mkdir(exist_ok=True)
    script.write_text(f'#!/bin/sh\nexec "{sys.executable}" "{SHIM}" {kind} "$@"\n')
    script.chmod(0o755)
    return f'{script.parent}:{os.environ["PATH"]}'


def until(condition, seconds=30, pause=0.1):
    """The first true result of `condition`, or None after that time."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        try:
            if result := condition():
                return result
        except OSError:
            pass
        time.sleep(pause)


class Members:
    """Processes that end with a `with`, or with the script. Needs `isolate`: the ports are fixed."""

    def __init__(self, members=3, **settings):
        self.home = tempfile.TemporaryDirectory()
        self.ports = [self.FIRST + 10 * i for i in range(members)]
        self.endpoints = [f'127.0.0.1:{port}' for port in self.ports]
        self.processes, self.arguments = {}, []
        atexit.register(self.__exit__)
        for i in range(members):
            data = pathlib.Path(self.home.name, str(i))
            data.mkdir()
            self.arguments.append(self.configure(i, data, settings))
            self.start(i)
        self.is_ready = all(self.wait(i) for i in range(members))

    def start(self, i):
        with open(os.environ.get('SB_SERVER_LOG', os.devnull), 'a') as log:
            self.processes[i] = subprocess.Popen(
                [sys.executable, SHIM, *self.arguments[i]], stdout=log, stderr=log, stdin=subprocess.DEVNULL
            )

    def wait(self, i):
        return (
            until(lambda: self.processes[i].poll() is not None or self.serves(i), 120)
            and self.processes[i].poll() is None
        )

    def kill(self, i):
        self.processes[i].kill()
        self.processes[i].wait()

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for i in self.processes:
            self.kill(i)
        self.home.cleanup()


class ZooKeeper(Members):
    FIRST = 26100

    def configure(self, i, data, settings):
        settings = {
            'tickTime': 2000,
            'initLimit': 10,
            'syncLimit': 5,
            'dataDir': data,
            'clientPort': self.ports[i],
            'maxClientCnxns': 0,
            '4lw.commands.whitelist': '*',
            'extendedTypesEnabled': 'true',
            **settings,
            **{f'server.{k + 1}': f'127.0.0.1:{port + 1}:{port + 2}' for k, port in enumerate(self.ports)},
        }
        (data / 'myid').write_text(str(i + 1))
        (data / 'zoo.cfg').write_text(''.join(f'{key}={value}\n' for key, value in settings.items()))
        return ['zookeeper', '-Dznode.container.checkIntervalMs=1000', data / 'zoo.cfg']

    def serves(self, i):
        """True if the member opens a session, which is closed again."""
        with socket.create_connection(('127.0.0.1', self.ports[i]), 5) as s:
            s.sendall(struct.pack('>iiqiqi16s', 44, 0, 0, 10000, 0, 16, b''))
            if not s.recv(64):
                return False
            s.sendall(struct.pack('>iii', 8, 1, -11))
            s.recv(64)
            return True

    def leads(self, i):
        with socket.create_connection(('127.0.0.1', self.ports[i]), 5) as connection:
            connection.sendall(b'srvr')
            return b'Mode: leader' in connection.makefile('rb').read()

    def leader(self):
        """The position of the leader. All members must be running."""
        return until(lambda: [i for i in self.processes if self.leads(i)], 180)[0]


class Consul(Members):
    FIRST = 8500  # written into some tests

    def configure(self, i, data, settings):
        port = self.ports[i]
        (data / 'config.json').write_text(
            json.dumps(
                {
                    'server': True,
                    'bootstrap_expect': len(self.ports),
                    'node_name': f'member{i + 1}',
                    'data_dir': str(data),
                    'bind_addr': '127.0.0.1',
                    'ports': {
                        'http': port,
                        'serf_lan': port + 1,
                        'server': port + 2,
                        'dns': port + 3,
                        'serf_wan': port + 4,
                    },
                    'retry_join': [f'127.0.0.1:{each + 1}' for each in self.ports],
                    'retry_interval': '1s',
                    'disable_update_check': True,
                    'performance': {'raft_multiplier': 1},
                    'log_level': 'warn',
                    **settings,
                }
            )
        )
        return ['consul', 'agent', '-config-file', data / 'config.json']

    def serves(self, i):
        with urllib.request.urlopen(f'http://{self.endpoints[i]}/v1/status/leader', timeout=5) as answer:
            return json.load(answer)

    def leader(self):
        """The position of the leader, as the first member knows it."""
        return (int(until(lambda: self.serves(0)).split(':')[1]) - self.FIRST) // 10


def compare(checks):
    """Run functions, and compare their results with those of the real server in NAME.expected. SB_WRITE=1 records them."""
    file = pathlib.Path(sys.argv[0]).with_suffix('.expected')
    expected = dict(line.split(' ', 1) for line in file.read_text().splitlines()) if file.exists() else {}
    seen = {}
    for name, check in checks.items():
        if re.search(os.environ.get('SB_TESTS', ''), name):
            try:
                seen[name] = json.dumps(check(), default=repr, sort_keys=True)
            except Exception as error:
                seen[name] = f'raised {error!r}'
    if os.environ.get('SB_WRITE') and lib.TARGET == 'real':
        expected.update({name: got for name, got in seen.items() if not name.startswith('better_')})
        file.write_text(''.join(f'{name} {expected[name]}\n' for name in checks if name in expected))
    lib.report(
        {
            name: None
            if got == expected.get(name) and not got.startswith('raised')
            else f'{got}, expected {expected.get(name)}'
            for name, got in seen.items()
        }
    )
