"""HTTP requests, each on a new connection and without a proxy. A URL without a scheme uses plain HTTP."""

import base64
import collections
import contextlib
import http.client
import json
import urllib.parse

Response = collections.namedtuple('Response', 'status body headers')


def request(method, url, body=None, **options):
    """Returns the JSON, or else the text. Raises ConnectionError for an error."""
    response = exchange(method, url, body, **options)
    text = response.body.decode(errors='replace')
    if response.status >= 300:
        raise ConnectionError(f'{method} {url}: {response.status} {text[:300]}')
    try:
        return json.loads(text)
    except ValueError:
        return text


def exchange(method, url, body=None, *, headers=(), timeout=60, source=None, context=None):
    """Returns the response as it is. A body that is a dict or a list is sent as JSON.

    `source` is the client's IP address, and `context` has its settings for TLS."""
    headers = dict(headers)
    if isinstance(body, dict | list):
        body = json.dumps(body)
        headers['Content-Type'] = 'application/json'

    parts = urllib.parse.urlsplit(url if url.startswith(('http://', 'https://')) else f'http://{url}')
    options = {'timeout': timeout, 'source_address': source and (source, 0)}
    if parts.scheme == 'https':
        connection = http.client.HTTPSConnection(parts.netloc, context=context, **options)
    else:
        connection = http.client.HTTPConnection(parts.netloc, **options)

    with contextlib.closing(connection):
        connection.request(method, parts.path + (f'?{parts.query}' if parts.query else ''), body, headers)
        response = connection.getresponse()
        return Response(response.status, response.read(), response.headers)


def encoded(data):
    """Returns text or bytes in base64."""
    return base64.b64encode(data.encode() if isinstance(data, str) else data).decode()
