"""Client for Synod's keyspaces, transactions, sagas and locks. Start with `Client` or `AsyncClient`."""

from ._barrier import AsyncBarrier, Barrier, Decline, Response
from ._blocking import Client, Keyspace, Lock, Transaction
from ._client import AsyncClient
from ._errors import Aborted, Error, LockLost, NotApplied, OrderReused, OutcomeUnknown, Refused, Unavailable
from ._keyspace import AsyncKeyspace, Siblings
from ._lock import AsyncLock, Holder
from ._pending import Pending
from ._saga import Reference, Saga, add, delete, expect, get, output, post, put
from ._saga_status import SagaStatus, StepError
from ._session import Consistency
from ._transaction import AsyncTransaction

__all__ = [
    "Aborted",
    "AsyncBarrier",
    "AsyncClient",
    "AsyncKeyspace",
    "AsyncLock",
    "AsyncTransaction",
    "Barrier",
    "Client",
    "Consistency",
    "Decline",
    "Error",
    "Holder",
    "Keyspace",
    "Lock",
    "LockLost",
    "NotApplied",
    "OrderReused",
    "OutcomeUnknown",
    "Pending",
    "Reference",
    "Refused",
    "Response",
    "Saga",
    "SagaStatus",
    "Siblings",
    "StepError",
    "Transaction",
    "Unavailable",
    "add",
    "delete",
    "expect",
    "get",
    "output",
    "post",
    "put",
]
