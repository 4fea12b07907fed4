"""The source store for the tests of `kafkalite mirror`."""

from pathlib import Path

import pytest

import kafkalite


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.topic("orders").append_many([b"1", b"2", b"3"])
        store.topic("users").append(b"alice")
        assert store.check().ok
    return tmp_path / "shop.klite"
