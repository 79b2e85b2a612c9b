"""Three members that serve all APIs, and clients that give each API the same few operations."""

import atexit
import base64
import contextlib
import http.client
import json
import os
import re
import socket
import struct
import subprocess
import time
import urllib.parse

import lib
import servers

CLIENTS, PEERS, CONSUL, ZOOKEEPER = range(4)
MEMBERS = range(3)
MIB = 1 << 20
# Consul's limit for a transaction.
BATCH_MAX = 64


class NoSpace(ConnectionError):
    """The cluster has refused a write for lack of space."""


def port(member, kind):
    return 12_800 + 10 * member + kind


def request(at, method, path, body=None, headers=()):
    with contextlib.closing(http.client.HTTPConnection('127.0.0.1', at, 60)) as link:
        link.request(method, path, None if body is None else json.dumps(body), dict(headers))
        response = link.getresponse()
        text = response.read().decode()
    if response.status == 307:
        return request(urllib.parse.urlsplit(response.headers['Location']).port, method, path, body, headers)
    if response.status >= 300:
        is_full = re.search('space exceeded|out of space|disk-full', text)
        raise (NoSpace if is_full else ConnectionError)(f'{method} {path}: {response.status} {text[:200]}')
    return json.loads(text) if text[:1] in ('{', '[') else text


def surely(operation, *arguments):
    """Repeats an operation during an election, but not if it lacks space."""
    for _ in range(20):
        try:
            return operation(*arguments)
        except NoSpace:
            raise
        except OSError:
            time.sleep(0.5)
    return operation(*arguments)


def encoded(text):
    return base64.b64encode(text.encode()).decode()


class Member:
    """A process with short retentions. With `disk_mib`, it has a file system of that size."""

    def __init__(self, number, disk_mib=None):
        self.number = number
        self.directory = lib.RUN / f'n{number}'
        self.directory.mkdir(mode=0o700)
        if disk_mib:
            lib.quiet('mount', '-t', 'tmpfs', '-o', f'size={disk_mib}m,mode=700', 'none', self.directory)
            atexit.register(lib.quiet, 'umount', '--lazy', self.directory)
        command = [
            *('synod', 'serve', f'--name=n{number}', f'--data-dir={self.directory}'),
            *(f'--member=n{i}=127.0.0.1:{port(i, PEERS)},127.0.0.1:{port(i, CLIENTS)}' for i in MEMBERS),
            f'--protocol={os.environ.get("PROTOCOL", "raft")}',
            f'--listen-consul=127.0.0.1:{port(number, CONSUL)}',
            f'--listen-zookeeper=127.0.0.1:{port(number, ZOOKEEPER)}',
            *(f'--{kind}-retention=2s' for kind in ('auto-compaction', 'version', 'outcome')),
            '--segment-size=1MiB',
            '--memory=512MiB',
        ]
        with open(os.environ['SB_SERVER_LOG'], 'a') as log:
            self.process = subprocess.Popen(command, stdout=log, stderr=log)
        atexit.register(self.process.kill)

    def metric(self, name):
        text = request(port(self.number, CLIENTS), 'GET', '/metrics')
        return float(re.search(rf'^{name} (\S+)$', text, re.M)[1])

    def disk_bytes(self, *folders):
        # `du` fails if a file disappears meanwhile, but its total is still right.
        paths = [self.directory / folder for folder in folders]
        return int(subprocess.run(['du', '-csB1', *paths], capture_output=True).stdout.split()[-2])

    def cpu_seconds(self):
        # This is the id of another process's CPU clock on Linux.
        return time.clock_gettime(~self.process.pid << 3 | 2)


def start(disk_mib=None):
    """Returns the members, and a client for each API by its name."""
    servers.isolate()
    members = [Member(number, disk_mib) for number in MEMBERS]
    for number in MEMBERS:
        is_ready = servers.until(lambda: request(port(number, CLIENTS), 'GET', '/readyz'), 120)
        assert is_ready, f'n{number} has not started. See {lib.LOGS}'
    keyspaces = {model: Keyspace(model) for model in ('linearizable', 'causal')}
    return members, {'etcd': Etcd(), 'zookeeper': ZooKeeper(), 'consul': Consul(), **keyspaces}


class Client:
    """Each client has three operations. `write` sets up to BATCH_MAX keys, and deletes those with None.
    `count` lists the keys. `lock` acquires a lock with a new session, and ends that session."""

    member = 0


