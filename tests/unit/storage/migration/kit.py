"""The golden stores of format 1, for tests of the migration itself."""

from functools import cache
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.storage.access import quotas
from kafkalite.storage.journal import superblock
from kafkalite.storage.journal.place import resolve
from kafkalite.system import clock
from tests.kit.format_1_stores import LAST, contents, expected_contents, extract
from tests.kit.golden_stores import LAYOUTS, NOW_MS, STATES

every_layout = pytest.mark.parametrize("layout", LAYOUTS)
every_state = pytest.mark.parametrize("state", STATES)
COMPARED_ENTRIES = (": records", ": start and end offsets", ": scheduled", ": offsets")
_expected_contents = cache(expected_contents)


@pytest.fixture(autouse=True)
def time_of_the_golden_stores(monkeypatch):
    monkeypatch.setattr(clock, "wall_ns", lambda: NOW_MS * 1_000_000)


def old_store(directory, layout, state="closed"):
    return extract(LAST, state, layout, directory)


def last_step(path):
    """Return the fault point that ends a migration. An ordinary rebuild of the index follows it."""
    return f"unlink {path.name}.replacing-intent"


def is_old(path):
    return superblock.read_old(resolve(path).file) is not None


def journal_bytes(path):
    return {file.name: file.read_bytes() for file in resolve(path).journal_files()}


def names_beside(path: Path):
    return sorted(entry.name for entry in path.parent.iterdir())


def assert_is_whole(path, layout, state="closed"):
    """Open a store, which migrates it if necessary, and compare it with what the old release read."""
    expected = _expected_contents(LAST, state, layout)
    names = [name for name in expected if name.endswith(COMPARED_ENTRIES) and not name.startswith("unfinished-copy.")]

    with kafkalite.connect(path, create=False) as store:
        actual = contents(store, quotas.quotas_of(engine_of(store)))
        report = store.check()

    assert {name: actual.get(name) for name in names} == {name: expected[name] for name in names}
    assert report.ok, report
    assert set(names_beside(path)) <= {path.name, f"{path.name}-index"}
