"""A store that a mirror creates has the permissions of its source."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.mirror import Mirror
from tests.unit.system.kit import modes


@pytest.mark.needs("modes")
def test_a_new_mirror_is_as_private_as_its_source(tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"secret")
    path.chmod(0o600)
    for suffix in ("", ".klite"):
        Mirror(path, tmp_path / f"mirror{suffix}").run(until="end")
    assert modes(tmp_path) == {("file", 0o600), ("directory", 0o700)}
