"""Recovery finds the entries of a key index whose offsets the cleaner's copies lack."""

import random

import pytest

from kafkalite.storage.index import key_recovery

END_OFFSET = 400


@pytest.mark.parametrize("full_blocks", [1, 10, 100_000])
def test_missing_entries_are_those_of_records_and_tombstones_in_any_range(
    monkeypatch: pytest.MonkeyPatch, seed: int, full_blocks: int
) -> None:
    monkeypatch.setattr(key_recovery, "FULL_BLOCKS", full_blocks)
    rng = random.Random(seed)
    ranges = [(first, first + rng.randint(1, 20)) for first in rng.choices(range(END_OFFSET), k=15)]
    missing_offsets = {offset for first, end in ranges for offset in range(first, end)}
    offsets = [*range(END_OFFSET), *range(END_OFFSET)]
    entries = [*range(END_OFFSET), *(-1 - offset for offset in range(END_OFFSET))]

    found = key_recovery._MissingEntries(ranges).find_in(entries)

    assert found == [number for number, offset in enumerate(offsets) if offset in missing_offsets]
