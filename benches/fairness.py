#!/usr/bin/env python3
"""Measures etcd and Synod one after the other: a modest client beside a greedy one, overload, and counting.

    python3 benches/fairness.py [--quick] [FOLDER]

Each has three members on this machine. It takes about three minutes. `etcd` and `synod` must be in the PATH.
FOLDER is on the disk to measure. --quick checks that everything works; its figures mean nothing."""
import argparse
import json
import multiprocessing
import pathlib
import statistics
import subprocess
import sys
import tempfile
import time

sys.path.append(str(pathlib.Path(__file__).resolve().parent.parent / 'tests/harness'))
from raw_grpc import LIST_ALL, Connection, message, write_keys

PORTS = [12700, 12710, 12720]


def etcd(number, port, folder):
    clients, peers = f'http://127.0.0.1:{port}', f'http://127.0.0.1:{port + 1}'
    members = ','.join(f'n{i}=http://127.0.0.1:{at + 1}' for i, at in enumerate(PORTS))
    return ['etcd', f'--name=n{number}', f'--data-dir={folder}/{number}', f'--initial-cluster={members}',
            f'--listen-client-urls={clients}', f'--advertise-client-urls={clients}',
            f'--listen-peer-urls={peers}', f'--initial-advertise-peer-urls={peers}']


def synod(number, port, folder):
    members = [f'--member=n{i}=127.0.0.1:{at + 1},127.0.0.1:{at}' for i, at in enumerate(PORTS)]
    return ['synod', 'serve', f'--name=n{number}', f'--data-dir={folder}/{number}', *members]


def await_member(port):
    for _ in range(120):
        try:
            return Connection(port).call('KV/Put', message({1: b'modest'}))
        except OSError:
            time.sleep(0.5)
    raise SystemExit(f'The member at port {port} has not started. Is the port free?')


def milliseconds(connection, method, body):
    began = time.perf_counter()
    connection.call(method, body)
    return (time.perf_counter() - began) * 1000


def modest_p99(seconds):
    """Returns the 99th percentile of a client that alternates puts and linearizable reads."""
    connection = Connection(PORTS[0])
    end = time.monotonic() + seconds
    samples = []
    while time.monotonic() < end:
        for method in ('KV/Put', 'KV/Range'):
            samples.append(milliseconds(connection, method, message({1: b'modest'})))
            time.sleep(0.005)
    return statistics.quantiles(samples, n=100, method='inclusive')[-1]


def list_forever(lists):
    connection = Connection(PORTS[0])
    while True:
        connection.call('KV/Range', LIST_ALL)
        lists.value += 1


def measure_isolation(seconds):
    quiet = modest_p99(seconds)
    lists = multiprocessing.Value('i')
    lister = multiprocessing.Process(target=list_forever, args=(lists,), daemon=True)
    lister.start()
    loaded = modest_p99(seconds)
    assert lister.is_alive()
    lister.kill()
    print(f'  p99 of a modest client: {quiet:.1f} ms alone, {loaded:.1f} ms beside a lister '
          f'({loaded / quiet:.1f} times; {lists.get_obj().value / seconds:.1f} lists/s)')


def measure_overload(clients, seconds):
    """The saturating load is the least number of concurrent puts that reaches 90 % of the peak."""
    def rate(outstanding):
        endpoints = ','.join(f'127.0.0.1:{port}' for port in PORTS)
        # The command fails if no request succeeds, which is a result here.
        report = subprocess.run(
            ['synod', 'bench', '--json', '--keep-keys', f'--endpoints={endpoints}', f'--clients={clients}',
             f'--outstanding={outstanding}', f'--for={seconds}s', f'--warmup={seconds / 5}s'],
            stdout=subprocess.PIPE).stdout
        return json.loads(report)['operations-per-second']

    rates = {outstanding: rate(outstanding) for outstanding in (1, 4, 16, 64)}
    peak = max(rates.values())
    saturating = min(outstanding for outstanding in rates if rates[outstanding] >= 0.9 * peak)
    overloaded = rate(10 * saturating)
    print(f'  successful puts/s: {peak:.0f} at the peak, {overloaded:.0f} with {10 * saturating * clients} '
          f'at a time ({overloaded / peak:.0%})')


def measure_count(connection, keys):
    samples = []
    for _ in range(15):
        # A write in the range keeps a server from reusing its last count.
        connection.call('KV/Put', message({1: b'list/00000000'}))
        samples.append(milliseconds(connection, 'KV/Range', LIST_ALL + message({9: 1})))
    print(f'  counting {keys} keys: {statistics.median(samples):.1f} ms')


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument('--quick', action='store_true')
    parser.add_argument('folder', nargs='?', default='.')
    options = parser.parse_args()
    keys, clients, seconds = (1_000, 2, 0.5) if options.quick else (100_000, 64, 5)

    for server in (etcd, synod):
        print(subprocess.check_output([server.__name__, '--version'], text=True).splitlines()[0], flush=True)
        with tempfile.TemporaryDirectory(dir=options.folder) as folder:
            members = [subprocess.Popen(server(number, port, folder), stderr=subprocess.DEVNULL)
                       for number, port in enumerate(PORTS)]
            try:
                for port in PORTS:
                    await_member(port)
                connection = Connection(PORTS[0])
                write_keys(connection, keys)
                time.sleep(seconds)
                measure_count(connection, keys)
                measure_isolation(3 * seconds)
                measure_overload(clients, seconds)
            finally:
                for member in members:
                    member.kill()
                    member.wait()


if __name__ == '__main__':
    main()
