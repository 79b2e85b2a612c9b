"""Requests to one keyspace, with a session token."""

import contextlib
import uuid
from collections.abc import AsyncIterator, Mapping
from typing import Any, Literal

from ._errors import Refused, Unavailable
from ._network import now, process
from ._text import decode, decode_key, milliseconds, segment
from ._transport import Effect, Request, Transport

Consistency = Literal["linearizable", "sequential", "causal", "eventual"]

DEFAULT_KEYSPACE = "default"
# Number of keys that a scan asks for at once.
PAGE_KEYS = 1000
# Pause of a call that waits for its turn, in seconds for each call that is ahead of it.
TURN_PAUSE = 0.001


class Session:
    """Tokens cannot be merged, so concurrent requests take turns, and each sends that of the one before."""

    def __init__(
        self,
        transport: Transport,
        keyspace: str = DEFAULT_KEYSPACE,
        consistency: Consistency | None = None,
        token: str | None = None,
        sequencer: str | None = None,
    ) -> None:
        self.transport = transport
        self.keyspace = keyspace
        self.token = token
        self._path = f"/v1/keyspaces/{segment(keyspace)}/keys"
        self._changes_path = f"/v1/keyspaces/{segment(keyspace)}/changes"
        self._consistency = consistency
        self._sequencer = sequencer
        self._is_weak = False
        # Unlike a mutex, a list works for threads and for the tasks of any loop, and a fork leaves it behind.
        self._queues: dict[object, list[Request]] = {}

    def key_request(self, key: str, kind: str | None = None) -> Request:
        query = {"kind": kind, "consistency": self._consistency}
        return Request("GET", f"{self._path}/{segment(key)}", query=query)

    def page_request(self, prefix: str, limit: float, after: str | None = None) -> Request:
        query = {"prefix": prefix or None, "limit": limit, "after": after, "consistency": self._consistency}
        return Request("GET", self._path, query=query)

    async def read(self, key: str, kind: str | None = None) -> Any:
        return await self.call(self.key_request(key, kind), self.transport.begin())

    async def pages(
        self, prefix: str, limit: float, deadline: float | None = None
    ) -> AsyncIterator[tuple[dict[str, bytes], str | None]]:
        """Yields the registers of each page, and its version. By default each page has its own deadline."""
        after = None
        while limit > 0:
            request = self.page_request(prefix, min(limit, PAGE_KEYS), after)
            page = await self.call(request, deadline or self.transport.begin())
            registers = {
                decode_key(entry["key"]): decode(entry["value"])
                for entry in page["keys"]
                if entry.get("kind", "register") == "register"
            }
            yield registers, page.get("version")

            if not page["more"]:
                return
            limit -= len(registers)
            after = page["next"]

    async def changes(self, prefix: str, after: str | None, wait: float, deadline: float) -> Any:
        """Returns a page of changes. Other calls of the session continue while it waits for one."""

        def request(wait: float) -> Request:
            query = {"prefix": prefix or None, "after": after, "consistency": self._consistency}
            return Request(
                "GET",
                self._changes_path,
                query=query | {"wait": f"{milliseconds(wait)}ms"},
                headers={"Synod-Session": self.token},
                wait=wait,
            )

        poll = request(wait)
        page = await self.transport.call(poll, deadline)
        if not page["keys"] and not page["reset"]:
            return page
        async with self._turn(poll, deadline):
            # The page may be older than what those calls have seen.
            if self.token != poll.headers["Synod-Session"]:
                page = await self.transport.call(request(0), deadline)
            self.token = page.get("session", self.token)
        return page

    async def write(self, key: str, body: Mapping[str, object]) -> None:
        path = f"{self._path}/{segment(key)}"
        headers = {"Synod-Sequencer": self._sequencer}
        deadline = self.transport.begin()
        conflicts = 0
        while not self._is_weak:
            # A refusal is the outcome of its idempotency key, so each round has a new one.
            keyed = headers | {"Idempotency-Key": uuid.uuid4().hex}
            try:
                await self.call(Request("PUT", path, body, headers=keyed, effect=Effect.IDEMPOTENT), deadline)
                return
            except Refused as refusal:
                if refusal.code == "idempotency-not-here":
                    self._is_weak = True
                elif refusal.code == "locked":
                    conflicts += 1
                    await self.transport.back_off(conflicts, deadline)
                    if now() >= deadline:
                        raise
                else:
                    raise
        await self.call(Request("PUT", path, body, headers=headers, effect=Effect.EACH_TIME), deadline)

    async def call(self, request: Request, deadline: float) -> Any:
        async with self._turn(request, deadline):
            request.headers = {**request.headers, "Synod-Session": self.token}
            response = await self.transport.call(request, deadline)
            self.token = response.get("session", self.token)
            return response

    @contextlib.asynccontextmanager
    async def _turn(self, request: Request, deadline: float) -> AsyncIterator[None]:
        queue = self._queues.setdefault(process(), [])
        try:
            queue.append(request)
            while ahead := queue.index(request):
                if now() >= deadline:
                    raise Unavailable("Other calls have used the session until the deadline. Use several.")
                await self.transport.network.sleep(ahead * TURN_PAUSE)
            yield
        finally:
            if request in queue:
                queue.remove(request)
