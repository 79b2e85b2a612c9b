"""Synod's HTTP API, its two clients and its command line. Where etcd can do the same, it is the peer."""

import itertools
import json
import os
import pathlib
import subprocess
from collections.abc import Iterator

import synod
from etcd_api import fill, start
from figures import SMALL, Figure, Plan, Suite, batches
from harness import Cluster, run
from harness.raw_grpc import Connection

SIZES = {SMALL: 256, '100 kB': 100_000}


def http_api(plan: Plan, is_synod: bool) -> Iterator[Figure]:
    """Compares a linearizable keyspace with etcd's gRPC API."""
    with start(plan, is_synod) as cluster:
        level = '--consistency linearizable' if is_synod else ''
        yield from plan.loads(cluster, level, level)
        for level in ('sequential', 'causal', 'eventual') if is_synod else ():
            for verb, reads in (('write', 0), ('read', 100)):
                options = f'--consistency {level} --clients 64 --reads {reads}'
                yield plan.rate(f'{verb} {SMALL}, 64 clients, {level}', cluster, options)


def fill_keyspace(db: synod.Client, prefix: str, count: int) -> None:
    def write(transaction: synod.Transaction) -> None:
        for key in batch:
            transaction.put(f'{prefix}{key:08}', 'v' * 256)

    for batch in batches(count, 100):
        db.transact(write)


def python_client(plan: Plan, is_synod: bool) -> Iterator[Figure]:
    with start(plan, is_synod) as cluster, synod.Client(cluster.leader().address()) as db:
        for name, size in SIZES.items():
            yield from python_key(plan, db, name, b'v' * size)
        for count in (100, 10_000):
            yield from python_keys(plan, db, count)

        def lock() -> None:
            with db.lock('lock'):
                pass

        yield plan.time('lock and release', lock)
        for count in (3, 30):
            yield python_saga(plan, db, count)


def python_key(plan: Plan, db: synod.Client, name: str, value: bytes) -> Iterator[Figure]:
    numbers = itertools.count()
    yield plan.time(f'write {name}', lambda: db.put('key', b'%d%s' % (next(numbers), value)))
    yield plan.time(f'read {name}', lambda: db.get('key'))
    changes = db.watch('key')
    next(changes)
    yield plan.time(
        f'write {name} and see it in a watch',
        lambda: (db.put('key', b'%d%s' % (next(numbers), value)), next(changes)),
    )


def python_keys(plan: Plan, db: synod.Client, count: int) -> Iterator[Figure]:
    fill_keyspace(db, f'{count}/', plan.size(count))
    yield plan.time(f'list {count:,} keys', lambda: list(db.scan(f'{count}/')))
    keys = [f'{count}/{key:08}' for key in range(count // 50)]

    def rewrite(transaction: synod.Transaction) -> None:
        for key, value in transaction.get_many(keys).items():
            transaction.put(key, (value or b'')[1:] + os.urandom(1).hex()[:1].encode())

    yield plan.time(f'transaction on {len(keys)} keys', lambda: db.transact(rewrite))


def python_saga(plan: Plan, db: synod.Client, count: int) -> Figure:
    saga = synod.Saga('steps')
    for step in range(count):
        saga.step(f'step{step}', 'default', synod.put('saga', step), synod.put('saga', ''))

    def finish() -> None:
        assert db.wait_for_saga(db.start_saga(saga)).done

    return plan.time(f'saga of {count} steps', finish)


def rust_client(plan: Plan, is_synod: bool) -> Iterator[Figure]:
    # With `--workspace`, the packages have the same features as in `cargo build --release`.
    command = ['cargo', 'bench', '--quiet', '--workspace', '--bench', 'features']
    root = pathlib.Path(__file__).parents[2]
    subprocess.run([*command, '--no-run'], cwd=root, check=True)
    with start(plan, is_synod) as cluster:
        lines = run(*command, cwd=root, env=os.environ | {'SYNOD_ENDPOINTS': cluster.leader().address()})
        for line in lines.splitlines():
            yield Figure(**json.loads(line), unit='ms')


def commands(plan: Plan, is_synod: bool) -> Iterator[Figure]:
    with start(plan, is_synod) as cluster:
        yield time_command(plan, cluster, 'put', 'put', 'key', 'value')
        yield time_command(plan, cluster, 'get', 'get', 'key')
        yield time_command(
            plan, cluster, 'lock', 'lock', *(['run'] if is_synod else []), 'name', '--', 'true'
        )
        yield time_command(plan, cluster, 'member list', 'member', 'list')
        for count in (100, 100_000):
            if is_synod:
                with synod.Client(cluster.endpoints) as db:
                    fill_keyspace(db, f'{count}/', plan.size(count))
            else:
                fill(Connection(cluster[0].ports['client']), f'{count}/', plan.size(count))
            yield time_command(plan, cluster, f'list {count:,} keys', 'get', '--prefix', f'{count}/')
            yield time_command(plan, cluster, f'backup of {count:,} keys', 'snapshot', 'save', 'backup')


def time_command(plan: Plan, cluster: Cluster, feature: str, *words: str) -> Figure:
    program = 'synod' if cluster.program == 'synod' else 'etcdctl'
    endpoint = cluster.leader().address()
    environment = os.environ | {'SYNOD_ENDPOINTS': endpoint, 'ETCDCTL_ENDPOINTS': endpoint}
    return plan.time(
        feature,
        lambda: subprocess.run(
            [program, *words],
            env=environment,
            cwd=cluster.directory,
            check=True,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
        ),
        lambda: (cluster.directory / 'backup').unlink(missing_ok=True),
    )


HTTP = Suite("Synod's HTTP API", 'etcd', http_api)
PYTHON = Suite('Python client', None, python_client)
RUST = Suite('Rust client', None, rust_client)
COMMANDS = Suite('command line', 'etcdctl', commands)
