"""Shared parts of the suites `kafka` and `solr`, whose servers log in to Synod with SASL DIGEST-MD5."""

import atexit
import base64
import json
import os
import subprocess
import sys
import urllib.request

import lib
import servers

# This package also contains Kafka's broker, and ZooKeeper's client.
SOLR = servers.conda('apache-solr', '9.10.1').parent / 'libexec/apache-solr'
KILLS = int(sys.argv[1]) if sys.argv[1:] else 2
SECONDS_MAX = 300
PASSWORD = 'secret'
JAAS = lib.RUN / 'jaas.conf'


class Cluster(servers.ZooKeeper):
    """Three members that admit only `user` and `root`."""

    def __init__(self, user):
        servers.isolate()
        super().__init__()
        self.apis = [f'127.0.0.1:{port + 2}' for port in self.ports]
        environment = {**os.environ, 'SYNOD_ENDPOINTS': ','.join(self.apis), 'PASSWORD': PASSWORD}
        for command in (
            'role create zookeeper',
            'user create root --role root --password-env PASSWORD',
            f'user create {user} --role zookeeper --password-env PASSWORD --sasl',
            'auth enable',
        ):
            lib.quiet('synod', *command.split(), '--timeout=60s', env=environment)
        module = 'org.apache.zookeeper.server.auth.DigestLoginModule'
        JAAS.write_text(f'Client {{ {module} required username="{user}" password="{PASSWORD}"; }};')

    def page(self, path):
        """A node and its children, as a running member has them."""
        api = next(self.apis[i] for i, process in self.processes.items() if process.poll() is None)
        login = {'Authorization': 'Basic ' + base64.b64encode(f'root:{PASSWORD}'.encode()).decode()}
        return call(f'http://{api}/v1/zookeeper/nodes?path={path}', headers=login)

    def sessions(self, path):
        """The owner of each child."""
        return {child['name']: child['stat']['session'] for child in self.page(path)['children']}

    def is_owned(self, path, user):
        return {'scheme': 'sasl', 'id': user, 'permissions': 31} in self.page(path)['node']['acl']


def java(name, *arguments, **options):
    """Starts a server that logs in as the cluster's user."""
    flags = ['-Xmx512m', '-XX:TieredStopAtLevel=1', '-XX:+UseSerialGC']
    # The client refuses DIGEST-MD5 in its FIPS mode, which is the default.
    login = [f'-Djava.security.auth.login.config={JAAS}', '-Dzookeeper.fips-mode=false']
    command = ['java', *flags, *login, *arguments]
    with open(lib.LOGS / f'{lib.suite()}.{name}', 'a') as log:
        process = subprocess.Popen(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, **options)
    atexit.register(process.kill)
    return process


def call(url, body=None, headers=()):
    data = body and json.dumps(body).encode()
    request = urllib.request.Request(url, data, {'Content-Type': 'application/json', **dict(headers)})
    with urllib.request.urlopen(request, timeout=SECONDS_MAX) as response:
        return json.load(response)


def check(conditions):
    """Waits for each named condition in turn, up to the first that does not come true, and reports."""
    results = {}
    for name, condition in conditions:
        is_met = servers.until(condition, SECONDS_MAX, pause=1)
        results[name] = None if is_met else f'not within {SECONDS_MAX} s'
        if results[name]:
            break
    lib.report(results)
