"""The C and Python validations of v2 batches agree. `tests/integration` repeats this under AddressSanitizer."""

import pytest

from kafkalite import accelerator
from kafkalite.formats.records import kafka_v2
from tests.unit.formats.records.v2_scan_kit import compare, outcome


@pytest.mark.skipif(not accelerator.is_enabled, reason="the C module was not built")
def test_both_versions_accept_the_same_batches() -> None:
    assert 200 < compare(1, 1500) < 1000


def test_both_versions_refuse_a_batch_without_records() -> None:
    assert outcome(kafka_v2._check, b"", 0, 10) is None
    assert not accelerator.is_enabled or outcome(kafka_v2._check_in_c, b"", 0, 10) is None
