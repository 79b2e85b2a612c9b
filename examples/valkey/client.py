"""A client of Valkey for `synod test`. Each transaction is one script, which only a primary accepts."""

import json
import socket
import sys

# The first line declares that the script may write, so a replica refuses it even if it only reads.
SCRIPT = """#!lua
local results = {}
for index, step in ipairs(cjson.decode(ARGV[1])) do
  if step[1] == 'append' then redis.call('rpush', KEYS[index], step[3]) end
  results[index] = table.concat(redis.call('lrange', KEYS[index], 0, -1), ' ')
end
return cjson.encode(results)
"""
TEARDOWN = "for _, key in ipairs(redis.call('keys', ARGV[1])) do redis.call('del', key) end return '[]'"


def execute(operation):
    if operation["op"] == "setup":
        return {"event": "ok"}
    steps = operation.get("ops", [])
    if operation["op"] == "teardown":
        command = ["EVAL", TEARDOWN, "0", operation["run"] + "/*"]
    else:
        keys = [operation["run"] + "/" + key for _, key, _ in steps]
        command = ["EVAL", SCRIPT, str(len(keys)), *keys, json.dumps(steps)]
    request = f"*{len(command)}\r\n" + "".join(f"${len(word)}\r\n{word}\r\n" for word in command)

    try:
        connection = socket.create_connection(operation["endpoint"].rsplit(":", 1))
    except OSError as error:
        return {"event": "fail", "error": str(error)}  # Nothing was sent.
    try:
        with connection, connection.makefile() as responses:
            connection.sendall(request.encode())
            status = responses.readline().strip()
            if not status.startswith("$"):
                is_refused = status.startswith(("-READONLY", "-LOADING", "-NOREPLICAS"))
                return {"event": "fail" if is_refused else "unknown", "error": status or "no response"}
            lists = json.loads(responses.readline())
    except (OSError, ValueError) as error:
        return {"event": "unknown", "error": str(error)}

    for step, elements in zip(steps, lists):
        if step[0] == "r":
            step[2] = [int(element) for element in elements.split()]
    return {"event": "ok", "value": steps}


for line in sys.stdin:
    print(json.dumps(execute(json.loads(line))), flush=True)
