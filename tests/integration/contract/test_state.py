"""Processes that compete for the same keys with `Transaction.get`, and are killed, count every record once."""

import random
import time
from collections import Counter
from contextlib import ExitStack
from typing import Any

import pytest

import kafkalite
from kafkalite import OffsetConflictError
from kafkalite.errors import FencedMemberError
from tests.kit import procs
from tests.kit.lag import backlog
from tests.kit.manual_clock import until
from tests.unit.contract.kit import PAGES, as_dict, blocking_only, increment, over, table_of

pytestmark = blocking_only("the processes use the blocking API")
WORKERS = 3
KILLS = 5


def count_clicks(target: str, name: str) -> None:
    """Count by value, so that every partition has every page. A static member does not wait for its predecessor."""
    with kafkalite.connect(target) as store:
        clicks, counts = store.topic("clicks", value=str), table_of(store)
        settings: dict[str, Any] = {"enable_auto_commit": False, "group_instance_id": name}
        if target.startswith("kafka://"):
            settings["group_protocol"] = "classic"  # the other one refuses the name until the old session times out
        with store.consumer_group("counter", clicks, **settings) as group:
            print("joined")
            for batch in group.batches():
                try:
                    with store.transaction(group) as transaction:
                        for click in batch:
                            increment(transaction, counts, click.value)
                except (OffsetConflictError, FencedMemberError) as error:
                    print(type(error).__name__)


@pytest.mark.matrix
@over(clusters="Kafka cannot check a precondition", memory="other processes cannot open it")
def test_competing_processes_that_are_killed_count_every_record(store: kafkalite.Store, target: str, seed: int) -> None:
    clicks = store.topic("clicks", partitions=WORKERS, value=str)
    counts = table_of(store, partitions=2, cleanup_policy="compact")
    chance, per_round, started = random.Random(seed), len(PAGES) // KILLS, list[procs.Child]()
    with ExitStack() as stack:

        def start(number: int) -> procs.Child:
            started.append(stack.enter_context(procs.function(f"{__name__}:count_clicks", target, f"worker-{number}")))
            started[-1].wait_for("joined")
            return started[-1]

        workers = [start(number) for number in range(WORKERS)]
        for first in range(0, len(PAGES), per_round):
            for at in range(first, first + per_round, 50):
                clicks.append_many(PAGES[at : at + 50], partition=chance.randrange(WORKERS))
            time.sleep(chance.random() * 0.02)
            victim = chance.randrange(WORKERS)
            assert workers[victim].is_running(), workers[victim].complaints
            workers[victim].kill()
            workers[victim] = start(victim)
        try:
            until(lambda: not backlog(store.admin.groups("counter")[0]))
        except AssertionError as error:
            error.add_note(f"{store.admin.groups('counter')}\n{[(one.lines[-3:], one.complaints) for one in workers]}")
            raise
    assert as_dict(counts) == Counter(PAGES)
    print(f"kills: {KILLS}, counted: {len(PAGES)},", dict(Counter(line for one in started for line in one.lines)))
