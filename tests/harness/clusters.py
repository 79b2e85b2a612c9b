"""Clusters on this machine: their common part, Synod, and etcd."""

import atexit
import collections
import contextlib
import dataclasses
import os
import pathlib
import re
import secrets
import shutil
import ssl
import subprocess
import tempfile

from .processes import TIMEOUT_S, Process, eventually, free_port, retry, run, until
from .web import request


class Cluster(contextlib.ExitStack):
    """Members that are ready when the constructor returns. `cluster[0]` is the first one.

    members   their number, or their names
    options   additional arguments of the program
    ports     fixed ports of the first member, by kind. All others are free ones
    tls       certificates, for Synod and etcd
    program   replacement for the program in the PATH
    parent    directory on the disk for the data; the system's temporary one by default

    A subclass defines `command`, `is_ready` and `leads` for a member. The logs are kept if the variable
    SB_LOGS names a directory for them, as it does in a suite.
    """

    # Kind of the port that clients use, and its name in `synod bench --api`.
    PORT = 'client'
    API = 'etcd'

    def __init__(self, members=3, *, options=(), ports=(), tls=None, program=None, parent=None):
        super().__init__()
        atexit.register(self.close)
        self.options = options
        self.tls = tls
        self.program = program or self.PROGRAM
        self.directory = pathlib.Path(tempfile.mkdtemp(prefix='synod-', dir=parent)).absolute()
        self.callback(shutil.rmtree, self.directory, ignore_errors=True)

        names = [f'n{number + 1}' for number in range(members)] if isinstance(members, int) else members
        self.members = [Member(self, number, name) for number, name in enumerate(names)]
        self.members[0].ports.update(ports)
        self.endpoints = [member.address() for member in self]
        # Variables with which the command line and the client libraries reach this cluster.
        self.environment = {
            'SYNOD_ENDPOINTS': ','.join(member.url() if tls else member.address() for member in self)
        }
        self.environment |= tls.environment() if tls else {}

        for member in self:
            self.prepare(member)
            self.callback(member.kill)
        self.start()

    def __getitem__(self, number):
        return self.members[number]

    def prepare(self, member):
        """Creates the files that a member needs before its first start."""

    def start(self):
        for member in self:
            member.start()
        self.wait()

    def wait(self):
        for member in self:
            member.wait()

    def kill(self):
        for member in self:
            member.kill()

    def leader(self):
        """Waits for a member that claims to lead. No member may be paused."""
        return until('a leader', lambda: [it for it in self if it.is_running() and self.leads(it)])[0]

    def try_synod(self, *words, program='synod'):
        """Runs a command on this cluster. The result has a `returncode`, and all its output in `stdout`."""
        output = {'stdout': subprocess.PIPE, 'stderr': subprocess.STDOUT}
        return subprocess.run([program, *words], env=os.environ | self.environment, text=True, **output)


class Member(Process):
    """A member's process. It has a port of each kind that is asked for, such as `client`, `peer` or `dns`."""

    def __init__(self, cluster, number, name):
        logs = pathlib.Path(os.environ.get('SB_LOGS', cluster.directory))
        super().__init__(None, logs / f'{name}.log', stdin=subprocess.PIPE)
        self.cluster = cluster
        self.number = number
        self.name = name
        self.program = cluster.program
        self.data = cluster.directory / name
        self.ports = collections.defaultdict(free_port)

    def start(self):
        self.command = self.cluster.command(self)
        return super().start()

    def wait(self, seconds=TIMEOUT_S, pause=0.1):
        """Waits until the member serves clients."""
        is_settled = eventually(lambda: not self.is_running() or self.cluster.is_ready(self), seconds, pause)
        if not (is_settled and self.is_running()):
            raise RuntimeError(
                f'{self.name} has not become ready. Its log ends with:\n{self.output()[-2000:]}'
            )

    def address(self, port=None):
        return f'127.0.0.1:{self.ports[port or self.cluster.PORT]}'

    def url(self, port=None):
        return f'{"https" if self.cluster.tls else "http"}://{self.address(port)}'

    def request(self, method, path, body=None, *, port=None, **options):
        context = self.cluster.tls and self.cluster.tls.context()
        return request(method, self.url(port) + path, body, context=context, **options)

    def metrics(self):
        """Returns the value of each metric by its name, which includes its labels."""
        text = self.request('GET', '/metrics', port='client')
        return {name: float(value) for name, value in re.findall(r'^(\w.*) (\S+)$', text, re.M)}

    def inject(self, faults):
        """Needs the option --fault-injection."""
        retry(f'a fault in {self.name}', lambda: self.request('POST', '/fault', faults, port='client'))


