"""The blocking interface. Each class executes the methods of its asyncio class on a `BlockingNetwork`."""

import functools
import ssl
from collections.abc import AsyncIterator, Callable, Coroutine, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, AbstractContextManager
from typing import Any, Concatenate, ParamSpec, Self, TypeVar

from ._callbacks import completed
from ._client import AsyncClient
from ._keyspace import AsyncKeys, AsyncKeyspace
from ._lock import AsyncLock
from ._network import BlockingNetwork, run
from ._transaction import AsyncTransaction

P = ParamSpec("P")
T = TypeVar("T")
U = TypeVar("U")


def delegate(
    method: Callable[Concatenate[Any, P], T], convert: Callable[[T], U]
) -> Callable[Concatenate[Any, P], U]:
    """Returns a method with the parameters and the documentation of a method of `self._inner`."""

    @functools.wraps(method)
    def call(self: Any, /, *arguments: P.args, **options: P.kwargs) -> U:
        return convert(method(self._inner, *arguments, **options))

    return call


def blocking(
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]:
    return delegate(method, run)


def iterating(
    method: Callable[Concatenate[Any, P], AsyncIterator[T]],
) -> Callable[Concatenate[Any, P], Iterator[T]]:
    return delegate(method, BlockingIterator)


def immediate(method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]:
    return delegate(method, lambda result: result)


class BlockingIterator(Iterator[T]):
    def __init__(self, items: AsyncIterator[T]) -> None:
        self._items = items

    def __next__(self) -> T:
        async def advance() -> T:
            return await anext(self._items)

        try:
            return run(advance())
        except StopAsyncIteration:
            raise StopIteration from None


class Keys:
    """The operations that a client and a keyspace have in common."""

    get = blocking(AsyncKeys.get)
    ttl = blocking(AsyncKeys.ttl)
    put = blocking(AsyncKeys.put)
    delete = blocking(AsyncKeys.delete)
    compare_and_set = blocking(AsyncKeys.compare_and_set)
    scan = iterating(AsyncKeys.scan)
    watch = iterating(AsyncKeys.watch)
    watch_prefix = iterating(AsyncKeys.watch_prefix)


class Keyspace(Keys):
    """A session with a keyspace, from `Client.keyspace`.

    Unless the level is eventual, reads include the session's writes and never go back in time, even after a
    failover. That needs an order of the calls, so threads that share this object take turns.
    """

    def __init__(self, inner: AsyncKeyspace) -> None:
        self._inner = inner
        self.name = inner.name

    @property
    def session(self) -> str | None:
        """Token with which another client can continue this session."""
        return self._inner.session

    counter = blocking(AsyncKeyspace.counter)
    increment = blocking(AsyncKeyspace.increment)
    elements = blocking(AsyncKeyspace.elements)
    insert = blocking(AsyncKeyspace.insert)
    remove = blocking(AsyncKeyspace.remove)
    siblings = blocking(AsyncKeyspace.siblings)
    replace = blocking(AsyncKeyspace.replace)


class Transaction:
    """One attempt of `Client.transact`. Reads see one snapshot, and the attempt's own writes."""

    def __init__(self, inner: AsyncTransaction) -> None:
        self._inner = inner

    def keyspace(self, name: str) -> "Transaction":
        """Returns the same transaction, for the keys of another linearizable or sequential keyspace."""
        return Transaction(self._inner.keyspace(name))

    get = blocking(AsyncTransaction.get)
    get_many = blocking(AsyncTransaction.get_many)
    scan = blocking(AsyncTransaction.scan)
    put = immediate(AsyncTransaction.put)
    delete = immediate(AsyncTransaction.delete)
    add = immediate(AsyncTransaction.add)
    enlist = immediate(AsyncTransaction.enlist)
    start_saga = immediate(AsyncTransaction.start_saga)


class Lock:
    """A lock that this client has acquired, from `Client.lock`."""

    def __init__(self, inner: AsyncLock) -> None:
        self._inner = inner
        self.sequencer = inner.sequencer
        """Proof of this holder. A write with it takes effect only while the lock is held."""
        self.fencing_token = inner.fencing_token
        """Number that grows whenever the lock changes from free to held, for resources outside of Synod."""

    @property
    def held(self) -> bool:
        """True until the lock may pass to another client. It is right even just after a pause."""
        return self._inner.held

    wait_until_lost = blocking(AsyncLock.wait_until_lost)


class Holding(AbstractContextManager[Lock]):
    def __init__(self, inner: AbstractAsyncContextManager[AsyncLock]) -> None:
        self._inner = inner

    def __enter__(self) -> Lock:
        return Lock(run(self._inner.__aenter__()))

    def __exit__(self, *exception: Any) -> None:
        run(self._inner.__aexit__(*exception))


class InnerClient(AsyncClient):
    _network = BlockingNetwork


class Client(Keys):
    """A client of a cluster. Its own `get`, `put` and so on use the keyspace `default`.

    Threads and forked processes can share it. A write that is interrupted may still take effect.
    """

    def __init__(
        self,
        endpoints: str | Sequence[str] | None = None,
        *,
        user: str | None = None,
        tls: ssl.SSLContext | None = None,
        timeout: float = 30,
    ) -> None:
        self._inner = InnerClient(endpoints, user=user, tls=tls, timeout=timeout)

    __init__.__doc__ = AsyncClient.__init__.__doc__

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    def transact(
        self,
        function: Callable[[Transaction], T],
        *,
        order_id: str | None = None,
        fingerprint: object = None,
        retention: float | None = None,
        sequencer: str | None = None,
        timeout: float | None = None,
    ) -> T:
        async def attempt(tx: AsyncTransaction) -> T:
            return completed(function(Transaction(tx)))

        return run(
            self._inner.transact(
                attempt,
                order_id=order_id,
                fingerprint=fingerprint,
                retention=retention,
                sequencer=sequencer,
                timeout=timeout,
            )
        )

    transact.__doc__ = AsyncClient.transact.__doc__

    close = blocking(AsyncClient.close)
    create_keyspace = delegate(AsyncClient.create_keyspace, lambda creation: Keyspace(run(creation)))
    keyspace = delegate(AsyncClient.keyspace, Keyspace)

    start_saga = blocking(AsyncClient.start_saga)
    wait_for_saga = blocking(AsyncClient.wait_for_saga)
    saga = blocking(AsyncClient.saga)
    sagas = iterating(AsyncClient.sagas)
    cancel_saga = blocking(AsyncClient.cancel_saga)
    approve_step = blocking(AsyncClient.approve_step)
    refuse_step = blocking(AsyncClient.refuse_step)
    skip_wait = blocking(AsyncClient.skip_wait)
    resume_saga = blocking(AsyncClient.resume_saga)
    complete_step = blocking(AsyncClient.complete_step)
    decline_step = blocking(AsyncClient.decline_step)

    lock = delegate(AsyncClient.lock, Holding)
    lock_holders = blocking(AsyncClient.lock_holders)
    watch_lock = iterating(AsyncClient.watch_lock)
    check_sequencer = blocking(AsyncClient.check_sequencer)
