"""Requests with failover and retries."""

import base64
import contextlib
import contextvars
import copy
import enum
import ipaddress
import json
import math
import os
import random
import ssl
import urllib.parse
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Any, Self

import httpcore2

from ._errors import OutcomeUnknown, Refused, Unavailable
from ._network import BlockingNetwork, Network, now
from ._text import present, segment

DEMO_ENDPOINTS = "127.0.0.1:23791,127.0.0.1:23792,127.0.0.1:23793"
# Seconds after which a request is sent to the next member, because a frozen member looks like a slow one. A
# slow transaction loses nothing by that: it continues, and the next member reports its outcome.
ATTEMPT_TIMEOUT = 7.0
# Seconds of silence after which a read is sent to the next member already. They double with each failure.
READ_SILENCE = 2.0
# Longest pause between two attempts, in seconds.
PAUSE_MAX = 0.5
# Number of times that the pause between two members doubles. It stays short to find a new leader soon.
FAILOVER_DOUBLINGS = 4
# Longest timeout that a member can be configured to grant, in seconds.
TIMEOUT_MAX = 600.0

# The transaction functions that the current thread or task is in. Each entry returns its client's transport,
# or None once the function has ended, because a task that it has started can outlive it.
transactions = contextvars.ContextVar[tuple[Callable[[], "Transport | None"], ...]]("synod", default=())


class Effect(enum.Enum):
    """The effect of a request, which decides what happens after a lost response."""

    NONE = "is retried"
    IDEMPOTENT = "is retried, and its outcome is unknown until a member reports it"
    EACH_TIME = "is not retried"


@dataclass(eq=False)
class Request:
    """A request with all of its attempts. Parameters and headers that are None are left out."""

    method: str
    path: str
    body: Mapping[str, object] | None = None
    query: Mapping[str, object] = field(default_factory=dict)
    headers: Mapping[str, str | None] = field(default_factory=dict)
    effect: Effect = Effect.NONE
    wait: float = 0
    """Seconds for which the member may hold the request."""
    sends_timeout: bool = False
    """True if the body tells the member how much time is left."""
    participants: frozenset[str] = frozenset()
    """Enlisted participants, any of which may hang."""
    doubt: str | None = None
    """Failure of an attempt that may have taken effect, or may still do so. The transport sets it."""


class Failure(Exception):
    """An attempt without a final response."""

    def __init__(self, why: str, *, is_unknown: bool) -> None:
        super().__init__(why)
        self.is_unknown = is_unknown


