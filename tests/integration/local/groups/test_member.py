"""Integration tests that extend `tests/unit/local/groups/test_member.py`."""

import os
import traceback
from pathlib import Path

import pytest

from kafkalite.api.store import engine_of
from kafkalite.errors import ForkedError
from tests.conftest import OpenStore
from tests.kit.internals import membership
from tests.unit.local.groups.kit import FIRST, filled, offsets, outside


def test_a_forked_child_cannot_use_a_membership(tmp_path: Path, open_store: OpenStore) -> None:
    store = open_store(tmp_path / "store")
    topic = filled(store)
    with store.consumer_group("g", topic) as group:
        records = iter(group)
        next(records)
        parents = membership(group).file.name

        pid = os.fork()
        if not pid:
            status = 1
            try:
                for call in (lambda: next(records), *outside(group)):
                    with pytest.raises(ForkedError, match="parent process"):
                        call()
                group.close()  # harmless

                with store.consumer_group("h", topic) as mine:
                    assert offsets(mine.records(until="end")) == [0, 1, 2, 3, 4, 5]
                    assert list(engine_of(store).member_files.own) != [parents]
                    assert engine_of(store).member_files.is_alive(parents)
                store.close()
                status = 0
            except BaseException:
                traceback.print_exc()
            finally:
                os._exit(status)

        # The child has not affected the parent's membership.
        assert os.waitstatus_to_exitcode(os.waitpid(pid, 0)[1]) == 0
        assert list(group.members().values()) == [[FIRST]]
        assert offsets(group.records(until="end")) == [0, 1, 2, 3, 4, 5]
