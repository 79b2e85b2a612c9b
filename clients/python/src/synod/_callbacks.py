"""Checks of the functions that users pass in."""

import inspect
from typing import TypeVar

T = TypeVar("T")


def completed(result: T) -> T:
    """Returns a function's result, unless the function has only promised to do its work."""
    if inspect.isawaitable(result) or inspect.isgenerator(result) or inspect.isasyncgen(result):
        raise TypeError("The function would run after its transaction. Remove `async` and `yield`.")
    return result