class Transport:
    """Access to a cluster, for any number of threads, event loops and forked processes."""

    def __init__(
        self,
        endpoints: str | Sequence[str] | None,
        user: str | None,
        tls: ssl.SSLContext | None,
        timeout: float,
        network: Callable[[ssl.SSLContext | None], Network],
    ) -> None:
        if endpoints is None:
            endpoints = os.environ.get("SYNOD_ENDPOINTS", DEMO_ENDPOINTS)
            user = user or os.environ.get("SYNOD_USER")
            tls = tls or tls_from_environment()
        addresses = endpoints.split(",") if isinstance(endpoints, str) else endpoints
        self._endpoints = [parse_endpoint(address.strip()) for address in addresses]
        schemes = {endpoint.scheme for endpoint in self._endpoints}

        if not self._endpoints:
            raise ValueError("There are no endpoints. List the client addresses of the members.")
        if tls and "http" in schemes:
            raise ValueError("TLS is configured, but an endpoint would not use it. Write https://HOST:PORT.")
        if user and ":" not in user:
            raise ValueError("The user has no password. Write NAME:PASSWORD.")
        if not 0 < timeout < math.inf:
            raise ValueError("The timeout is invalid. Use a positive number of seconds.")

        self._headers = {"Content-Type": "application/json"}
        if user:
            self._headers["Authorization"] = "Basic " + base64.b64encode(user.encode()).decode()
        self._tls = tls or (ssl.create_default_context() if "https" in schemes else None)
        self._preferred = 0
        # The current address of each name that has several.
        self._addresses: dict[str, str] = {}
        self.timeout = timeout
        self.network = network(self._tls)

    def blocking(self) -> Self:
        """Returns a transport to the same cluster with its own blocking connections."""
        other = copy.copy(self)
        other.network = BlockingNetwork(self._tls)
        return other

    def begin(self, timeout: float | None = None) -> float:
        """Begins a call of the application, and returns its deadline."""
        if any(transport() is self for transport in transactions.get()):
            raise RuntimeError(
                "The client was used inside of a transaction's function, but the call would not be part of "
                "the transaction. Use the function's argument, or make the call before or after `transact`."
            )
        return now() + (self.timeout if timeout is None else timeout)

    async def call(self, request: Request, deadline: float) -> Any:
        """Returns the JSON of a successful response."""
        if request.wait:
            return await self._fail_over(request, deadline)
        lane = "reads" if request.effect is Effect.NONE else request.participants
        async with self.network.admission(lane, deadline):
            return await self._fail_over(request, deadline)

    async def back_off(self, failures: int, deadline: float) -> None:
        pause = random.uniform(0.5, 1) * min(0.005 * 2 ** min(failures, 10), PAUSE_MAX)
        await self.network.sleep(max(0, min(pause, deadline - now())))

    async def _fail_over(self, request: Request, deadline: float) -> Any:
        tried: dict[str, str] = {}
        failures = 0
        last_retry = deadline - margin(deadline - now())
        while now() < deadline:
            index = self._preferred
            endpoint = self._endpoints[index]
            address = self._addresses.get(endpoint.netloc, "")
            try:
                return await self._attempt(endpoint, request, failures, deadline)
            except Refused as refusal:
                if request.doubt is None or refusal._is_conclusive:
                    raise
                raise unknown_outcome(f"{request.doubt}; then: {refusal}") from refusal
            except Failure as failure:
                # An attempt that ends with the deadline does not say why the earlier ones failed.
                if endpoint.netloc not in tried or now() < deadline:
                    tried[endpoint.netloc] = str(failure)
                if failure.is_unknown and request.effect is not Effect.NONE:
                    request.doubt = f"{endpoint.netloc}: {failure}"

            # Concurrent requests that fail at the same member advance only once.
            if self._preferred == index:
                self._preferred = (index + 1) % len(self._endpoints)
            if now() < deadline:
                await self._pass_over(endpoint, address)
            if request.doubt and request.effect is Effect.EACH_TIME:
                break
            failures += 1
            await self.back_off(min(failures, FAILOVER_DOUBLINGS), deadline)
            # If the deadline cut off a retry, a change that has certainly failed would end as unknown.
            if request.effect is not Effect.NONE and not request.doubt and now() >= last_retry:
                break

        if request.doubt:
            raise unknown_outcome(request.doubt)
        reasons = "; ".join(f"{name}: {why}" for name, why in tried.items()) or "the deadline has passed"
        raise Unavailable(
            f"No member could serve the request ({reasons}). Check the cluster and the endpoints."
        )

    async def _pass_over(self, endpoint: urllib.parse.SplitResult, failed: str) -> None:
        """Turns to the next address of a name, because a member may accept connections without serving."""
        with contextlib.suppress(ValueError):
            ipaddress.ip_address(endpoint.hostname or "")
            return
        addresses = await self.network.resolve(endpoint.hostname or "")
        if len(addresses) < 2:
            self._addresses.pop(endpoint.netloc, None)
        else:
            self._addresses[endpoint.netloc] = next((it for it in addresses if it > failed), addresses[0])

    async def _attempt(
        self, endpoint: urllib.parse.SplitResult, request: Request, failures: int, deadline: float
    ) -> Any:
        """Returns the JSON of a success. Otherwise raises `Refused` or `Failure`."""
        message = self._encode(endpoint, request, deadline - now())
        silence = READ_SILENCE * 2 ** min(failures, 2) if request.effect is Effect.NONE else math.inf
        try:
            status, content = await self.network.exchange(
                message, min(deadline, now() + ATTEMPT_TIMEOUT + request.wait), silence + request.wait
            )
        except (httpcore2.ConnectError, httpcore2.ConnectTimeout, httpcore2.ConnectionNotAvailable) as error:
            raise Failure(str(error) or "cannot connect", is_unknown=False) from error
        except (
            httpcore2.NetworkError,
            httpcore2.TimeoutException,
            httpcore2.ProtocolError,
            OSError,
        ) as error:
            raise Failure(str(error) or "no response", is_unknown=True) from error
        return decode_response(status, content)

    def _encode(self, endpoint: urllib.parse.SplitResult, request: Request, left: float) -> httpcore2.Request:
        body = request.body
        if body is not None and request.sends_timeout:
            body = {**body, "timeout-ms": math.ceil(max(0.001, min(left - margin(left), TIMEOUT_MAX)) * 1000)}
        # Escapes would triple the size of text that is not ASCII. Only lone surrogates need them.
        text = "" if body is None else json.dumps(body, allow_nan=False, ensure_ascii=False)
        content = text.encode(errors="backslashreplace")

        headers = self._headers | {"Host": endpoint.netloc, "Content-Length": str(len(content))}
        for name, value in request.headers.items():
            if value is not None:
                if not (value.isascii() and value.isprintable()):
                    raise ValueError(f"{value!r} is not a valid {name}. Pass it on as you have received it.")
                headers[name] = value

        query = "&".join(f"{name}={segment(str(value))}" for name, value in present(request.query).items())
        target = f"{request.path}?{query}" if query else request.path
        name = endpoint.hostname or ""
        host = self._addresses.get(endpoint.netloc, name)
        url = httpcore2.URL(scheme=endpoint.scheme, host=host, port=endpoint.port, target=target)
        return httpcore2.Request(
            request.method,
            url,
            headers=list(headers.items()),
            content=content,
            extensions={"sni_hostname": name},
        )


