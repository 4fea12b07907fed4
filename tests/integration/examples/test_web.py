"""The shop in `examples/web` passes its own tests on each kind of store. Only its URL differs."""

import sys
from pathlib import Path

import pytest

import kafkalite
from tests.kit.ports import reserve_port
from tests.kit.procs import Child
from tests.kit.replicas import replicas

ROOT = Path(__file__).parents[3]


def run_the_shops_tests(url: str) -> None:
    command = [sys.executable, "-m", "pytest", "-q", "-s", "-p", "no:cacheprovider", "examples/web"]
    with Child(command, env={"KAFKALITE_STORE": url, "SHOP_TEST_PORT": str(reserve_port())}, cwd=ROOT) as tests:
        assert tests.succeed(timeout=240)[-1].startswith("8 passed in")
        assert [line for line in tests.complaints if line.startswith(("Traceback", "ERROR"))] == []


def test_on_a_file(tmp_path: Path) -> None:
    run_the_shops_tests(str(tmp_path / "shop.klite"))
    with kafkalite.connect(tmp_path / "shop.klite", create=False) as store:
        assert [(group.group_id, group.state) for group in store.admin.groups()] == [("workers", "Empty")]
        assert store.check().ok


def test_on_a_served_store(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "shop.klite") as store, kafkalite.serve(store, port=0) as server:
        run_the_shops_tests(f"kafka://{server.bootstrap}")
        assert store.check().ok


@pytest.mark.full
@pytest.mark.needs("etcd")
def test_on_three_replicas(tmp_path: Path) -> None:
    with replicas(tmp_path) as hosts:
        run_the_shops_tests(hosts.url)
