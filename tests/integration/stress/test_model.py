"""A few rounds of the model that combines all features. `tests/soak/stress` runs it for minutes."""

from collections import Counter
from pathlib import Path

import pytest

from tests.integration.stress.kit import small_chunks
from tests.integration.stress.model import Round

__all__ = ["small_chunks"]  # fixtures


@pytest.mark.usefixtures("small_chunks")
@pytest.mark.parametrize("number", [0, 1], ids=["share group", "repartitions"])
def test_no_reader_loses_or_repeats_a_record(number: int, tmp_path: Path) -> None:
    counts = Counter[str]()
    Round(number, tmp_path, counts).run()
    assert counts["restores"]
    assert counts["deleted keys"]
    assert counts["merged batches"]
    assert counts["purges"]
    assert counts["repartitions"] or not number


def test_a_mirror_notices_a_restore_that_reopens_transactions(tmp_path: Path) -> None:
    """In this round the restored log has the same records and the same end, but they are undecided again."""
    counts = Counter[str]()
    Round(3761079871, tmp_path, counts).run()
    assert counts["mirror conflicts"]
