"""Starts, disturbs and removes the clusters of all suites and benchmarks. It needs only the standard library.

    from harness import Synod, until

    with Synod(protocol='zab', apis=['consul']) as cluster:
        old = cluster.leader()
        old.kill()
        until('a write', lambda: cluster.leader().request('PUT', '/v1/kv/a', 'value', port='consul'))
        old.start()
        old.wait()

The programs come from the PATH. Processes and data are removed at the end of the `with`, or else when the
script ends, even by an exception or a signal. These modules are imported separately:

suite      packages of other projects, logs and reports
benchmark  options and loads of the benchmarks
stores     clients that give each API the same few operations
raw_grpc   a gRPC client that can break the rules
"""

from .clusters import Cluster, Etcd, Member, Synod, SynodAsEtcd, Tls
from .processes import Process, eventually, free_port, retry, run, until
from .references import Consul, SynodAsConsul, SynodAsZooKeeper, ZooKeeper
from .web import encoded, exchange, request
