"""etcd's API."""

import time
from collections.abc import Iterator

from figures import RATE, SMALL, Figure, Plan, Suite, batches
from harness import Cluster, Etcd, Synod, stores
from harness.raw_grpc import Connection, message

# etcd's default quota of 2 GiB would end the loads of large values.
QUOTA = '--quota-backend-bytes=8000000000'


def start(plan: Plan, is_synod: bool) -> Cluster:
    return (Synod if is_synod else Etcd)(options=[QUOTA], parent=plan.directory)


def measure(plan: Plan, is_synod: bool) -> Iterator[Figure]:
    for features in (ranges, watches_and_leases, loads):
        with start(plan, is_synod) as cluster:
            yield from features(plan, cluster)


def fill(connection: Connection, prefix: str, count: int) -> None:
    for batch in batches(count, 100):
        puts = (message({1: f'{prefix}{key:08}'.encode(), 2: b'v' * 256}) for key in batch)
        connection.call('KV/Txn', b''.join(message({2: message({2: put})}) for put in puts))


def ranges(plan: Plan, cluster: Cluster) -> Iterator[Figure]:
    connection = Connection(cluster.leader().ports['client'])
    for count in (100, 100_000):
        yield from one_range(plan, connection, count)


def one_range(plan: Plan, connection: Connection, count: int) -> Iterator[Figure]:
    keys = message({1: b'%d/' % count, 2: b'%d0' % count})

    def write(count_written: int) -> None:
        fill(connection, f'{count}/', plan.size(count_written))

    write(count)
    yield plan.time(f'list {count:,} keys at once', lambda: connection.call('KV/Range', keys))
    # A write in the range keeps a server from reusing its last count.
    counting = keys + message({9: 1})
    yield plan.time(f'count {count:,} keys', lambda: connection.call('KV/Range', counting), lambda: write(1))
    yield plan.time(
        f'delete {count:,} keys', lambda: connection.call('KV/DeleteRange', keys), lambda: write(count)
    )


def watches_and_leases(plan: Plan, cluster: Cluster) -> Iterator[Figure]:
    times = f'--for {plan.seconds(2)}s --warmup {plan.seconds(0.5)}s'
    for count in (1, 10_000):
        watchers = f'watchers --watchers {plan.size(count)} --clients 4 {times}'
        events = next(
            it['events'] for it in plan.report(cluster, f'{watchers} --rate 10')['loads'] if it.get('events')
        )
        yield Figure(f'from a put to its event, {count:,} watching', events['latency']['p50-us'] / 1000, 'ms')
    events = next(it['events'] for it in plan.report(cluster, watchers)['loads'] if it.get('events'))
    yield Figure(f'events, {count:,} watching', events['events-per-second'], RATE)

    yield plan.time('lease, lock and revocation', stores.Etcd(cluster.leader()).lock)
    for count in (500, 5_000):
        report = plan.report(cluster, f'leases --leases {plan.size(count)} --ttl 15s {times}')
        yield Figure(f'renew one of {count:,} leases', report['latency']['p50-us'] / 1000, 'ms')
    time.sleep(plan.seconds(1))


def loads(plan: Plan, cluster: Cluster) -> Iterator[Figure]:
    for count in (1_000, 50_000):
        options = f'kubernetes --keys {plan.size(count)} --for {plan.seconds(3)}s --keep-keys'
        create, update, listing = plan.report(cluster, options)
        for name, phase in (('creations', create), ('updates', update)):
            yield Figure(f'conditional {name}, {count:,} keys', phase['requests'] / phase['seconds'], RATE)
        yield Figure(f'list {count:,} keys in pages of 500', listing['seconds'] * 1000, 'ms')
    yield plan.rate(f'write {SMALL}, 64 × 16 outstanding', cluster, '--clients 64 --outstanding 16')
    yield from plan.loads(cluster)


SUITE = Suite("etcd's API", 'etcd', measure)
