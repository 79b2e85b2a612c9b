#!/usr/bin/env python3
"""Measures three members with a large state: the bytes that a put writes, the start of a member, and the
pauses of writes while the history is compacted and while a new member receives the state.

Needs Linux, `synod` in the PATH, and room for about six times the state. With 10000 megabytes, it takes 20
minutes or more."""

import concurrent.futures
import json
import os
import pathlib
import re
import sys
import tempfile
import time

sys.path.append(f'{sys.path[0]}/../tests')
from harness import Member, Synod, benchmark, encoded, run

# Limit of a start or a compaction, which take long with a large state.
WORK_S_MAX = 3600
SLOW = {'log writes': 'synod_disk_seconds', 'lags of the event loop': 'synod_event_loop_lag_seconds'}


class Growing(Synod):
    def add_member(self, directory):
        """Returns a fourth member, which has not started yet."""
        member = Member(self, 3, 'n4')
        member.options['cwd'] = self.enter_context(tempfile.TemporaryDirectory(dir=directory))
        self.callback(member.kill)
        addresses = [member.address('peer'), '--client-address', member.address()]
        self.join = json.loads(self.synod('member', 'add', *addresses, '--name=n4', '--json'))['command']
        return member

    def command(self, member):
        return super().command(member) if member in self.members else ['sh', '-c', f'exec {self.join}']


def bench(cluster, load):
    return run('synod', 'bench', *load.split(), '--warmup=0s', env=os.environ | cluster.environment)


def milliseconds(work):
    began = time.monotonic()
    work()
    return round((time.monotonic() - began) * 1000)


def size(member):
    metrics = member.metrics()
    return metrics['synod_state_disk_bytes'] + metrics['synod_state_unstored_bytes']


def count_slow(cluster, histogram):
    """Returns the number of durations above 64 ms at the first three members."""
    scrapes = [member.metrics() for member in cluster]
    return sum(it[f'{histogram}_count'] - it[f'{histogram}_bucket{{le="0.064"}}'] for it in scrapes)


def write_during(title, cluster, work):
    """Prints rows of writes, their longest gap, and its likely cause. Returns the duration of the work."""
    print(f'\n{title}:', flush=True)
    before = {name: count_slow(cluster, histogram) for name, histogram in SLOW.items()}
    gaps = []
    with concurrent.futures.ThreadPoolExecutor() as threads:
        duration = threads.submit(milliseconds, work)
        while not (gaps and duration.done()):
            header, row = bench(cluster, ROW).splitlines()[:2]
            print(row if gaps else f'{header}\n{row}', flush=True)
            gaps.append(float(row.split()[-1]))
            assert all(member.is_running() for member in cluster), 'a member has stopped'

    print(f'longest gap: {max(gaps):g} ms')
    for name, histogram in SLOW.items():
        print(f'{name} above 64 ms: {count_slow(cluster, histogram) - before[name]:.0f}')
    return duration.result()


def fill(cluster):
    # Each round overwrites keys of its own, so most of the state is history.
    load = '--clients 64 --outstanding 16 --value-size 1024 --key-size 24 --keys 10000 --keep-keys'
    first = cluster[0]
    goal = size(first) + MEGABYTES * 1e6
    while size(first) < goal:
        bench(cluster, f'{load} --for {ROUND}')

    puts = first.metrics()['etcd_mvcc_put_total']
    written = re.search(r'^write_bytes: (\d+)', pathlib.Path(f'/proc/{first.pid}/io').read_text(), re.M)[1]
    print(f'state: {size(first) / 1e6:.0f} MB after {puts:.0f} puts of 1,024 bytes')
    print(f'written by a member: {int(written) / puts:.0f} bytes per put')


def count_keys(member):
    everything = {'key': encoded('\0'), 'range_end': encoded('\0'), 'limit': 1}
    began = time.monotonic()
    count = member.request('POST', '/v3/kv/range', everything).get('count', 0)
    print(f'range with a limit, which counts {count} keys: {(time.monotonic() - began) * 1000:.0f} ms')


def compact(members, revision):
    # The first row includes the request.
    time.sleep(0.2)
    members[0].request('POST', '/v3/kv/compaction', {'revision': revision}, timeout=WORK_S_MAX)
    while any(member.metrics()['synod_state_sweeping'] for member in members):
        time.sleep(0.5)


def main(cluster):
    first, _, third = cluster
    fill(cluster)
    third.kill()
    print(f'start after a crash: {milliseconds(lambda: third.start().wait(WORK_S_MAX, pause=0.02))} ms')
    count_keys(first)
    write_during('Writes without other work', cluster, lambda: None)

    new = cluster.add_member(options.other or options.directory)
    title = 'Writes while a new member receives the state'
    duration = write_during(title, cluster, lambda: new.start().wait(WORK_S_MAX, pause=0.02))
    print(f'start of the new member until it was ready: {duration} ms')

    revision = int(first.metrics()['etcd_debugging_mvcc_current_revision'])
    title = 'Writes during a compaction of the history'
    duration = write_during(title, cluster, lambda: compact([*cluster, new], revision))
    print(f'compaction until all members had removed the history: {duration} ms')
    print(f'state: {size(first) / 1e6:.0f} MB; memory: {first.resident_bytes() / 1e6:.0f} MB')


parser = benchmark.parser(__doc__)
parser.add_argument('--megabytes', type=int, default=200, help='size of the state on one member')
parser.add_argument(
    '--other', help="directory on another disk for the new member, so that it delays no other's syncs"
)
options = parser.parse_args()
MEGABYTES = 1 if options.quick else options.megabytes
ROUND = '300ms' if options.quick else '5s'
ROW = '--clients 4 --for 300ms' if options.quick else '--clients 16 --for 10s --keep-keys'

with Growing(parent=options.directory) as started:
    main(started)
