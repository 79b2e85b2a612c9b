"""A plugin for pytest: selects the tests that need a server, and gives Synod their certificates and users.

Certificates get version 3 of X.509, because Synod refuses version 1. Java's key stores are also saved as PEM,
and the users in the server's JAAS file become users of the cluster."""

import os
import pathlib
import re
import ssl

import jks
from kazoo.testing.common import ZookeeperCluster
from OpenSSL import crypto

from harness import request, run, until

_sign, _save, _start = crypto.X509.sign, jks.KeyStore.save, ZookeeperCluster.start


def pytest_collection_modifyitems(items):
    items[:] = [item for item in items if hasattr(item.cls, 'setup_zookeeper')]


def sign(certificate, key, digest):
    certificate.set_version(2)
    _sign(certificate, key, digest)


def save(store, path, password):
    text = ''.join(ssl.DER_cert_to_PEM_cert(entry.cert) for entry in store.certs.values())
    for entry in store.private_keys.values():
        entry.decrypt(password)
        text += ssl.DER_cert_to_PEM_cert(entry.cert_chain[0][1])
        text += ssl.DER_cert_to_PEM_cert(entry.pkey_pkcs8).replace('CERTIFICATE-', 'PRIVATE KEY-')
    pathlib.Path(f'{path}.pem').write_text(text)
    _save(store, path, password)


def start(cluster):
    _start(cluster)
    # The shim serves Synod's own API on the port for elections.
    endpoint = f'127.0.0.1:{cluster[0].server_info.election_port}'
    for user, password in re.findall(r'user_(\w+)="(.*)"', cluster[0].jaas_config or ''):
        until('a ready member', lambda: request('GET', f'{endpoint}/readyz'))
        command = f'synod user create {user} --sasl --password-env PASSWORD --timeout 60s'
        run(*command.split(), env={**os.environ, 'SYNOD_ENDPOINTS': endpoint, 'PASSWORD': password})


crypto.X509.sign, jks.KeyStore.save = sign, save
if os.environ.get('TARGET') != 'real':
    ZookeeperCluster.start = start
