"""Integration tests that extend `tests/unit/api/test_share_group.py`."""

import os

import pytest

from kafkalite import Store, Topic
from kafkalite.errors import ForkedError
from tests.unit.api.kit import jobs
from tests.unit.local.share_groups.kit import drained

pytestmark = pytest.mark.store("memory")


__all__ = ["jobs"]  # fixtures


def test_forked_child_is_refused_and_its_end_changes_nothing(store: Store, jobs: Topic[bytes, int]) -> None:
    with store.share_group("g", [jobs]) as group:
        [record] = group.poll(max_records=1)
        pid = os.fork()
        if not pid:
            status = 1
            try:
                for call in (group.poll, lambda: group.accept(record), group.lag, group.__enter__):
                    with pytest.raises(ForkedError):
                        call()
                group.stop()
                group.close()
                with store.share_group("g", [jobs]) as own:
                    status = 0 if own.poll(max_records=1)[0].value == 1 else 2
            finally:
                os._exit(status)
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        group.accept(record)
        group.commit()
    assert [value for value, _ in drained(store, jobs)] == list(range(1, 10))
