"""A plugin for pytest: keeps the tests that need a server, and replaces their fixtures, which need Docker."""

import contextlib
import os
import types
import uuid

import pytest

from harness import Consul, SynodAsConsul, eventually

# Some tests have this port written into them.
PORTS = {'consul': 8500}
# The tests register nodes with the default names.
MEMBERS = ['server']


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if {'consul_instance', 'acl_consul_instance'} & set(item.fixturenames)]


@contextlib.contextmanager
def instance(**config):
    """Starts a member. Only the real Consul uses the configuration."""
    if os.environ.get('TARGET') == 'real':
        cluster = Consul(MEMBERS, ports=PORTS, config={'enable_script_checks': True, **config})
    else:
        cluster = SynodAsConsul(MEMBERS, ports=PORTS)

    def is_registered():
        return any(node.get('TaggedAddresses') for node in cluster[0].request('GET', '/v1/catalog/nodes'))

    with cluster:
        eventually(is_registered, 5)
        yield types.SimpleNamespace(port=PORTS['consul'], version='1.22.0')


@pytest.fixture
def consul_instance():
    with instance() as started:
        yield started


@pytest.fixture
def acl_consul_instance():
    token = uuid.uuid4().hex
    with instance(primary_datacenter='dc1', acl={'enabled': True, 'tokens': {'master': token}}) as started:
        yield started, token


@pytest.fixture
def consul_port(consul_instance):
    return consul_instance.port, consul_instance.version
