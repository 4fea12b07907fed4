"""The file of events, which the tests of pools read while workers append to it or are killed."""

from pathlib import Path
from types import SimpleNamespace

from tests.integration.workers.kit import _event_directory
from tests.integration.workers.worker_handlers import note, values

__all__ = ["_event_directory"]  # fixtures


def test_a_partly_written_event_is_ignored_and_spoils_no_other(tmp_path: Path) -> None:
    path = tmp_path / "events"
    note("began", SimpleNamespace(value=b"tea"))
    first_size = path.stat().st_size
    note("began", SimpleNamespace(value=b"pot"))
    both_events = path.read_bytes()

    for size in range(first_size, len(both_events)):
        path.write_bytes(both_events[:size])
        assert values("began") == ["tea"]

        note("began", SimpleNamespace(value=b"cup"))
        assert values("began") == ["tea", "cup"]