class Synod(Cluster):
    """Members of `synod serve`.

    protocol    by default the variable PROTOCOL, or else Raft
    apis        additional listeners: `consul`, `dns` and `zookeeper`
    is_joining  true for a cluster that waits until `add_group` makes it a group of another one
    """

    PROGRAM = 'synod'
    PROTOCOL = 'raft'

    def __init__(self, members=3, *, protocol=None, apis=(), is_joining=False, **settings):
        self.protocol = protocol or os.environ.get('PROTOCOL', self.PROTOCOL)
        self.apis = apis
        self.secret = secrets.token_hex(32) if is_joining else None
        super().__init__(members, **settings)

    def prepare(self, member):
        if self.secret:
            (self.directory / 'secret').touch(0o600)
            (self.directory / 'secret').write_text(self.secret)

    def command(self, member):
        # With --until-stdin-closes, the member ends even if this script is killed.
        return [
            *(member.program, 'serve', '--until-stdin-closes', '--name', member.name),
            f'--data-dir={member.data}',
            f'--protocol={self.protocol}',
            *(f'--member={it.name}={it.address("peer")},{it.address("client")}' for it in self),
            *(f'--listen-{api}={member.address(api)}' for api in self.apis),
            *([f'--group-secret-file={self.directory}/secret'] if self.secret else []),
            *(self.tls.options() if self.tls else []),
            *self.options,
        ]

    def is_ready(self, member):
        return member.request('GET', '/readyz')

    def leads(self, member):
        return member.metrics()['etcd_server_is_leader']

    def synod(self, *words, **variables):
        """Runs a command on this cluster, which must succeed, and returns its output."""
        endpoints = {'SYNOD_ENDPOINTS': ','.join(member.url('client') for member in self)}
        environment = os.environ | self.environment | endpoints | variables
        return run(self.program, *words, f'--timeout={TIMEOUT_S}s', env=environment)

    def add_group(self, other, clock_error_max='5ms'):
        options = [f'--secret-file={other.directory}/secret', f'--clock-error-max={clock_error_max}']
        endpoints = ','.join(member.url('client') for member in other)
        retry('the new group', lambda: self.synod('group', 'add', endpoints, *options))

    def add_user(self, name, password, *options):
        self.synod('user', 'create', name, *options, '--password-env=PASSWORD', PASSWORD=password)

    def enable_auth(self, password):
        """Creates the user `root`, as which later commands run."""
        self.add_user('root', password, '--role=root')
        self.environment['SYNOD_USER'] = f'root:{password}'
        self.synod('auth', 'enable')


class Etcd(Cluster):
    PROGRAM = 'etcd'

    def command(self, member):
        return [
            member.program,
            *self.identity(member),
            f'--listen-peer-urls={member.url("peer")}',
            f'--listen-client-urls={member.url()}',
            f'--advertise-client-urls={member.url()}',
            *(self.tls.options() if self.tls else []),
            *self.options,
        ]

    def identity(self, member):
        """Returns the options that a restore needs too."""
        return [
            f'--name={member.name}',
            f'--data-dir={member.data}',
            f'--initial-cluster={self.initial_cluster()}',
            f'--initial-advertise-peer-urls={member.url("peer")}',
        ]

    def initial_cluster(self):
        return ','.join(f'{member.name}={member.url("peer")}' for member in self)

    def is_ready(self, member):
        return member.request('GET', '/health')['health'] == 'true'

    leads = Synod.leads


class SynodAsEtcd(Etcd):
    """Members of `synod etcd`, which takes etcd's options."""

    PROGRAM = 'synod'

    def command(self, member):
        program, *arguments = super().command(member)
        return [program, 'etcd', *arguments]


@dataclasses.dataclass
class Tls:
    """The file of a CA, and pairs of files with a certificate and its key.

    With `peer`, the members use TLS among themselves too, and both ports require certificates."""

    ca: pathlib.Path
    server: tuple
    client: tuple
    peer: tuple | None

    @classmethod
    def create(cls, directory, is_mutual=True):
        run('synod', 'cert', '--out', directory, '--host', '127.0.0.1')
        member, client = (
            (f'{directory}/{name}.pem', f'{directory}/{name}.key') for name in ('member', 'client')
        )
        return cls(pathlib.Path(directory, 'ca.pem'), member, client, member if is_mutual else None)

    def options(self):
        """Returns a member's options, which have the same names in Synod and etcd."""
        sides = {'--': self.server, '--peer-': self.peer} if self.peer else {'--': self.server}
        options = [f'{side}client-cert-auth' for side in sides] if self.peer else []
        for side, (certificate, key) in sides.items():
            options += [
                f'{side}cert-file={certificate}',
                f'{side}key-file={key}',
                f'{side}trusted-ca-file={self.ca}',
            ]
        return options

    def environment(self):
        certificate, key = self.client
        return {'SYNOD_CACERT': str(self.ca), 'SYNOD_CERT': str(certificate), 'SYNOD_KEY': str(key)}

    def context(self):
        context = ssl.create_default_context(cafile=self.ca)
        context.load_cert_chain(*self.client)
        return context
