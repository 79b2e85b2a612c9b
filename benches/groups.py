#!/usr/bin/env python3
"""Measures a cluster of four groups on this machine. Needs Linux, and `synod` in the PATH.

Usage: benches/groups.py [MIB [SECONDS]]
       benches/groups.py latencies [SECONDS]

It prints the longest write while MIB (256) move, the shares of the data after balancing, and the busiest
member's processor time for a transfer, beside that in four independent clusters. All members share the
processors, so the total rate cannot grow here.

`latencies` prints the median latencies of a single client with one group and with three.
"""
import contextlib
import http.client
import json
import os
import random
import statistics
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

sys.path.append(f'{sys.path[0]}/../tests')
from harness import Synod

GROUPS, CLIENTS, ACCOUNTS = 4, 8, 1000
MIB = sys.argv[1] if len(sys.argv) > 1 else '256'
SECONDS = float(sys.argv[2]) if len(sys.argv) > 2 else 10


class Client:
    def __init__(self, cluster):
        self.connection = http.client.HTTPConnection(cluster.endpoints[cluster.leader().number])

    def ask(self, method, path, body=None):
        while True:
            self.connection.request(method, path, json.dumps(body).encode())
            response = self.connection.getresponse()
            answer = json.load(response)
            if response.status < 500 and not answer.get('retry'):
                assert response.status < 300 and 'why' not in answer, answer
                return answer

    def commit(self, keyspace, work):
        self.ask('POST', '/v1/transactions', {'branches': [{'participant': keyspace, 'work': work}]})

    def move(self, keyspace, key, to):
        form = {'action': 'move', 'keyspace': keyspace, 'key': key, 'to': to}
        while 'moving' in self.ask('POST', '/v1/ranges', form):
            while 'moving' in self.ask('GET', '/v1/groups'):
                time.sleep(0.1)


def busiest(clusters):
    """Returns the busiest member's microseconds for each transfer of all clusters."""
    def transfer(place):
        client, end, count = Client(clusters[place]), time.time() + SECONDS, 0
        while time.time() < end:
            pair = zip(random.sample(range(ACCOUNTS), 2), (-1, 1))
            client.commit('bank', [{'add': {'key': f'{place}/{key}', 'by': by}} for key, by in pair])
            count += 1
        return count

    for place, cluster in enumerate(clusters):
        puts = [{'put': {'key': f'{place}/{key}', 'value': '0'}} for key in range(ACCOUNTS)]
        Client(cluster).commit('bank', puts)
    before = {member: member.cpu_seconds() for cluster in clusters for member in cluster}
    with ThreadPoolExecutor(GROUPS * CLIENTS) as pool:
        commits = sum(pool.map(transfer, [*range(GROUPS)] * CLIENTS))
    return max(member.cpu_seconds() - seconds for member, seconds in before.items()) / commits * 1e6


def longest_write(cluster, work):
    """Returns the milliseconds of the longest write to the keyspace `bulk` during some work."""
    client, longest, thread = Client(cluster), 0, threading.Thread(target=lambda: (work(), time.sleep(1)))
    thread.start()
    while thread.is_alive():
        begun = time.time()
        client.commit('bulk', [{'put': {'key': 'probe', 'value': str(begun)}}])
        longest = max(longest, time.time() - begun)
    return longest * 1e3


def balanced_shares(first):
    first.ask('PUT', '/v1/balancer', {'on': True})
    seen = []
    while len(seen) < 10 or None in seen[-1] or len(set(seen[-10:])) > 1:
        time.sleep(1)
        layout = first.ask('GET', '/v1/groups')
        seen.append(tuple(None if 'moving' in layout else group.get('bytes') for group in layout['groups']))
    return ', '.join(f'{size / sum(seen[-1]):.0%}' for size in seen[-1])


def divide(first, clusters, clock_error_max):
    """Adds the other clusters as groups. Each gets the keys of `bank` that begin with its place."""
    for place, cluster in list(enumerate(clusters))[1:]:
        clusters[0].add_group(cluster, clock_error_max)
        first.ask('PUT', '/v1/balancer', {'on': False})
        first.ask('POST', '/v1/ranges', {'action': 'split', 'keyspace': 'bank', 'key': str(place)})
        first.move('bank', str(place), place + 1)


def median_ms(request):
    times = []
    end = time.perf_counter() + SECONDS / 5
    while (begun := time.perf_counter()) < end:
        request()
        times.append(time.perf_counter() - begun)
    return statistics.median(times) * 1e3


def latencies():
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(Synod(is_joining=place > 0)) for place in range(3)]
        first = Client(clusters[0])
        first.ask('PUT', '/v1/keyspaces/bank', {'model': 'linearizable'})
        first.commit('bank', [{'put': {'key': key, 'value': '0'}} for key in ('0a', '0b', '1a')])

        def read(rest):
            return lambda: first.ask('GET', f'/v1/keyspaces/bank/keys{rest}')

        def add(*keys):
            return lambda: first.commit('bank', [{'add': {'key': key, 'by': 1}} for key in keys])

        requests = {
            'eventual read': read('/0a?consistency=eventual'),
            'linearizable read of an unchanged key': read('/0a'),
            'page of a list': read('?prefix=0'),
            'transaction within a range': add('0a', '0b'),
            'transaction across two ranges': add('0a', '1a'),
        }
        alone = {name: median_ms(request) for name, request in requests.items()}
        divide(first, clusters, '5ms')
        for name, request in requests.items():
            print(f'| {name} | {alone[name]:.1f} ms | {median_ms(request):.1f} ms |', flush=True)


def main():
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(Synod()) for _ in range(GROUPS)]
        for cluster in clusters:
            Client(cluster).ask('PUT', '/v1/keyspaces/bank', {'model': 'linearizable'})
        print(f'independent clusters: {busiest(clusters):.0f} µs at the busiest member', flush=True)
    with contextlib.ExitStack() as stack:
        clusters = [stack.enter_context(Synod(is_joining=place > 0)) for place in range(GROUPS)]
        first = Client(clusters[0])
        for keyspace in ('bank', 'bulk'):
            first.ask('PUT', f'/v1/keyspaces/{keyspace}', {'model': 'linearizable'})
        divide(first, clusters, '1ms')
        print(f'groups: {busiest(clusters):.0f} µs at the busiest member', flush=True)
        # The member has closed the idle connection.
        first = Client(clusters[0])
        for part in range(int(MIB) * 4):
            pairs = [{'key': f'{part:04}/{key:02}', 'value': os.urandom(2048).hex()} for key in range(64)]
            first.commit('bulk', [{'put': pair} for pair in pairs])
        quiet = longest_write(clusters[0], lambda: time.sleep(3))
        moving = longest_write(clusters[0], lambda: first.move('bulk', '', 2))
        print(f'longest write: {moving:.0f} ms while {MIB} MiB move, {quiet:.0f} ms before', flush=True)
        print(f'shares of the data: {balanced_shares(first)}')


if MIB == 'latencies':
    latencies()
else:
    main()
