"""Consul's API."""

import http.client
import resource
import select
import socket
import time
from collections.abc import Iterator

from figures import Figure, Plan, Suite, batches, resident_mib
from harness import Cluster, Consul, SynodAsConsul, exchange, retry, stores

QUERIES = 10_000


def measure(plan: Plan, is_synod: bool) -> Iterator[Figure]:
    resource.setrlimit(resource.RLIMIT_NOFILE, (16384, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
    for features in (blocking_queries, keys_and_services):
        with (SynodAsConsul if is_synod else Consul)(parent=plan.directory) as cluster:
            for member in cluster.members:
                retry('a write', lambda member=member: member.request('PUT', '/v1/kv/ready'))
            yield from features(plan, cluster)


def keys_and_services(plan: Plan, cluster: Cluster) -> Iterator[Figure]:
    leader = cluster.leader()
    client = stores.Consul(leader)

    def time_get(feature: str, path: str) -> Figure:
        def get() -> None:
            assert exchange('GET', leader.url() + path).status == 200

        return plan.time(feature, get)

    yield plan.time('session, lock and release', client.lock)
    yield plan.time('transaction of 64 writes', lambda: client.write({f't/{key}': 'v' for key in range(64)}))
    for count in (100, 20_000):
        for batch in batches(plan.size(count), stores.BATCH_MAX):
            client.write({f'k/{key:08}': 'v' * 256 for key in batch})
        yield time_get(f'list {count:,} keys', '/v1/kv/k/?recurse')
    for count in (10, 1_000):
        for number in range(plan.size(count)):
            instance = {'Node': f'node{number}', 'Address': '192.0.2.1', 'Service': {'Service': 'web'}}
            client.call('PUT', 'catalog/register', instance)
        yield time_get(f'health of {count:,} instances', '/v1/health/service/web')
    yield from plan.loads(cluster)


def blocking_queries(plan: Plan, cluster: Cluster) -> Iterator[Figure]:
    """Each query has a key and a connection of its own."""
    connections: list[socket.socket] = []
    readable = select.poll()
    for batch in batches(plan.size(QUERIES), 50):
        writes = [{'KV': {'Verb': 'set', 'Key': f'w/{key}', 'Value': 'dg=='}} for key in batch]
        for result in cluster[0].request('PUT', '/v1/txn', writes)['Results']:
            port = cluster[len(connections) % 3].ports['consul']
            connection = socket.create_connection(('127.0.0.1', port), 60)
            request = 'GET /v1/kv/{Key}?index={ModifyIndex} HTTP/1.1\r\nHost: localhost\r\n\r\n'
            connection.sendall(request.format(**result['KV']).encode())
            connections.append(connection)
            readable.register(connection, select.POLLIN)
    time.sleep(plan.seconds(5))
    yield Figure(f'memory of all members, {QUERIES:,} blocking queries', resident_mib(cluster), 'MiB')

    assert not readable.poll(0), 'a query has returned without a change'
    began = time.perf_counter()
    cluster[0].request('DELETE', '/v1/kv/w/?recurse')
    for connection in connections:
        with connection, http.client.HTTPResponse(connection) as answer:
            answer.begin()
            assert answer.status == 404, f'a query has ended with {answer.status}'
    yield Figure('answer all of them', (time.perf_counter() - began) * 1000, 'ms')


SUITE = Suite("Consul's API", 'Consul', measure)
