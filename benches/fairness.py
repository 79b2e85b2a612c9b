#!/usr/bin/env python3
"""Measures etcd and Synod one after the other: a modest client beside a greedy one, overload, and counting.

Each has three members on this machine. It takes about three minutes. `etcd` and `synod` must be in the
PATH."""

import json
import multiprocessing
import statistics
import sys
import time

sys.path.append(f'{sys.path[0]}/../tests')
from harness import Etcd, Synod, benchmark, run
from harness.raw_grpc import LIST_ALL, Connection, message, write_keys


def milliseconds(connection, method, body):
    began = time.perf_counter()
    connection.call(method, body)
    return (time.perf_counter() - began) * 1000


def modest_p99(port, seconds):
    """Returns the 99th percentile of a client that alternates puts and linearizable reads."""
    connection = Connection(port)
    end = time.monotonic() + seconds
    samples = []
    while time.monotonic() < end:
        for method in ('KV/Put', 'KV/Range'):
            samples.append(milliseconds(connection, method, message({1: b'modest'})))
            time.sleep(0.005)
    return statistics.quantiles(samples, n=100, method='inclusive')[-1]


def list_forever(port, lists):
    connection = Connection(port)
    while True:
        connection.call('KV/Range', LIST_ALL)
        lists.value += 1


def measure_isolation(port, seconds):
    quiet = modest_p99(port, seconds)
    lists = multiprocessing.Value('i')
    lister = multiprocessing.Process(target=list_forever, args=(port, lists), daemon=True)
    lister.start()
    loaded = modest_p99(port, seconds)
    assert lister.is_alive()
    lister.kill()
    print(
        f'  p99 of a modest client: {quiet:.1f} ms alone, {loaded:.1f} ms beside a lister '
        f'({loaded / quiet:.1f} times; {lists.get_obj().value / seconds:.1f} lists/s)'
    )


def measure_overload(cluster, clients, seconds):
    """The saturating load is the least number of concurrent puts that reaches 90 % of the peak."""

    def rate(outstanding):
        load = f'--clients={clients} --outstanding={outstanding} --for={seconds}s --warmup={seconds / 5}s'
        # The command fails if no request succeeds, which is a result here.
        report = benchmark.bench(cluster, f'{load} --json --keep-keys', check=False)
        return json.loads(report)['operations-per-second']

    rates = {outstanding: rate(outstanding) for outstanding in (1, 4, 16, 64)}
    peak = max(rates.values())
    saturating = min(outstanding for outstanding in rates if rates[outstanding] >= 0.9 * peak)
    overloaded = rate(10 * saturating)
    print(
        f'  successful puts/s: {peak:.0f} at the peak, {overloaded:.0f} with {10 * saturating * clients} '
        f'at a time ({overloaded / peak:.0%})'
    )


def measure_count(connection, keys):
    samples = []
    for _ in range(15):
        # A write in the range keeps a server from reusing its last count.
        connection.call('KV/Put', message({1: b'list/00000000'}))
        samples.append(milliseconds(connection, 'KV/Range', LIST_ALL + message({9: 1})))
    print(f'  counting {keys} keys: {statistics.median(samples):.1f} ms')


def main():
    options = benchmark.parser(__doc__).parse_args()
    keys, clients, seconds = (1_000, 2, 0.5) if options.quick else (100_000, 64, 5)

    for server in (Etcd, Synod):
        print(run(server.PROGRAM, '--version').splitlines()[0], flush=True)
        with server(parent=options.directory) as cluster:
            port = cluster[0].ports['client']
            connection = Connection(port)
            write_keys(connection, keys)
            time.sleep(seconds)
            measure_count(connection, keys)
            measure_isolation(port, 3 * seconds)
            measure_overload(cluster, clients, seconds)


if __name__ == '__main__':
    main()
