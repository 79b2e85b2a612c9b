"""ZooKeeper's API. Synod uses Zab, unless the variable PROTOCOL names another protocol."""

import time
from collections.abc import Iterator

from figures import Figure, Plan, Suite, batches, resident_mib
from harness import Cluster, SynodAsZooKeeper, ZooKeeper, benchmark, stores

NODES = 200_000


def measure(plan: Plan, is_synod: bool) -> Iterator[Figure]:
    # This is the heap limit of zkServer.sh.
    server, options = (SynodAsZooKeeper, []) if is_synod else (ZooKeeper, ['-Xmx1000m'])
    with server(options=options, parent=plan.directory) as cluster:
        # Java compiles the server while it runs.
        plan.rate('warm-up', cluster, '--clients 64 --reads 50', warmup=1 if is_synod else 25)
        yield from nodes(plan, cluster)
        yield from plan.loads(cluster, reads='--allow-stale')

    with server(options=options, parent=plan.directory) as cluster:
        # Seven digits need keys of 19 bytes.
        keys = f'--keys {plan.size(NODES)} --key-size 19 --value-size 100 --keep-keys'
        benchmark.bench(cluster, f'--clients 64 {keys} --warmup 0s --for 1s')
        time.sleep(plan.seconds(5))
        yield Figure(f'memory of all members, {NODES:,} nodes', resident_mib(cluster), 'MiB')


def nodes(plan: Plan, cluster: Cluster) -> Iterator[Figure]:
    client = stores.ZooKeeper(cluster.leader())
    yield plan.time('session with an ephemeral node', client.lock)
    for count in (100, 20_000):
        for batch in batches(plan.size(count), 1_000):
            client.write({f'{key:08}': 'v' for key in batch})
        assert client.count() == plan.size(count)
        yield plan.time(f'session with a list of {count:,} children', client.count)


SUITE = Suite("ZooKeeper's API", 'ZooKeeper', measure)
