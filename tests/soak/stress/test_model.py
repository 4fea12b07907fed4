"""Runs the model that combines all features, round after round."""

import gc
import os
import shutil
from collections import Counter
from pathlib import Path
from typing import Final

import pytest

from tests.integration.stress.kit import small_chunks  # noqa: F401  (a fixture)
from tests.integration.stress.model import Round
from tests.kit import budget

BUDGET_S: Final = 30
SPARE_DESCRIPTORS: Final = 8


def resources(folder: Path) -> dict[str, int]:
    gc.collect()
    pages = int(Path("/proc/self/statm").read_text().split()[1])
    return {
        "RSS (MiB)": pages * os.sysconf("SC_PAGE_SIZE") >> 20,
        "descriptors": len(list(Path("/proc/self/fd").iterdir())),
        "disk (KiB)": sum(file.stat().st_blocks for file in folder.rglob("*")) // 2,
    }


@pytest.mark.timeout(budget.seconds(BUDGET_S) + 600)
@pytest.mark.usefixtures("small_chunks")
def test_no_reader_loses_or_repeats_a_record(seed: int, tmp_path: Path) -> None:
    counts = Counter[str]()
    folder = tmp_path / "round"
    first = None
    for number in budget.rounds(BUDGET_S, at_least=3):
        shutil.rmtree(folder, ignore_errors=True)
        folder.mkdir()
        try:
            Round(seed + number, folder, counts).run()
        except BaseException as error:
            error.add_note(f"in Round({seed + number}, …)")
            raise
        if first is None:  # now that all libraries are loaded
            first = resources(folder)
            print(f"after the first round: {first}, {dict(counts)}")
    last = resources(folder)
    print(f"at the end: {last}, {dict(counts)}; lost: 0, duplicated: 0")
    assert last["descriptors"] <= first["descriptors"] + SPARE_DESCRIPTORS
