#!/usr/bin/env python3
"""Measures etcd and Synod one after the other, without and with TLS. Each has three members on this machine.

`etcd` and `synod` must be in the PATH. On Debian, `tests/etcd/current-etcd` prints a directory with a current
etcd. The variable PROTOCOLS selects Synod's protocols, as in PROTOCOLS='raft zab'. The default is Raft.

--kubernetes    only puts, conditional updates and a list of 100,000 keys, without TLS
--overwriting   only puts without TLS, after ten minutes of them with compaction of the history. It takes half
                an hour. On Linux, it also prints the bytes that the disk has received
--small-values  the same rows on a new cluster, without compaction. It takes nine minutes
--large-values  only puts of 100 kB and 1.4 MB without TLS. It takes two minutes
"""

import contextlib
import functools
import os
import pathlib
import sys
import tempfile

sys.path.append(f'{sys.path[0]}/../tests')
from harness import Etcd, Synod, Tls, benchmark, run
from harness.benchmark import show

# etcd's default quota of 2 GiB would end the loads of puts.
QUOTA = '--quota-backend-bytes=8000000000'


def everything(title, cluster):
    show(title, cluster, ROWS)
    show(title, cluster, f'{ROWS} --reads 100')
    if not cluster.tls:
        show(title, cluster, WATCHERS)
        show(title, cluster, f'{WATCHERS} --rate 10')
        show(title, cluster, LEASES)
        show(title, cluster, OBJECTS)


def kubernetes(title, cluster):
    show(title, cluster, ROWS)
    show(title, cluster, OBJECTS)


def overwriting(title, cluster):
    puts(title, cluster, LOAD_S, '--clients 64 --outstanding 16')
    small_values(title, cluster)


def small_values(title, cluster):
    for clients in ('64 --outstanding 16', '256', '64'):
        puts(title, cluster, ROW_S, f'--clients {clients}')
    # A single client is faster at the leader, so it uses each member.
    for member in cluster:
        puts(title, cluster, ROW_S // 3, f'--clients 1 --endpoints {member.url()}')
    show_status(cluster)


def large_values(title, cluster):
    puts(title, cluster, ROW_S // 3, f'{LARGE} --outstanding 4 --value-size 100000')
    puts(title, cluster, ROW_S // 3, f'{LARGE} --value-size 1400000')
    show_status(cluster)


def puts(title, cluster, seconds, load):
    before = device_bytes(cluster.directory)
    rate = benchmark.rate(show(title, cluster, f'--for {seconds}s --warmup 0s --keep-keys {load}'))
    if before and rate:
        print(f'bytes/put at the device: {(device_bytes(cluster.directory) - before) / (rate * seconds):.0f}')


def device_bytes(directory):
    """Returns the bytes that were written to the disk of a directory, or None if they are unknown."""
    device = directory.stat().st_dev
    with contextlib.suppress(OSError):
        return 512 * int(
            pathlib.Path(f'/sys/dev/block/{os.major(device)}:{os.minor(device)}/stat').read_text().split()[6]
        )


def show_status(cluster):
    print(run('synod', 'status', env=os.environ | cluster.environment), end='')


def measure(load, settings, tls=None):
    protocols = os.environ.get('PROTOCOLS', 'raft').split()
    servers = {'etcd': Etcd} | {
        protocol: functools.partial(Synod, protocol=protocol) for protocol in protocols
    }
    for name, server in servers.items():
        with server(options=settings, tls=tls, parent=options.directory) as cluster:
            load(f'{name}, {"https" if tls else "http"}', cluster)
        benchmark.settle(PAUSE_S)


SETTINGS = {
    kubernetes: [],
    overwriting: ['--auto-compaction-retention=1m'],
    small_values: [QUOTA],
    large_values: [QUOTA],
}
parser = benchmark.parser(__doc__)
for load in SETTINGS:
    parser.add_argument(f'--{load.__name__.replace("_", "-")}', dest='load', action='store_const', const=load)
options = parser.parse_args()

if options.quick:
    ROWS = '--clients 4 --for 200ms --warmup 100ms'
    WATCHERS = 'watchers --watchers 20 --clients 4 --for 200ms --warmup 0s'
    LEASES = 'leases --leases 20 --ttl 5s --for 200ms --warmup 0s'
    OBJECTS = 'kubernetes --keys 1200 --clients 4 --for 200ms --keep-keys'
    # With 64 clients, etcd may finish no large put in a second.
    LARGE = '--keys 1000 --clients 2'
    LOAD_S, ROW_S, PAUSE_S = 1, 3, 0
else:
    ROWS = '--for 3s'
    WATCHERS = 'watchers --for 5s'
    # With 100,000 leases, etcd 3.5.30 on two cores times out while they are revoked.
    LEASES = 'leases --leases 20000 --for 20s'
    OBJECTS = 'kubernetes --keys 100000 --keep-keys'
    LARGE = '--keys 1000 --clients 64'
    LOAD_S, ROW_S, PAUSE_S = 600, 60, 20

print(run('etcd', '--version').splitlines()[0])
if options.load:
    measure(options.load, SETTINGS[options.load])
else:
    measure(everything, [])
    with tempfile.TemporaryDirectory() as certificates:
        measure(everything, [], Tls.create(certificates))
