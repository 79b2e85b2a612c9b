"""A client for `synod test`: it reads one operation from each line, and prints its outcome."""

import json
import socket
import sys


def execute(operation):
    if operation["op"] in ("setup", "teardown"):
        return {"event": "ok"}  # This store has no tables to create.
    host, port = operation["endpoint"].rsplit(":", 1)
    try:
        connection = socket.create_connection((host, int(port)))
    except OSError as error:
        return {"event": "fail", "error": str(error)}  # Nothing was sent.
    request = {
        "op": {"read": "get", "write": "put"}.get(operation["op"], operation["op"]),
        "key": operation["run"] + "/" + operation.get("key", ""),
        "value": operation.get("value"),
        "expect": operation.get("expect"),
    }
    try:
        with connection:
            connection.sendall(json.dumps(request).encode() + b"\n")
            return {"event": "ok", "value": json.loads(connection.makefile().readline())}
    except (OSError, ValueError):
        return {"event": "unknown", "error": "no answer"}  # It may have taken effect.


for line in sys.stdin:
    print(json.dumps(execute(json.loads(line))), flush=True)
