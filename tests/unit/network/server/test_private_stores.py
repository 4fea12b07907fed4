"""The first user makes a store private, and no port serves a private store without a login."""

import stat
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
from prometheus_client import CollectorRegistry

import kafkalite
from kafkalite import Store
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, StorePermissionError
from kafkalite.network.server.http.metrics_server import serve_metrics
from kafkalite.registry import Registry
from kafkalite.system.platform import native
from tests.conftest import OpenStore

pytestmark = pytest.mark.skipif(sys.platform == "win32", reason="Windows has no modes")

PORTS: dict[str, Callable[..., Any]] = {
    "broker": lambda store, **options: kafkalite.serve(store, port=0, **options),
    "registry": lambda store, **options: Registry(store, port=0, **options),
    "metrics": lambda store, **options: serve_metrics(store, CollectorRegistry(), ("127.0.0.1", 0), **options),
}
on_each_port = pytest.mark.parametrize("start", PORTS.values(), ids=PORTS)
in_each_layout = pytest.mark.parametrize("name", ["shop.klite", "shop"])


def open_with_mode(open_store: OpenStore, path: Path, mode: int) -> Store:
    """Return a store whose files have a mode, whatever the umask is."""
    kafkalite.connect(path).close()
    if path.is_dir():
        for file in path.iterdir():
            if file.is_file():
                file.chmod(mode)
        mode |= (mode & 0o444) >> 2
    path.chmod(mode)
    return open_store(path)


def open_to_others(directory: Path) -> list[Path]:
    # The marker of a mount is an empty file.
    paths = [path for path in directory.rglob("*") if not path.name.startswith("mount-")]
    return [path for path in paths if path.stat().st_mode & stat.S_IRWXO]


@in_each_layout
def test_the_first_user_shuts_out_others_but_not_the_group(open_store: OpenStore, tmp_path: Path, name: str) -> None:
    store = open_with_mode(open_store, tmp_path / name, 0o664)
    assert open_to_others(tmp_path)

    store.admin.add_user("alice", "secret")

    assert open_to_others(tmp_path) == []
    assert engine_of(store).place.access().mode == 0o660


@in_each_layout
def test_maintenance_does_not_let_others_in_again(open_store: OpenStore, tmp_path: Path, name: str) -> None:
    path = tmp_path / name
    store = open_with_mode(open_store, path, 0o644)
    store.admin.add_user("alice", "secret")
    store.topic("t").append(bytes(900_000))
    store.compact(purge=True)
    store.backup(tmp_path / f"backup-{name}")
    index = engine_of(store).place.index
    store.close()

    index.unlink()
    kafkalite.connect(path).close()
    assert open_to_others(tmp_path) == []

    kafkalite.vacuum(path)
    assert open_to_others(tmp_path) == []

    index.unlink()
    kafkalite.repair(path)
    assert open_to_others(tmp_path) == []


def test_a_later_user_keeps_the_mode_that_the_owner_chose(open_store: OpenStore, tmp_path: Path) -> None:
    path = tmp_path / "shop.klite"
    store = open_store(path)
    store.admin.add_user("alice", "secret")
    path.chmod(0o644)

    store.admin.add_user("bob", "secret")

    assert stat.S_IMODE(path.stat().st_mode) == 0o644


def test_no_first_user_is_added_to_a_store_that_would_stay_readable(
    open_store: OpenStore, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = tmp_path / "shop.klite"
    store = open_with_mode(open_store, path, 0o664)

    with monkeypatch.context() as patch:
        patch.setattr(native, "user_id", lambda: path.stat().st_uid + 1)
        with pytest.raises(StorePermissionError, match="chmod"):
            store.admin.add_user("alice", "secret")

    assert store.admin.users() == []


@in_each_layout
@on_each_port
def test_a_private_store_needs_a_login(open_store: OpenStore, tmp_path: Path, name: str, start: Any) -> None:
    store = open_with_mode(open_store, tmp_path / name, 0o600)

    with pytest.raises(ConfigError, match="insecure"):
        start(store)

    assert store.topics() == []


@on_each_port
def test_a_private_store_is_served_with_insecure_or_a_user(open_store: OpenStore, tmp_path: Path, start: Any) -> None:
    store = open_with_mode(open_store, tmp_path / "shop.klite", 0o600)

    start(store, insecure=True).close()
    store.admin.add_user("alice", "secret")
    start(store).close()


@on_each_port
def test_an_ordinary_or_temporary_store_needs_no_flag(open_store: OpenStore, tmp_path: Path, start: Any) -> None:
    start(open_with_mode(open_store, tmp_path / "shop.klite", 0o644)).close()
    with kafkalite.connect(":memory:") as temporary:
        start(temporary).close()


def test_the_broker_for_tests_needs_no_flag(open_store: OpenStore, tmp_path: Path) -> None:
    store = open_with_mode(open_store, tmp_path / "shop.klite", 0o600)

    with kafkalite.ControlledServer(store) as server:
        assert server.port
