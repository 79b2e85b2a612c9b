#!/usr/bin/env python3
"""Measures how long etcd and Synod need to count the keys of a range: at first, and again after a write.

    python3 benches/count.py [KEYS]

`etcd` and `synod` must be in the PATH."""

import statistics
import sys
import time

sys.path.append(f'{sys.path[0]}/../tests')
from harness import Etcd, SynodAsEtcd, encoded

KEYS = int(sys.argv[1]) if sys.argv[1:] else 100_000


def put(member, numbers):
    puts = [{'key': encoded(f'/pods/{number:08}'), 'value': encoded('v' * 256)} for number in numbers]
    member.request('POST', '/v3/kv/txn', {'success': [{'request_put': each} for each in puts]})


def count_ms(member, expected):
    began = time.perf_counter()
    pods = {'key': encoded('/pods/'), 'range_end': encoded('/pods0'), 'count_only': True}
    found = member.request('POST', '/v3/kv/range', pods)
    assert int(found['count']) == expected, found
    return (time.perf_counter() - began) * 1000


def measure(server):
    with server(1) as [member]:
        for first in range(0, KEYS, 100):
            put(member, range(first, min(first + 100, KEYS)))
        times = []
        for count in range(KEYS, KEYS + 21):
            times.append(count_ms(member, count))
            put(member, [count])

    repeated = statistics.median(times[1:])
    print(f'{server.PROGRAM}: first count of {KEYS:,} keys {times[0]:.1f} ms, later ones {repeated:.1f} ms')
    return repeated


ratio = measure(Etcd) / measure(SynodAsEtcd)
print(f'A repeated count is {ratio:.1f} times as fast as in etcd')
