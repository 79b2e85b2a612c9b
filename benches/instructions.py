#!/usr/bin/env python3
"""Counts the instructions of a put, a get and a watch event on their whole way through one member.

Valgrind counts them in software, so a busy machine hardly changes the figures. They leave out the operating
system and replication. `valgrind` and an optimised `synod` must be in the PATH. It takes about a minute.

The script fails if a total differs from the one in instructions.json by more than 10 %. With SYNOD_BLESS=1,
it writes that file instead.
"""

import collections
import json
import os
import pathlib
import re
import sys
from collections.abc import Callable

sys.path.append(f'{sys.path[0]}/../tests')
from harness import Member, Synod, benchmark, run
from harness.raw_grpc import Connection, message, prefixed

FIGURES = pathlib.Path(__file__).with_suffix('.json')
TOLERANCE = 0.1
# Number of calls that are outstanding together, and of such batches.
BATCH = 64
BATCHES = 50
VALUE = b'v' * 256
# The functions through which each layer is entered. The engine is a part of the other two.
LAYERS = {
    'member': re.compile(r'synod_service::member::Member>?::run$'),
    'replica': re.compile(r'^<synod_replica::replica::Replica<.*>::\w+$'),
    'engine': re.compile(r'^<synod_engine::map::FileMap\b'),
}

Counts = collections.Counter[str]


class UnderCallgrind(Synod):
    def command(self, member: Member) -> list[str]:
        options = ['--tool=callgrind', '--instr-atstart=no', '--compress-strings=no', '--compress-pos=no']
        serve = Synod.command(self, member)
        return ['valgrind', *options, f'--callgrind-out-file={self.directory}/counts', *serve]


def main() -> None:
    options = benchmark.parser(__doc__).parse_args()
    rows = measure(options.directory, 2 if options.quick else BATCHES)

    print('| instructions | all | front end and host | member | replica and model | of these: engine |')
    print('|---|---|---|---|---|---|')
    for name, row in rows.items():
        cells = [row['all'], row['all'] - row['member'] - row['replica'], *(row[layer] for layer in LAYERS)]
        print(f'| {name} | {" | ".join(f"{round(cell, -2):,}" for cell in cells)} |')

    totals = {name: round(row['all'], -2) for name, row in rows.items()}
    if os.environ.get('SYNOD_BLESS'):
        FIGURES.write_text(json.dumps(totals, indent=2) + '\n')
    elif not options.quick:
        compare(totals)


def measure(parent: str, batches: int) -> dict[str, Counts]:
    with UnderCallgrind(1, parent=parent) as cluster:  # type: ignore[no-untyped-call]
        member = cluster[0]
        run('callgrind_control', '--instr=on', member.pid)

        def count(load: Callable[[int], None]) -> Counts:
            """Returns the instructions of one call. The first batch fills the caches."""
            load(0)
            run('callgrind_control', '--zero', member.pid)
            for batch in range(batches):
                load(batch)
            run('callgrind_control', '--dump', member.pid)
            newest = max(cluster.directory.glob('counts.*'), key=lambda path: int(path.suffix[1:]))
            return Counts({layer: total // (batches * BATCH) for layer, total in parse(newest).items()})

        client = Connection(member.ports['client'])

        def call(method: str, batch: int, fields: dict[int, bytes]) -> None:
            keys = (b'key/%08d' % (batch * BATCH + number) for number in range(BATCH))
            bodies = (prefixed(message({1: key, **fields})) for key in keys)
            client.socket.sendall(b''.join(client.encode(method, body) for body in bodies))
            data = b''.join(client.receive() for _ in range(BATCH))
            for _ in range(BATCH):
                assert data, f'{method} was refused'
                data = data[5 + int.from_bytes(data[1:5], 'big') :]

        def put(batch: int) -> None:
            call('KV/Put', batch, {2: VALUE})

        # The counted puts overwrite these keys.
        for batch in range(batches):
            put(batch)
        rows = {'put': count(put), 'get': count(lambda batch: call('KV/Range', batch, {}))}

        prefix = message({1: message({1: b'key/', 2: b'key0'})})
        responses = Connection(member.ports['client']).stream('Watch/Watch', [prefix])
        next(responses)

        def watched_put(batch: int) -> None:
            put(batch)
            events = 0
            while events < BATCH:
                events += next(responses).count(VALUE)

        rows['put with its event'] = count(watched_put)
        return rows


def parse(dump: pathlib.Path) -> Counts:
    """Returns the instructions of each layer, including those of the functions that it calls."""
    counts = Counts()
    caller = callee = ''
    lines = iter(dump.read_text().splitlines())
    for line in lines:
        key, _, value = line.partition('=')
        if key == 'fn':
            caller = value
        elif key == 'cfn':
            callee = value
        elif key == 'calls':
            cost = int(next(lines).split()[1])
            for layer, entry in LAYERS.items():
                if entry.search(callee) and not entry.search(caller):
                    counts[layer] += cost
        elif line.startswith('totals:'):
            counts['all'] = int(line.split()[1])
    assert all(counts[layer] for layer in LAYERS), f'a layer has other functions now: {counts}'
    return counts


def compare(totals: dict[str, int]) -> None:
    last = json.loads(FIGURES.read_text())
    changed = {name: last[name] for name, total in totals.items() if abs(total / last[name] - 1) > TOLERANCE}
    if changed:
        sys.exit(f'The last figures were {changed}. If the change is intended, run this with SYNOD_BLESS=1.')


if __name__ == '__main__':
    main()
