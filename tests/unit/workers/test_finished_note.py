"""The format of the finished offsets in a commit's metadata."""

import random

import pytest

from kafkalite.backend import retry_note
from kafkalite.workers import finished_note
from kafkalite.workers.crash_marks import CrashMark
from kafkalite.workers.key_order import LOOKAHEAD_RECORDS

TOPIC_ID = bytes(range(16))
NOTE = finished_note.encode(TOPIC_ID, 2, 10, {9, 11, 12, 13, 17})


def test_the_format_is_stable() -> None:
    assert NOTE == "kafkalite finished: topic 000102030405060708090a0b0c0d0e0f, partition 2, offset 10, steps 1x3,4;"


@pytest.mark.parametrize("span", [LOOKAHEAD_RECORDS, 1000, 1_000_000])
def test_a_whole_window_fits_even_after_compaction(span: int) -> None:
    offsets = set(random.Random(0).sample(range(10, 10 + span), LOOKAHEAD_RECORDS))

    note = finished_note.encode(TOPIC_ID, 2, 10, offsets)

    assert finished_note.decode(TOPIC_ID, 2, 10, note + "1,2;") == offsets


def test_the_highest_offsets_are_left_out_to_fit_kafkas_limit() -> None:
    offsets = sorted(random.Random(0).sample(range(10**9), 5000))
    mark = CrashMark(0, 3, 2**63, "p" * 36)

    metadata = str(mark) + retry_note.encode(7, "\N{BUG}" * 999) + finished_note.encode(TOPIC_ID, 2, 0, offsets)
    stored = sorted(finished_note.decode(TOPIC_ID, 2, 0, metadata))

    assert len(metadata.encode()) < 4096
    assert stored
    assert stored == offsets[: len(stored)]
    assert CrashMark.parse(0, metadata) == mark
    assert retry_note.decode(metadata)[0] == 7


@pytest.mark.parametrize("place", [(bytes(16), 2, 10), (TOPIC_ID, 3, 10), (TOPIC_ID, 2, 1), (TOPIC_ID, 2, 11)])
def test_a_copied_note_does_not_count(place: tuple[bytes, int, int]) -> None:
    assert finished_note.decode(*place, NOTE) == set()


@pytest.mark.parametrize("steps", ["1x3", ";", "1,,2;", "-1;", "1x;", "1x999999;", "9" * 20 + ";"])
def test_a_malformed_note_does_not_count(steps: str) -> None:
    assert finished_note.decode(TOPIC_ID, 2, 10, NOTE.replace("1x3,4;", steps)) == set()
