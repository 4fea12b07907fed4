"""The limit on future timestamps follows the settings that another process changes."""

import subprocess
import sys
from pathlib import Path
from typing import Any

import pytest

from kafkalite.errors import InvalidTimestampError

YEAR_2100_MS = 4_102_444_800_000


def test_another_process_sets_and_removes_the_retention(open_store: Any, tmp_path: Path) -> None:
    path = tmp_path / "store.klite"
    topic = open_store(path).topic("t")
    topic.append(b"first")

    def set_retention(retention_ms: int) -> None:
        code = f"import kafkalite; kafkalite.connect({str(path)!r}).topic('t').alter(retention_ms={retention_ms})"
        subprocess.run([sys.executable, "-c", code], check=True)

    set_retention(86_400_000)
    with pytest.raises(InvalidTimestampError):
        topic.append(b"refused", timestamp_ms=YEAR_2100_MS)

    set_retention(-1)
    assert topic.append(b"accepted", timestamp_ms=YEAR_2100_MS).offset == 1
