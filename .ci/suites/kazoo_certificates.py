"""A plugin for pytest: makes the certificates of kazoo's harness usable for Synod.

They get version 3 of X.509, because Synod refuses version 1. Java's key stores are also saved as PEM."""

import pathlib
import ssl

import jks
from OpenSSL import crypto

_sign, _save = crypto.X509.sign, jks.KeyStore.save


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


crypto.X509.sign, jks.KeyStore.save = sign, save
