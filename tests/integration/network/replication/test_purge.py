"""A purge through `kafka://` erases the removed records on every host."""

import re
from pathlib import Path

import pytest

import kafkalite
from tests.integration.network.replication.kit import Hosts, needs_etcd
from tests.kit.disk_search import search_store
from tests.kit.manual_clock import until
from tests.unit.storage.cleaner.purge_kit import GONE, WAYS, contents, expected_of, remove_in_every_way

pytestmark = needs_etcd


@pytest.mark.gate
def test_all_replicas_are_purged_even_one_that_was_down(hosts: Hosts, tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "a") as store:
        remove_in_every_way(store)
        expected = expected_of(store)
    hosts.start("abc")
    until(lambda: not hosts.problems())
    assert all(search_store(tmp_path / name, GONE).keys() == WAYS for name in "abc")
    with hosts.leader("a"), kafkalite.connect(f"kafka://127.0.0.1:{hosts.ports['a']}") as store:
        assert store.compact(purge=True).problems == ()
        assert [search_store(tmp_path / name, GONE) for name in "abc"] == [{}] * 3

        (tmp_path / "b-damaged").mkdir()
        (problem,) = store.compact(purge=True).problems
        assert "b-damaged on host b" in problem
        (tmp_path / "b-damaged").rmdir()

        store.topic("later").append(b"GONE-later")
        until(lambda: bool(search_store(tmp_path / "c", GONE)))
        hosts.stop("c")
        until(lambda: len(hosts.node("a").status()["in_sync"]) == 2)
        store.delete_topic("later")
        (problem,) = store.compact(purge=True).problems
        assert re.search(r"host c .*not purged", problem)
        assert [bool(search_store(tmp_path / name, GONE)) for name in "abc"] == [False, False, True]
        hosts.start("c")
        until(lambda: not hosts.problems() and not search_store(tmp_path / "c", GONE))
    hosts.stop("abc")
    for name in "abc":
        with kafkalite.connect(tmp_path / name) as store:
            assert contents(store) == expected
