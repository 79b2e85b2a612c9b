"""Clusters of ZooKeeper and of Consul, and of Synod in their place. Each pair has the same probes."""

import json
import os
import socket
import struct

from .clusters import Cluster, Synod

# Debian's packages with ZooKeeper's server.
JARS = """zookeeper zookeeper-jute slf4j-api slf4j-simple metrics-core snappy-java commons-io netty-buffer
    netty-codec netty-common netty-handler netty-resolver netty-transport netty-transport-native-unix-common
    netty-transport-native-epoll""".split()
# Options with which Java starts quickly and uses little memory. A benchmark replaces them.
SMALL_JVM = ('-Xmx256m', '-XX:+UseSerialGC', '-XX:TieredStopAtLevel=1')
TICK_MS = 2000

# HashiCorp's programs would otherwise look for updates.
os.environ['CHECKPOINT_DISABLE'] = '1'


def zookeeper_arguments(options, config):
    """Returns Java's arguments for a member of ZooKeeper. The variable CLASSPATH selects another release."""
    return [
        *options,
        '-Dzookeeper.admin.enableServer=false',
        '-Dorg.slf4j.simpleLogger.defaultLogLevel=warn',
        *('-cp', os.environ.get('CLASSPATH') or ':'.join(f'/usr/share/java/{jar}.jar' for jar in JARS)),
        'org.apache.zookeeper.server.quorum.QuorumPeerMain',
        config,
    ]


def session_options(tick_ms):
    """Returns the options with which Synod limits session timeouts as ZooKeeper does."""
    return [
        f'--zookeeper-session-timeout-min={2 * tick_ms}ms',
        f'--zookeeper-session-timeout-max={20 * tick_ms}ms',
    ]


class ZooKeeper(Cluster):
    """The `options` are those of Java."""

    PROGRAM = 'java'
    PORT = API = 'zookeeper'

    def prepare(self, member):
        settings = {
            'tickTime': TICK_MS,
            'initLimit': 10,
            'syncLimit': 5,
            'dataDir': member.data,
            'clientPort': member.ports['zookeeper'],
            'clientPortAddress': '127.0.0.1',
            'maxClientCnxns': 0,
            '4lw.commands.whitelist': '*',
            'extendedTypesEnabled': 'true',
            **{f'server.{it.number + 1}': f'{it.address("peer")}:{it.ports["election"]}' for it in self},
        }
        member.data.mkdir()
        (member.data / 'myid').write_text(str(member.number + 1))
        (member.data / 'zoo.cfg').write_text(''.join(f'{key}={value}\n' for key, value in settings.items()))

    def command(self, member):
        options = [*(self.options or SMALL_JVM), '-Dznode.container.checkIntervalMs=1000']
        return [member.program, *zookeeper_arguments(options, member.data / 'zoo.cfg')]

    def is_ready(self, member):
        """True if the member opens a session, which is closed again."""
        with socket.create_connection(('127.0.0.1', member.ports['zookeeper']), 5) as connection:
            connection.sendall(struct.pack('>iiqiqi16s', 44, 0, 0, 10000, 0, 16, b''))
            if not connection.recv(64):
                return False
            connection.sendall(struct.pack('>iii', 8, 1, -11))
            connection.recv(64)
            return True

    def leads(self, member):
        with socket.create_connection(('127.0.0.1', member.ports['zookeeper']), 5) as connection:
            connection.sendall(b'srvr')
            return b'Mode: leader' in connection.makefile('rb').read()


class SynodAsZooKeeper(Synod):
    PROTOCOL = 'zab'
    PORT = API = 'zookeeper'

    def command(self, member):
        return [*super().command(member), f'--listen-zookeeper={member.address()}', *session_options(TICK_MS)]

    is_ready = ZooKeeper.is_ready
    leads = ZooKeeper.leads


class Consul(Cluster):
    """`config` has additional entries of the configuration file."""

    PROGRAM = 'consul'
    PORT = API = 'consul'

    def __init__(self, members=3, *, config=(), **settings):
        self.config = dict(config)
        super().__init__(members, **settings)

    def prepare(self, member):
        ports = {'http': 'consul', 'dns': 'dns', 'server': 'peer', 'serf_lan': 'gossip', 'serf_wan': 'wan'}
        config = {
            'server': True,
            'bootstrap_expect': len(self.members),
            'node_name': member.name,
            'data_dir': str(member.data),
            'bind_addr': '127.0.0.1',
            'ports': {name: member.ports[kind] for name, kind in ports.items()},
            'retry_join': [it.address('gossip') for it in self],
            'retry_interval': '1s',
            'disable_update_check': True,
            'performance': {'raft_multiplier': 1},
            'limits': {'http_max_conns_per_client': 10_000},
            'log_level': 'warn',
        }
        member.data.mkdir()
        (member.data / 'config.json').write_text(json.dumps(config | self.config))

    def command(self, member):
        return [member.program, 'agent', f'-config-file={member.data}/config.json', *self.options]

    def is_ready(self, member):
        return member.request('GET', '/v1/status/leader', timeout=5)

    def leads(self, member):
        return self.is_ready(member) == member.address('peer')


class SynodAsConsul(Synod):
    PORT = API = 'consul'

    def command(self, member):
        listeners = [f'--listen-consul={member.address()}', f'--listen-dns={member.address("dns")}']
        return [*super().command(member), *listeners, f'--consul-node={member.name}']

    is_ready = Consul.is_ready
    leads = Consul.leads
