#!/usr/bin/env python3
"""Measures ZooKeeper and Synod one after the other: writes, reads, and memory with a million nodes.

Each has three members on this machine. It takes about four minutes. `java` and `synod` must be in the PATH.
CLASSPATH has ZooKeeper; the default is Debian's package. The variable PROTOCOL selects Synod's protocol. The
default is Zab."""

import os
import statistics
import sys
import time

sys.path.append(f'{sys.path[0]}/../tests')
from harness import SynodAsZooKeeper, ZooKeeper, benchmark, run


def measure(name, server, **settings):
    with server(parent=options.directory, **settings) as cluster:
        writes = benchmark.show(f'{name}, writes', cluster, f'--clients 64 {WRITES}')
        reads = benchmark.show(f'{name}, reads', cluster, f'--clients 64 {READS} --reads 100 --allow-stale')
        # Seven digits need keys of 19 bytes.
        nodes = f'--keys {NODES} --key-size 19 --value-size 100 --keep-keys'
        benchmark.bench(cluster, f'--clients 64 {nodes} --warmup 0s --for 3s')
        time.sleep(PAUSE_S)
        mib = statistics.mean(member.resident_bytes() for member in cluster) / 2**20
    benchmark.settle(PAUSE_S)
    return benchmark.rate(writes), benchmark.rate(reads), mib


options = benchmark.parser(__doc__).parse_args()
# Java compiles the server while it runs, so each load has a long warm-up.
WRITES = '--warmup 1s --for 2s --keys 100' if options.quick else '--warmup 25s --for 12s --keys 10000'
READS = '--warmup 1s --for 2s' if options.quick else '--warmup 10s --for 8s'
NODES = 2000 if options.quick else 1_000_000
PAUSE_S = 0 if options.quick else 5

os.environ.setdefault('CLASSPATH', '/usr/share/java/zookeeper.jar')
print(run('java', 'org.apache.zookeeper.version.VersionInfoMain'), end='')
titles = [
    'writes per second, 64 clients',
    'reads per second, 64 clients',
    f'resident MiB of a member, {NODES} nodes of 100 bytes',
]
# This is the heap limit of zkServer.sh.
theirs = measure('ZooKeeper', ZooKeeper, options=['-Xmx1000m'])
benchmark.compare('ZooKeeper', zip(titles, theirs, measure('Synod', SynodAsZooKeeper)))
