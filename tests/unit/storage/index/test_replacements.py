"""The offset spans that tell a reader how far to read after compaction has replaced records that it had not read."""

import random
from collections.abc import Callable
from pathlib import Path

from kafkalite import Store
from kafkalite.storage.index.replacements import MAX_SPANS, Span, reduced


def ends_by_start(spans: list[Span]) -> list[int]:
    return [max((end for offset, end in spans if offset >= start), default=0) for start in range(101)]


def test_a_few_spans_are_exact(seed: int) -> None:
    choices = random.Random(seed)
    spans = [(choices.randrange(100), choices.randrange(101, 200)) for _ in range(MAX_SPANS)]

    assert ends_by_start(reduced(spans)) == ends_by_start(spans)


def test_many_spans_are_merged_without_lowering_an_end() -> None:
    spans = [(offset, 300 - offset) for offset in range(99)]

    merged = reduced(spans)

    assert len(merged) <= MAX_SPANS
    assert all(end >= exact for end, exact in zip(ends_by_start(merged), ends_by_start(spans), strict=True))


def test_a_rebuilt_index_still_knows_how_far_to_read(open_store: Callable[..., Store], tmp_path: Path) -> None:
    with open_store(tmp_path / "store") as store:
        store.topic("prices", cleanup_policy="compact").append_many([b"old", b"new"], keys=[b"k", b"k"])
        store.compact()
        store.topic("prices").alter(cleanup_policy="delete")
    (tmp_path / "store" / "index").unlink()

    topics = open_store(tmp_path / "store")._backend.topics

    assert topics.replacement_ends(topics.get("prices"), {0: 0}) == {0: 2}
