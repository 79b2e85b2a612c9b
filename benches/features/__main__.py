"""Times each feature through each interface, at a small and a large size, beside its peer.

    python3 benches/features [--only INTERFACE,...] [DIRECTORY]

Each server has three members on this machine, and runs alone. It takes about twelve minutes. These must be in
the PATH: `synod`, `etcd`, `etcdctl`, `consul`, `cargo`, and `java` with ZooKeeper from Debian or CLASSPATH.
Synod's own interfaces need the Python client's dependencies. A ratio above 1 means that Synod is better.
"""

import json
import sys

sys.path += [f'{sys.path[0]}/../../tests', f'{sys.path[0]}/../../clients/python/src']
import consul_api
import etcd_api
import zookeeper_api
from figures import Figure, Plan, Suite
from harness import benchmark

INTERFACES = ('etcd', 'zookeeper', 'consul', 'http', 'python', 'rust', 'commands')
# Pause after the removal of a cluster, in seconds.
PAUSE_S = 3


def main() -> None:
    parser = benchmark.parser(__doc__)
    parser.add_argument('--only', default=','.join(INTERFACES), help='the interfaces, by default %(default)s')
    parser.add_argument('--json', action='store_true', help='print a line of JSON for each figure')
    options = parser.parse_args()
    names = options.only.split(',')
    if unknown := set(names) - set(INTERFACES):
        known = ', '.join(INTERFACES)
        parser.error(f'there is no interface {", ".join(sorted(unknown))}: choose from {known}')

    plan = Plan(options.directory, options.quick)
    for name, suite in [(name, suite_of(name)) for name in names]:
        theirs = {it.feature: it for it in measure(suite, plan, is_synod=False)} if suite.peer else {}
        rows = [(ours, theirs.get(ours.feature)) for ours in measure(suite, plan, is_synod=True)]
        if options.json:
            print_json(name, rows)
        else:
            print_table(suite, rows)


def suite_of(interface: str) -> Suite:
    compatible = {'etcd': etcd_api.SUITE, 'zookeeper': zookeeper_api.SUITE, 'consul': consul_api.SUITE}
    if interface in compatible:
        return compatible[interface]
    # Only these need the dependencies of the Python client.
    from own_interfaces import COMMANDS, HTTP, PYTHON, RUST

    return {'http': HTTP, 'python': PYTHON, 'rust': RUST, 'commands': COMMANDS}[interface]


def measure(suite: Suite, plan: Plan, is_synod: bool) -> list[Figure]:
    figures = []
    for figure in suite.measure(plan, is_synod):
        server = 'Synod' if is_synod else suite.peer
        print(f'{server}: {figure.feature}: {figure} {figure.unit}', file=sys.stderr)
        figures.append(figure)
    benchmark.settle(0 if plan.is_quick else PAUSE_S)
    return figures


def print_table(suite: Suite, rows: list[tuple[Figure, Figure | None]]) -> None:
    print(f'\n| {suite.title} | unit | {suite.peer or "no peer"} | Synod | ratio |\n|---|---|---|---|---|')
    for ours, theirs in rows:
        ratio = f'{ours.ratio_to(theirs):.1f}' if theirs else ''
        print(f'| {ours.feature} | {ours.unit} | {theirs or ""} | {ours} | {ratio} |', flush=True)


def print_json(interface: str, rows: list[tuple[Figure, Figure | None]]) -> None:
    for ours, theirs in rows:
        row = {'interface': interface, 'feature': ours.feature, 'unit': ours.unit, 'synod': ours.value}
        peer = {'peer': theirs.value, 'ratio': ours.ratio_to(theirs)} if theirs else {}
        print(json.dumps(row | peer), flush=True)


main()
