"""A plugin for pytest: gives Synod the certificates and the users of kazoo's harness.

Certificates get version 3 of X.509, because Synod refuses version 1. Java's key stores are also saved as PEM,
and the users in the server's JAAS file become users of the cluster."""

import os
import pathlib
import re
import ssl
import urllib.request

import jks
from kazoo.testing.common import ZookeeperCluster
from OpenSSL import crypto

import lib
import servers

_sign, _save, _start = crypto.X509.sign, jks.KeyStore.save, ZookeeperCluster.start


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
        servers.until(lambda: urllib.request.urlopen(f'http://{endpoint}/readyz', timeout=5).read(), 100)
        command = f'synod user create {user} --sasl --password-env PASSWORD --timeout 60s'
        lib.quiet(*command.split(), env={**os.environ, 'SYNOD_ENDPOINTS': endpoint, 'PASSWORD': password})


crypto.X509.sign, jks.KeyStore.save = sign, save
if lib.TARGET == 'synod':
    ZookeeperCluster.start = start
