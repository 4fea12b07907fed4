"""The offset hints that tell a reader how far to read after compaction has replaced records that it had not read."""

import random
from collections.abc import Callable
from pathlib import Path

from kafkalite import Store
from kafkalite.storage.index.replacements import MAX_HINTS, Hint, reduced


def ends_by_start(hints: list[Hint]) -> list[int]:
    return [max((end for offset, end in hints if offset >= start), default=0) for start in range(101)]


def test_a_few_hints_are_exact(seed: int) -> None:
    choices = random.Random(seed)
    hints = [(choices.randrange(100), choices.randrange(101, 200)) for _ in range(MAX_HINTS)]

    assert ends_by_start(reduced(hints)) == ends_by_start(hints)


def test_many_hints_are_merged_without_lowering_an_end() -> None:
    hints = [(offset, 300 - offset) for offset in range(99)]

    merged = reduced(hints)

    assert len(merged) <= MAX_HINTS
    assert all(end >= exact for end, exact in zip(ends_by_start(merged), ends_by_start(hints), strict=True))


def test_a_rebuilt_index_still_knows_how_far_to_read(open_store: Callable[..., Store], tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        store.topic("prices", cleanup_policy="compact").append_many([b"old", b"new"], keys=[b"k", b"k"])
        store.compact()
        store.topic("prices").alter(cleanup_policy="delete")
    (tmp_path / "store" / "index").unlink()

    topics = open_store(tmp_path / "store")._backend.topics

    assert topics.replacement_ends(topics.get("prices"), {0: 0}) == {0: 2}
