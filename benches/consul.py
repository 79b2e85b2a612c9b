#!/usr/bin/env python3
"""Measures Consul and Synod one after the other: memory with 10,000 blocking queries, and writes of 64 clients.

    python3 benches/consul.py [--quick] [FOLDER]

Each has three members on this machine. It takes under three minutes. `consul` and `synod` must be in the PATH.
FOLDER is on the disk to measure. --quick checks that everything works; its figures mean nothing."""
import argparse
import http.client
import json
import os
import pathlib
import re
import resource
import select
import socket
import subprocess
import tempfile
import time
import urllib.request

PORTS = [12500, 12510, 12520]


def consul(number, port, folder):
    config = folder / f'{number}.json'
    config.write_text(json.dumps({
        'server': True, 'bootstrap_expect': 3, 'node_name': f'n{number}', 'data_dir': f'{folder}/{number}',
        'bind_addr': '127.0.0.1', 'retry_join': [f'127.0.0.1:{each + 1}' for each in PORTS],
        'ports': {'http': port, 'serf_lan': port + 1, 'server': port + 2, 'dns': -1, 'serf_wan': -1},
        'retry_interval': '1s', 'disable_update_check': True, 'performance': {'raft_multiplier': 1},
        'limits': {'http_max_conns_per_client': 10000}}))
    return ['consul', 'agent', '-config-file', config]


def synod(number, port, folder):
    members = [f'--member=n{i}=127.0.0.1:{at + 1},127.0.0.1:{at + 2}' for i, at in enumerate(PORTS)]
    return ['synod', 'serve', f'--name=n{number}', f'--data-dir={folder}/{number}', *members,
            f'--listen-consul=127.0.0.1:{port}']


def call(method, path, body=None, port=PORTS[0]):
    request = urllib.request.Request(f'http://127.0.0.1:{port}/v1/{path}', body, method=method)
    with urllib.request.urlopen(request, timeout=60) as answer:
        return json.load(answer)


def await_member(port):
    for _ in range(120):
        try:
            return call('PUT', 'kv/ready', port=port)
        except OSError:
            time.sleep(0.5)
    raise SystemExit(f'The member at port {port} has not started. Is the port free?')


def resident_mib(pids):
    return sum(map(int, subprocess.check_output(['ps', '-o', 'rss=', '-p', pids]).split())) / 1024


def blocking_queries(pids):
    """Each query has a key and a connection of its own. Returns the memory while all of them wait."""
    connections, readable = [], select.poll()
    for first in range(0, queries, 50):
        ops = [{'KV': {'Verb': 'set', 'Key': f'w/{key}', 'Value': 'dg=='}} for key in range(first, first + 50)]
        for result in call('PUT', 'txn', json.dumps(ops).encode())['Results']:
            connection = socket.create_connection(('127.0.0.1', PORTS[len(connections) % 3]), 60)
            request = 'GET /v1/kv/{Key}?index={ModifyIndex} HTTP/1.1\r\nHost: localhost\r\n\r\n'
            connection.sendall(request.format(**result['KV']).encode())
            connections.append(connection)
            readable.register(connection, select.POLLIN)
    time.sleep(pause)
    memory = resident_mib(pids)
    assert not readable.poll(0), 'a query has returned without a change'
    call('DELETE', 'kv/w/?recurse')
    for connection in connections:
        with connection, http.client.HTTPResponse(connection) as answer:
            answer.begin()
            assert answer.status == 404, f'a query has ended with {answer.status}'
    return memory


def writes(pids):
    table = subprocess.check_output([
        'synod', 'bench', '--api=consul', '--endpoints', ','.join(f'127.0.0.1:{port}' for port in PORTS),
        '--clients=64', '--keys=10000', f'--warmup={pause}s', f'--for={seconds}s', '--server-pid', pids], text=True)
    print(table, flush=True)
    return float(re.search(r'^\s*64\s+\d+\s+(\d+)', table, re.M)[1])


def measure(server, load):
    """Runs a load on a new cluster."""
    print(f'{server.__name__}: {load.__name__}', flush=True)
    with tempfile.TemporaryDirectory(dir=options.folder) as folder:
        commands = [server(number, port, pathlib.Path(folder)) for number, port in enumerate(PORTS)]
        members = [subprocess.Popen(one, stdout=subprocess.DEVNULL, stderr=subprocess.STDOUT) for one in commands]
        try:
            for port in PORTS:
                await_member(port)
            return load(','.join(str(member.pid) for member in members))
        finally:
            for member in members:
                member.kill()
                member.wait()


parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawTextHelpFormatter)
parser.add_argument('--quick', action='store_true')
parser.add_argument('folder', nargs='?', default='.')
options = parser.parse_args()
queries, pause, seconds = (300, 1, 2) if options.quick else (10000, 5, 30)
os.environ.update(no_proxy='*', CHECKPOINT_DISABLE='1')
resource.setrlimit(resource.RLIMIT_NOFILE, (16384, resource.getrlimit(resource.RLIMIT_NOFILE)[1]))
subprocess.run(['consul', 'version'], check=True)
loads = {f'resident MiB of all members, {queries} blocking queries': blocking_queries,
         'writes per second, 64 clients': writes}
rows = [(title, measure(consul, load), measure(synod, load)) for title, load in loads.items()]
print('| | Consul | Synod | ratio |\n|---|---|---|---|')
for title, theirs, ours in rows:
    print(f'| {title} | {theirs:.0f} | {ours:.0f} | {ours / theirs:.2f} |')