def margin(seconds: float) -> float:
    """Returns the part of a timeout that is reserved for the response."""
    return min(1, seconds / 10)


def unknown_outcome(why: str) -> OutcomeUnknown:
    return OutcomeUnknown(
        f"The outcome is unknown ({why}). It may still take effect, so retry only with the same order id, "
        "or if running twice does no harm."
    )


def decode_response(status: int, content: bytes) -> Any:
    try:
        parsed = json.loads(content)
        if status < 300:
            return parsed
        error = parsed["error"]
        refusal = Refused(error["code"], error["message"])
    except (ValueError, LookupError, TypeError):
        error = {}
        refusal = Refused(f"http-{status}", f"unexpected response {content[:200]!r}")

    if error.get("temporary"):
        raise Failure(str(refusal), is_unknown=False)
    if 300 <= status < 500 or status == 507:
        refusal._is_conclusive = error.get("conclusive", False)
        raise refusal
    raise Failure(str(refusal), is_unknown=True)


def parse_endpoint(address: str) -> urllib.parse.SplitResult:
    url = urllib.parse.urlsplit(address if "://" in address else f"http://{address}")
    if url.scheme not in ("http", "https") or not url.hostname or url.port == 0 or "@" in url.netloc:
        raise ValueError("An endpoint is invalid. Write HOST:PORT or https://HOST:PORT, without a login.")
    return url


def tls_from_environment() -> ssl.SSLContext | None:
    authorities = os.environ.get("SYNOD_CACERT")
    certificate = os.environ.get("SYNOD_CERT")
    if not authorities and not certificate:
        return None
    context = ssl.create_default_context(cafile=authorities)
    if certificate:
        context.load_cert_chain(certificate, os.environ.get("SYNOD_KEY"))
    return context
