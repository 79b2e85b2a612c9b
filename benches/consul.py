#!/usr/bin/env python3
"""Measures Consul and then Synod: memory with 10,000 blocking queries, and writes of 64 clients.

Each has three members on this machine. It takes under three minutes. `consul` and `synod` must be in the
PATH."""

import http.client
import resource
import select
import socket
import sys
import time

sys.path.append(f'{sys.path[0]}/../tests')
from harness import Consul, SynodAsConsul, benchmark, retry, run


def blocking_queries(cluster):
    """Each query has a key and a connection of its own. Returns the memory while all of them wait."""
    connections, readable = [], select.poll()
    for first in range(0, queries, 50):
        ops = [
            {'KV': {'Verb': 'set', 'Key': f'w/{key}', 'Value': 'dg=='}} for key in range(first, first + 50)
        ]
        for result in cluster[0].request('PUT', '/v1/txn', ops)['Results']:
            connection = socket.create_connection(
                ('127.0.0.1', cluster[len(connections) % 3].ports['consul']), 60
            )
            request = 'GET /v1/kv/{Key}?index={ModifyIndex} HTTP/1.1\r\nHost: localhost\r\n\r\n'
            connection.sendall(request.format(**result['KV']).encode())
            connections.append(connection)
            readable.register(connection, select.POLLIN)
    time.sleep(pause)
    memory = sum(member.resident_bytes() for member in cluster) / 2**20
    assert not readable.poll(0), 'a query has returned without a change'
    cluster[0].request('DELETE', '/v1/kv/w/?recurse')
    for connection in connections:
        with connection, http.client.HTTPResponse(connection) as answer:
            answer.begin()
            assert answer.status == 404, f'a query has ended with {answer.status}'
    return memory


def writes(cluster):
    load = f'--clients=64 --keys=10000 --warmup={pause}s --for={seconds}s'
    return benchmark.rate(benchmark.show(cluster.program, cluster, load))


def measure(server, load):
    """Runs a load on a new cluster."""
    with server(parent=options.directory) as cluster:
        for member in cluster:
            retry('a write', lambda: member.request('PUT', '/v1/kv/ready'))
        return load(cluster)


options = benchmark.parser(__doc__).parse_args()
queries, pause, seconds = (300, 1, 2) if options.quick else (10000, 5, 30)
resource.setrlimit(resource.RLIMIT_NOFILE, (16384, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
print(run('consul', 'version'), end='')
loads = {
    f'resident MiB of all members, {queries} blocking queries': blocking_queries,
    'writes per second, 64 clients': writes,
}
rows = [(title, measure(Consul, load), measure(SynodAsConsul, load)) for title, load in loads.items()]
benchmark.compare('Consul', rows)
