"""Shared parts of the suites `kafka` and `solr`, whose servers log in to Synod with SASL DIGEST-MD5."""

import sys

from harness import SynodAsZooKeeper, encoded, suite

# This package also contains Kafka's broker, and ZooKeeper's client.
SOLR = suite.conda('apache-solr', '9.10.1').parent / 'libexec/apache-solr'
KILLS = int(sys.argv[1]) if sys.argv[1:] else 2
SECONDS_MAX = 300
PASSWORD = 'secret'
JAAS = suite.RUN / 'jaas.conf'


class Cluster(SynodAsZooKeeper):
    """Three members that admit only `user` and `root`."""

    def __init__(self, user):
        suite.isolate()
        super().__init__()
        self.synod('role', 'create', 'zookeeper')
        self.add_user(user, PASSWORD, '--role=zookeeper', '--sasl')
        self.enable_auth(PASSWORD)
        module = 'org.apache.zookeeper.server.auth.DigestLoginModule'
        JAAS.write_text(f'Client {{ {module} required username="{user}" password="{PASSWORD}"; }};')

    def page(self, path):
        """Returns a node and its children, as a running member has them."""
        member = next(member for member in self if member.is_running())
        login = {'Authorization': f'Basic {encoded(f"root:{PASSWORD}")}'}
        return member.request('GET', f'/v1/zookeeper/nodes?path={path}', port='client', headers=login)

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
    return suite.start(name, 'java', *flags, *login, *arguments, **options)


def check(conditions):
    """Waits for each named condition in turn, up to the first that does not come true, and reports."""
    steps = suite.Steps(SECONDS_MAX)
    for name, condition in conditions:
        steps.expect(name, condition)
    suite.report(steps)
