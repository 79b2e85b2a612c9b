"""Client for Synod's keyspaces, transactions, sagas and locks. Start with `Client`."""

from ._barrier import Barrier, Decline, Response
from ._client import Client
from ._errors import Aborted, Error, LockLost, NotApplied, OutcomeUnknown, Refused, Unavailable
from ._keyspace import Consistency, Keyspace, Siblings
from ._lock import Lock
from ._saga import Saga, SagaOutcome, add, delete, expect, post, put
from ._transaction import ORDER_MARKERS, Transaction

__all__ = [
    "ORDER_MARKERS",
    "Aborted",
    "Barrier",
    "Client",
    "Consistency",
    "Decline",
    "Error",
    "Keyspace",
    "Lock",
    "LockLost",
    "NotApplied",
    "OutcomeUnknown",
    "Refused",
    "Response",
    "Saga",
    "SagaOutcome",
    "Siblings",
    "Transaction",
    "Unavailable",
    "add",
    "delete",
    "expect",
    "post",
    "put",
]
