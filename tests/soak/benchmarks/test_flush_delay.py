"""The emulated disk delays the flushes of every system. The tests count delayed flushes, and assert no time."""

import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.benchmarks import flush_delay
from tests.benchmarks.measuring import PROJECT

pytestmark = [pytest.mark.release, pytest.mark.needs("gcc")]

CALLS = 50

SYSTEM_CALL = """
import mmap, os, sys
from tests.benchmarks import flush_delay

fd = os.open(sys.argv[1] + "/file", os.O_RDWR | os.O_CREAT)
synchronous_fd = os.open(sys.argv[1] + "/file", os.O_RDWR | os.O_DSYNC)
os.write(fd, b"x")

before = flush_delay.delayed_count()
{call}
with flush_delay.delayed(0.01):
    {call}
{call}
print(flush_delay.delayed_count() - before)
"""

# Only the additional calls of a second turn count, because opening and closing a system also flush.
TWO_TURNS = """
import contextlib, sys
from functools import partial
from pathlib import Path
from tests.benchmarks import flush_delay, overview_kafka
from tests.benchmarks.overview import *

def count_flushes(calls):
    before = flush_delay.delayed_count()
    with flush_delay.delayed(0.01):
        in_turns({measure})([{system}], Path(sys.argv[1]), QUICK._replace(calls=calls))
    return flush_delay.delayed_count() - before

with overview_kafka.broker(Path(sys.argv[1])) if {system} in KAFKAS else contextlib.nullcontext():
    count_flushes(1)
    print(count_flushes(1 + 2 * {calls}) - count_flushes(1))
"""


@pytest.fixture(scope="module")
def environment() -> Iterator[dict[str, str]]:
    with flush_delay.environment() as variables:
        yield variables


def printed_count(program: str, directory: Path, environment: dict[str, str]) -> int:
    command = [sys.executable, "-c", program, str(directory)]
    return int(subprocess.check_output(command, cwd=PROJECT, env=environment))


@pytest.mark.parametrize(
    ("call", "expected"),
    [
        ("os.fsync(fd)", 1),
        ("os.fdatasync(fd)", 1),
        ("mmap.mmap(fd, 1).flush()", 1),
        ("os.write(synchronous_fd, b'x')", 1),
        ("os.pwrite(synchronous_fd, b'x', 0)", 1),
        ("os.pwritev(synchronous_fd, [b'x'], 0)", 1),
        ("os.pwrite(fd, b'x', 0)", 0),
    ],
)
def test_a_call_that_waits_for_the_disk_is_delayed_only_inside_the_block(
    call: str, expected: int, tmp_path: Path, environment: dict[str, str]
) -> None:
    assert printed_count(SYSTEM_CALL.format(call=call), tmp_path, environment) == expected


@pytest.mark.parametrize(
    ("system", "measure"),
    [
        ("Kafkalite", "partial(append, durable=True)"),
        ("Sqlite", "partial(append, durable=True)"),
        pytest.param("Redis", "partial(append, durable=True)", marks=pytest.mark.needs("redis-server")),
        pytest.param("FlushedKafka", "partial(append, durable=True)", marks=pytest.mark.needs("java", "mvn")),
        ("Kafkalite", "enqueue"),
        ("Huey", "enqueue"),
    ],
)
def test_each_systems_flushed_calls_are_delayed(
    system: str, measure: str, tmp_path: Path, environment: dict[str, str]
) -> None:
    program = TWO_TURNS.format(system=system, measure=measure, calls=CALLS)

    # There are twice as many calls, because the number of other flushes varies a little.
    assert printed_count(program, tmp_path, environment) >= CALLS
