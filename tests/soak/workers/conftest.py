from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from tests.conftest import OpenStore


@pytest.fixture(params=["file", "server", pytest.param("kafka", marks=pytest.mark.needs("java", "mvn"))])
def backend(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def location(backend: str, request: pytest.FixtureRequest, open_store: OpenStore, tmp_path: Path) -> Iterator[str]:
    """A path or URL for `kafkalite.connect`, with default settings."""
    if backend == "kafka":
        yield f"kafka://{request.getfixturevalue('broker')}"
        return

    path = tmp_path / "store.klite"
    store = open_store(path)
    if backend == "file":
        yield str(path)
        return

    with kafkalite.serve(store, port=0) as server:
        yield f"kafka://{server.bootstrap}"
