"""The default tier runs in one process, on a manual clock.

A test marked `real_time` uses the system's clocks, because an event loop or a Kafka client keeps its own time. Such a
test waits for events, never for a duration. Only the tests in `test_smoke.py` may start processes.
"""

import multiprocessing.process
import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from kafkalite.storage.repair import check
from tests.kit.manual_clock import ManualClock

HERE = Path(__file__).parent
REAL_TIME = {"aio", "console", "registry", "remote", "server"}
"""Directories whose tests all count as marked `real_time`."""
SLOW = {
    "backup/test_continuous.py", "cli/commands/test_restore.py", "cli/test_configuration.py", "common/test_encoder.py",
    "console/test_app.py", "contrib/test_django.py", "formats/records/test_batch.py",
    "local/groups/test_assignors.py",
    "local/groups/test_state_machine_simulation.py", "protocol/test_apis.py", "registry/test_remote.py",
    "replication/test_node.py", "server/http/test_monitoring_port.py", "server/security/test_permissions.py",
    "server/test_differential.py", "server/test_hostile.py", "sql/test_changes.py", "sql/test_columns.py",
    "sql/test_insertion.py", "sql/test_persistent.py", "storage/cleaner/test_holes.py",
    "storage/index/test_index_map.py", "storage/journal/test_replacement.py", "storage/repair/test_repair.py",
    "storage/test_golden_stores.py", "test_lost_outcomes.py",
}  # fmt: skip
"""Modules with many cases of one feature. Their tests all count as marked `slow`."""
DETAILS = {
    "aio/test_iteration.py", "cli/test_options.py", "cli/test_position.py", "local/groups/test_group_log.py",
    "local/groups/test_growth.py", "local/groups/test_member.py", "local/read/test_iterators.py",
    "local/read/test_log_reader.py", "local/read/test_log_reader_isolation.py", "local/share_groups/test_records.py",
    "local/test_growth_readers.py", "mirror/test_sources.py",
    "server/logs/test_partition_log.py", "server/test_connection.py", "server/test_limits.py", "server/test_runs.py",
    "sql/test_stored.py", "storage/cleaner/test_cleaner.py", "storage/cleaner/test_growth.py",
    "storage/cleaner/test_merging.py", "storage/cleaner/test_segment_space.py", "storage/copy/test_backup.py",
    "storage/copy/test_backup_in_use.py", "storage/index/test_checkpoint.py", "storage/test_commit.py",
    "storage/test_flush.py", "storage/test_model.py", "storage/test_opening.py", "storage/test_recovery.py",
    "test_growth_unrelated.py", "test_merged_and_deleted.py", "test_accelerated_reads.py", "api/test_following.py",
    "storage/test_accelerated_commits.py", "local/share_groups/test_lone_job.py",
    "cli/test_app.py::test_every_command_has_help_with_examples",
    "registry/test_server.py::test_errors_have_confluents_codes",
    "remote/test_extensions.py::test_hostile_arguments_get_an_error_or_a_result",
    "sql/test_stream.py::test_a_statement_that_has_missed_a_tombstone_stops",
    "storage/test_space.py::test_an_accepted_scheduled_record_has_room_for_its_delivery",
    "storage/test_space.py::test_an_index_that_grew_in_a_burst_shrinks_when_its_space_is_needed",
}  # fmt: skip
"""Details of features that other tests use too. They count as `slow`, except on Windows, so that Wine runs them."""
if sys.platform != "win32":
    SLOW |= DETAILS


def pytest_ignore_collect(collection_path: Path, config: pytest.Config) -> bool | None:
    """Do not import a module whose tests would all be deselected."""
    is_omitted = config.getoption("markexpr") == "not slow" and collection_path.relative_to(HERE).as_posix() in SLOW
    return is_omitted or None


def pytest_itemcollected(item: pytest.Item) -> None:
    module = item.path.relative_to(HERE).as_posix()
    if module in SLOW or f"{module}::{item.name.partition('[')[0]}" in SLOW:
        item.add_marker(pytest.mark.slow)
    if item.path.relative_to(HERE).parts[0] == "replication":
        item.add_marker(pytest.mark.needs("replication"))


@pytest.fixture(autouse=True)
def manual_clock(request: pytest.FixtureRequest) -> Iterator[ManualClock | None]:
    """The clock of this test, or `None` for a test marked `real_time`."""
    if request.node.get_closest_marker("real_time") or request.path.relative_to(HERE).parts[0] in REAL_TIME:
        yield None
        return
    manual = ManualClock()
    with manual.installed():
        yield manual


@pytest.fixture(autouse=True)
def no_processes(request: pytest.FixtureRequest) -> Iterator[None]:
    """Fail a test that starts a process. `check` and `repair` may: they open a suspect index in a child."""
    popen = subprocess.Popen.__init__

    def refuse(*_: object, **__: object) -> None:
        pytest.fail("this test starts a process: move it to tests/system")

    def only_for_check(*arguments: Any, **options: Any) -> None:
        start = popen if sys._getframe(2).f_globals is vars(check) else refuse  # the caller of `subprocess.run`
        start(*arguments, **options)

    with pytest.MonkeyPatch.context() as patch:
        if request.path.name != "test_smoke.py" and not request.node.get_closest_marker("full"):
            patch.setattr(os, "fork", refuse, raising=False)
            patch.setattr(multiprocessing.process.BaseProcess, "start", refuse)
            patch.setattr(subprocess.Popen, "__init__", only_for_check)
        yield
