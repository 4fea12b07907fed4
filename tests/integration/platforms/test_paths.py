"""Paths that a platform treats in a special way."""

import os
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.system.platform import native


@pytest.mark.parametrize("name", ["s.klite ", "s.", "a:b.klite", "nul", "CON.klite", "a?/s.klite", "data /s.klite"])
def test_a_name_that_windows_would_change_is_refused_there(tmp_path: Path, name: str) -> None:
    target = f"{tmp_path}/{name}"
    if native.NAME == "Windows":
        with pytest.raises(ConfigError, match="valid path"):
            kafkalite.connect(target)
        assert not list(tmp_path.iterdir())
    else:
        Path(target).parent.mkdir(exist_ok=True)
        kafkalite.connect(target).close()
        assert Path(target).exists()


@pytest.mark.needs("proc")  # other platforms have no such names
@pytest.mark.parametrize("name", [b"caf\xe9/s.klite", b"caf\xe9.klite", b"caf\xe9"])
def test_a_path_need_not_be_utf_8(tmp_path: Path, name: bytes) -> None:
    path = tmp_path / os.fsdecode(name)
    path.parent.mkdir(exist_ok=True)

    with kafkalite.connect(path) as store:
        store.topic("t").append(b"x")
        assert store.check().ok
        store.backup(tmp_path / os.fsdecode(b"\xff" + name))
