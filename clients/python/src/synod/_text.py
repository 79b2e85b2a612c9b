"""Values in JSON. Like file names in Python, strings keep bytes that are not UTF-8 as surrogate escapes."""

import base64
import urllib.parse
from typing import overload

Value = str | bytes | int
Encoded = str | dict[str, str]


def to_text(value: Value) -> str:
    if isinstance(value, bytes):
        return value.decode(errors="surrogateescape")
    if isinstance(value, bool) or not isinstance(value, str | int):
        raise TypeError(f"Cannot store a {type(value).__name__}. Convert it to str, bytes or int.")
    return value if isinstance(value, str) else str(value)


def encode(value: Value) -> Encoded:
    data = to_text(value).encode(errors="surrogateescape")
    try:
        return data.decode()
    except UnicodeDecodeError:
        return {"base64": base64.b64encode(data).decode()}


@overload
def decode(value: Encoded) -> str: ...
@overload
def decode(value: None) -> None: ...
def decode(value: Encoded | None) -> str | None:
    return to_text(base64.b64decode(value["base64"])) if isinstance(value, dict) else value


def segment(name: str) -> str:
    """Escapes a name for a path or a query."""
    return urllib.parse.quote(name, safe="", errors="surrogateescape")
