"""Keys, values and durations in requests.

Values are bytes. Keys are strings, which keep bytes that are not UTF-8 as surrogate escapes, like file names.
"""

import base64
import contextlib
import json
import math
import urllib.parse
from collections.abc import Mapping
from typing import overload

Value = str | bytes | int
Encoded = str | dict[str, str]

# Size up to which all UTF-8 is sent as a string, in bytes. It covers every key.
PLAIN_BYTES_MAX = 4096


def to_bytes(value: Value) -> bytes:
    if isinstance(value, bytes):
        return value
    if isinstance(value, str):
        return value.encode()
    if isinstance(value, int) and not isinstance(value, bool):
        return b"%d" % value
    raise TypeError(f"Cannot store a {type(value).__name__}. Convert it to bytes, str or int.")


def encode(value: Value) -> Encoded:
    """Uses base64 for binary data, and if escapes of control characters could make the request too large."""
    data = to_bytes(value)
    with contextlib.suppress(UnicodeDecodeError):
        text = data.decode()
        if len(data) <= PLAIN_BYTES_MAX or len(json.dumps(text, ensure_ascii=False)) - len(text) <= len(data):
            return text
    return {"base64": base64.b64encode(data).decode()}


@overload
def decode(value: Encoded) -> bytes: ...
@overload
def decode(value: None) -> None: ...
def decode(value: Encoded | None) -> bytes | None:
    if isinstance(value, dict):
        return base64.b64decode(value["base64"])
    return None if value is None else value.encode()


def decode_key(key: Encoded) -> str:
    return decode(key).decode(errors="surrogateescape")


def checked_name(name: str) -> str:
    if not isinstance(name, str):
        raise TypeError(
            f"Keys, names and ids are strings. Convert the {type(name).__name__} {name!r} to str."
        )
    return name


def checked_limit(limit: int | None) -> float:
    """Returns the maximum number of keys of a scan, which is infinite for None."""
    if limit is not None and limit < 0:
        raise ValueError("The limit is negative. Use a number of keys, or None for all.")
    return math.inf if limit is None else limit


def present(fields: Mapping[str, object]) -> dict[str, object]:
    """Leaves out the optional fields that are None."""
    return {name: value for name, value in fields.items() if value is not None}


def segment(name: str) -> str:
    """Escapes a name for a path or a query."""
    return urllib.parse.quote(checked_name(name), safe="", errors="surrogateescape")


def milliseconds(seconds: float | None) -> int | None:
    """Rounds up, so that nothing expires early, but ignores the error of floats such as 1.1."""
    if seconds is None:
        return None
    if not 0 <= seconds < math.inf:
        raise ValueError(f"The duration {seconds} is invalid. Use a positive number of seconds.")
    return math.ceil(round(seconds * 1000, 3) or seconds)
