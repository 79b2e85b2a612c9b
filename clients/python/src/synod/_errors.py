"""Errors, by what they say about the effect of a call."""


class Error(Exception):
    """Base class of all errors of the client."""


class NotApplied(Error):
    """The call has had no effect, and never will. With an order id, that also holds for earlier calls."""


class Unavailable(NotApplied):
    """No member could serve the call before its deadline."""


class Refused(NotApplied):
    """The cluster has refused the call. `code` is the API's name for the reason."""

    def __init__(self, code: str, message: str) -> None:
        super().__init__(code, message)
        self.code = code
        self.message = message
        # True if the refusal also holds for earlier attempts, whose responses were lost.
        self._is_conclusive = False

    def __str__(self) -> str:
        return f"{self.message} ({self.code})"


class Aborted(Refused):
    """A participant has refused the transaction, or conflicts have lasted until the deadline."""


class OutcomeUnknown(Error):
    """The call may have taken effect, or may still do so."""


class OrderReused(Error):
    """The order id belongs to an order with other arguments or of another user. It may have taken effect."""


class LockLost(Error):
    """The lock may have passed to another client before its block ended."""
