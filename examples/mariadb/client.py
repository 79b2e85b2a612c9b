"""A client of MariaDB for `synod test`. Each operation is a transaction at the server's default level."""

import json
import sys

import pymysql

connections = {}


def run_statements(cursor, operation):
    database = operation["run"]
    table = f"{database}.lists"
    if operation["op"] == "setup":
        cursor.execute(f"create database if not exists {database}")
        cursor.execute(f"create table if not exists {table} (name varchar(20) primary key, elements text)")
    elif operation["op"] == "teardown":
        cursor.execute(f"drop database if exists {database}")

    results = []
    for kind, name, value in operation.get("ops", []):
        if kind == "append":
            update = "on duplicate key update elements = concat(elements, ' ', values(elements))"
            cursor.execute(f"insert into {table} values (%s, %s) {update}", [name, value])
        else:
            cursor.execute(f"select elements from {table} where name = %s", [name])
            value = [int(element) for (elements,) in cursor for element in elements.split()]
        results.append([kind, name, value])
    return results


def execute(operation):
    endpoint = operation["endpoint"]
    event = "fail"  # Without a commit, the server undoes everything.
    try:
        if endpoint not in connections:
            host, port = endpoint.rsplit(":", 1)
            connections[endpoint] = pymysql.connect(host=host, port=int(port), user="root")
        results = run_statements(connections[endpoint].cursor(), operation)
        event = "unknown"
        connections[endpoint].commit()
        return {"event": "ok", "value": results}
    except (pymysql.Error, OSError) as error:
        if endpoint in connections:
            connections.pop(endpoint).close()
        return {"event": event, "error": str(error)}


for line in sys.stdin:
    print(json.dumps(execute(json.loads(line))), flush=True)
