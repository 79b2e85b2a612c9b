"""Results, and the two ways to get one: a load of `synod bench`, and the median time of a call."""

import dataclasses
import json
import statistics
import time
from collections.abc import Callable, Iterator
from typing import Any

from harness import Cluster, benchmark

RATE = '1/s'
# Number of keys that the loads write. Few, because ZooKeeper keeps the large values in its heap.
KEYS = 2_000
# The loads of each API, with their options.
SMALL = '256 B'
LOADS = {
    f'{SMALL}, 1 client': '--clients 1',
    f'{SMALL}, 64 clients': '--clients 64',
    '100 kB, 8 clients': '--clients 8 --value-size 100000',
}


@dataclasses.dataclass(frozen=True)
class Figure:
    """A rate, or else a time or a size, of which less is better."""

    feature: str
    value: float
    unit: str

    def ratio_to(self, peer: 'Figure') -> float:
        return self.value / peer.value if self.unit == RATE else peer.value / self.value

    def __str__(self) -> str:
        return f'{self.value:,.{0 if self.value >= 20 else 1 if self.value >= 2 else 2}f}'


@dataclasses.dataclass(frozen=True)
class Plan:
    """The place and the length of a run."""

    directory: str
    is_quick: bool

    def size(self, count: int) -> int:
        return min(count, 100) if self.is_quick else count

    def seconds(self, seconds: float) -> float:
        return min(seconds, 0.5) if self.is_quick else seconds

    def report(self, cluster: Cluster, options: str) -> Any:
        return json.loads(benchmark.bench(cluster, f'{options} --json'))

    def rate(self, feature: str, cluster: Cluster, options: str, warmup: float = 1) -> Figure:
        times = f'--for {self.seconds(3)}s --warmup {self.seconds(warmup)}s'
        report = self.report(cluster, f'{options} {times}')
        assert not report['errors'], f'{feature}: {report["errors"]}'
        return Figure(feature, report['operations-per-second'], RATE)

    def loads(self, cluster: Cluster, writes: str = '', reads: str = '') -> Iterator[Figure]:
        """Measures writes and reads, each with additional options."""
        for verb, options in (('write', f'--keys {KEYS} {writes}'), ('read', f'--reads 100 {reads}')):
            for name, load in LOADS.items():
                yield self.rate(f'{verb} {name}', cluster, f'{options} {load}')

    def time(self, feature: str, call: Callable[[], object], before: Callable[[], object] = int) -> Figure:
        """Repeats a call for a second, and at least three times. The time of `before` does not count."""
        samples: list[float] = []
        end = time.monotonic() + self.seconds(1)
        while len(samples) < 3 or time.monotonic() < end:
            before()
            began = time.perf_counter()
            call()
            samples.append((time.perf_counter() - began) * 1000)
        return Figure(feature, statistics.median(samples), 'ms')


@dataclasses.dataclass(frozen=True)
class Suite:
    """The features of one interface. `measure` gets true for Synod, and false for the peer."""

    title: str
    peer: str | None
    measure: Callable[[Plan, bool], Iterator[Figure]]


def batches(count: int, size: int) -> Iterator[range]:
    return (range(first, min(first + size, count)) for first in range(0, count, size))


def resident_mib(cluster: Cluster) -> float:
    """Returns the memory of all members, without the page cache."""
    return float(sum(member.resident_bytes() for member in cluster.members) / 2**20)
