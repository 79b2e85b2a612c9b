"""The fixture `synod_cluster`. Unlike the other tests, these run with pytest."""

import pytest

import synod

pytest_plugins = ["synod.testing.plugin"]


@pytest.mark.parametrize("_round", range(2))
def test_each_test_has_an_empty_cluster_that_new_clients_find(synod_cluster, _round):
    assert synod_cluster.client.compare_and_set("key", None, "value")
    with synod.Client() as db:
        assert db.get("key") == b"value"
    assert synod_cluster.run("get", "key") == "value\n"
    with pytest.raises(RuntimeError, match="absent"):
        synod_cluster.run("get", "absent")