class Etcd(Client):
    def call(self, path, **body):
        return request(port(self.member, CLIENTS), 'POST', f'/v3/{path}', body)

    def write(self, pairs):
        operations = [
            {'request_put': {'key': encoded(key), 'value': encoded(value)}}
            if value
            else {'request_delete_range': {'key': encoded(key)}}
            for key, value in pairs.items()
        ]
        self.call('kv/txn', success=operations)

    def count(self):
        found = self.call('kv/range', key=encoded('k'), range_end=encoded('l'), keys_only=True)
        return len(found.get('kvs', []))

    def lock(self):
        lease = self.call('lease/grant', TTL=10)['ID']
        self.call('lock/lock', name=encoded('lock'), lease=lease)
        self.call('lease/revoke', ID=lease)


class Consul(Client):
    def call(self, method, path, body=None):
        return request(port(self.member, CONSUL), method, f'/v1/{path}', body)

    def write(self, pairs):
        operations = [
            {'Verb': 'set', 'Key': key, 'Value': encoded(value)} if value else {'Verb': 'delete', 'Key': key}
            for key, value in pairs.items()
        ]
        self.call('PUT', 'txn', [{'KV': operation} for operation in operations])

    def count(self):
        return len(self.call('GET', 'kv/k?keys&consistent'))

    def lock(self):
        session = self.call('PUT', 'session/create', {'TTL': '10s', 'Behavior': 'delete'})['ID']
        assert self.call('PUT', f'kv/lock/{session}?acquire={session}').strip() == 'true'
        self.call('PUT', f'session/destroy/{session}')


class Keyspace(Client):
    def __init__(self, model):
        self.path = f'keyspaces/{model}'
        surely(self.call, 'PUT', self.path, {'model': model})

    def call(self, method, path, body=None):
        return request(port(self.member, CLIENTS), method, f'/v1/{path}', body)

    def write(self, pairs):
        writes = [{'key': key, 'value': value} for key, value in pairs.items()]
        self.call('POST', f'{self.path}/batch', {'writes': writes})

    def count(self):
        page = self.call('GET', f'{self.path}/keys?limit=1000')
        assert not page['more']
        return len(page['keys'])

    def lock(self):
        claim = self.call('POST', 'locks/lock/claims', {})['claim']
        self.call('DELETE', f'locks/lock/claims/{claim}')


class ZooKeeper(Client):
    CREATE, DELETE, CHILDREN, CLOSE = 1, 2, 8, -11
    # A repeated write finds that its node is gone, or exists.
    ACCEPTED = (0, -101, -110)

    def __init__(self):
        surely(self.session, [self.create('/keys', '')])

    @staticmethod
    def sized(data):
        return struct.pack('>i', len(data)) + data

    def create(self, path, data, flags=0):
        acl = struct.pack('>ii', 1, 31) + self.sized(b'world') + self.sized(b'anyone')
        node = self.sized(path.encode()) + self.sized(data.encode())
        return self.CREATE, node + acl + struct.pack('>i', flags)

    def delete(self, path):
        return self.DELETE, self.sized(path.encode()) + struct.pack('>i', -1)

    def session(self, requests):
        """Sends requests in a session of their own, and returns the bodies of the replies."""
        link = socket.create_connection(('127.0.0.1', port(self.member, ZOOKEEPER)), 60)
        with link, link.makefile('rb') as file:

            def receive():
                if not (frame := file.read(int.from_bytes(file.read(4), 'big'))):
                    raise ConnectionResetError("ZooKeeper's connection was closed")
                return frame

            link.sendall(self.sized(struct.pack('>iqiqi16s', 0, 0, 30_000, 0, 16, b'')))
            receive()
            requests = [*requests, (self.CLOSE, b'')]
            frames = [self.sized(struct.pack('>ii', 1, op) + body) for op, body in requests]
            link.sendall(b''.join(frames))
            replies = [receive() for _ in frames]
        errors = {struct.unpack_from('>i', reply, 12)[0] for reply in replies}
        assert errors.issubset(self.ACCEPTED), f'clients take these errors for final: {errors}'
        return [reply[16:] for reply in replies]

    def write(self, pairs):
        paths = {f'/keys/{key}': value for key, value in pairs.items()}
        requests = [self.create(path, value) if value else self.delete(path) for path, value in paths.items()]
        try:
            self.session(requests)
        except ConnectionError:
            # A closed connection gives no reason, so another API tells if it was a lack of space.
            Etcd().write({'probe': '1'})
            raise

    def count(self):
        return int.from_bytes(self.session([(self.CHILDREN, self.sized(b'/keys') + b'\0')])[0][:4], 'big')

    def lock(self):
        self.session([self.create('/lock-', '', flags=3)])
