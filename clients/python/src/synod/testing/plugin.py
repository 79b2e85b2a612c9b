"""The plugin for pytest, which finds it when the package is installed."""

from collections.abc import Iterator

import pytest

from . import Cluster


@pytest.fixture
def synod_cluster(monkeypatch: pytest.MonkeyPatch) -> Iterator[Cluster]:
    """A fresh Synod cluster. During the test, a new `synod.Client()` connects to it."""
    with Cluster() as cluster:
        monkeypatch.setenv("SYNOD_ENDPOINTS", cluster.endpoint)
        for name in ("SYNOD_USER", "SYNOD_CACERT", "SYNOD_CERT", "SYNOD_KEY"):
            monkeypatch.delenv(name, raising=False)
        yield cluster
