"""Progress never overtakes the output of a thread pool, whenever the process is killed."""

import random
import time

import pytest

from kafkalite import Store
from tests.kit import procs
from tests.unit.guarantees.kit import NO_LIMIT, fill, values

PROGRAM = "tests.integration.guarantees.thread_pool_kit:copy"
INPUT = range(600)
KILLS = 4


@pytest.mark.full
@pytest.mark.needs("signals")
@pytest.mark.parametrize("api", ["blocking", "asyncio"])
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
@pytest.mark.parametrize("space", ["free", "full", "full, with a sensor"])
def test_a_loop_with_a_thread_pool_loses_no_output(owner: Store, space: str, kind: str, api: str, seed: int) -> None:
    """The sensor's sends do not hold progress, which must not exempt those of the thread pool."""
    choices = random.Random(seed)
    owner.topic("in", value=int).append_many(INPUT)
    output = owner.topic("out", value=int)
    owner.topic("readings")
    arguments = (owner.path, kind, api, "sensor" in space)

    for number in range(KILLS):
        # The first run stores some progress, and the later ones find the store full.
        if number == 1 and space != "free":
            fill(owner.topic("filler"))

        with procs.function(PROGRAM, *arguments) as child:
            child.wait_for("sent")
            time.sleep(choices.uniform(0, 0.35))
            child.kill()

    owner.alter(max_store_bytes=NO_LIMIT)
    with procs.function(PROGRAM, *arguments) as child:
        child.succeed()

    assert set(values(output.read())) == set(INPUT)
