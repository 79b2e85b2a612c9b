"""Three members that serve all APIs, and clients that give each API the same few operations."""

import re
import socket
import struct
import subprocess
import time

from . import suite
from .clusters import Synod
from .processes import run
from .web import encoded

APIS = ('consul', 'zookeeper')
MIB = 1 << 20
# Consul's limit for a transaction.
BATCH_MAX = 64


class NoSpace(ConnectionError):
    """The cluster has refused a write for lack of space."""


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


class Members(Synod):
    """Members with short retentions. With `disk_mib`, each has a file system of that size."""

    def __init__(self, disk_mib):
        self.disk_mib = disk_mib
        retentions = [f'--{kind}-retention=2s' for kind in ('auto-compaction', 'version', 'outcome')]
        super().__init__(apis=APIS, options=[*retentions, '--segment-size=1MiB', '--memory=512MiB'])

    def prepare(self, member):
        if self.disk_mib:
            member.data.mkdir()
            run('mount', '-t', 'tmpfs', '-o', f'size={self.disk_mib}m,mode=700', 'none', member.data)
            self.callback(run, 'umount', '--lazy', member.data)


def disk_bytes(member, *directories):
    # `du` fails if a file disappears meanwhile, but its total is still right.
    paths = [member.data / directory for directory in directories]
    return int(subprocess.run(['du', '-csB1', *paths], capture_output=True).stdout.split()[-2])


def start(disk_mib=None):
    """Returns a cluster, and a client for each API by its name."""
    suite.isolate()
    cluster = Members(disk_mib)
    return cluster, clients(cluster[0], 'linearizable', 'causal')


def clients(member, *models):
    """Returns a client for each API by its name, with a new keyspace for each consistency model."""
    keyspaces = {model: Keyspace(member, model) for model in models}
    return {'etcd': Etcd(member), 'zookeeper': ZooKeeper(member), 'consul': Consul(member), **keyspaces}


class Client:
    """Each client has three operations. `write` sets up to BATCH_MAX keys, and deletes those with None.
    `count` lists the keys. `lock` acquires a lock with a new session, and ends that session."""

    def __init__(self, member):
        self.member = member

    def request(self, *request, **options):
        try:
            return self.member.request(*request, **options)
        except ConnectionError as error:
            if re.search('space exceeded|out of space|disk-full', str(error)):
                raise NoSpace(error) from None
            raise


class Etcd(Client):
    def call(self, path, **body):
        return self.request('POST', f'/v3/{path}', body)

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
        return self.request(method, f'/v1/{path}', body, port='consul')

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
        assert self.call('PUT', f'kv/lock/{session}?acquire={session}') is True
        self.call('PUT', f'session/destroy/{session}')


class Keyspace(Client):
    def __init__(self, member, model):
        super().__init__(member)
        self.path = f'keyspaces/{model}'
        surely(self.call, 'PUT', self.path, {'model': model})

    def call(self, method, path, body=None):
        return self.request(method, f'/v1/{path}', body)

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

    def __init__(self, member):
        super().__init__(member)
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
        link = socket.create_connection(('127.0.0.1', self.member.ports['zookeeper']), 60)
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
            Etcd(self.member).write({'probe': '1'})
            raise

    def count(self):
        return int.from_bytes(self.session([(self.CHILDREN, self.sized(b'/keys') + b'\0')])[0][:4], 'big')

    def lock(self):
        self.session([self.create('/lock-', '', flags=3)])
