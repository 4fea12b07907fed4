"""Processes that compete for the same keys with `Transaction.get`, and are killed, count every record once."""

import random
import time
from collections import Counter
from contextlib import ExitStack
from typing import Any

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
    """Count the clicks of each page, until this process is killed.

    The page is a click's value and not its key, so every partition has every page, and the processes compete. The
    member is static, so that it does not wait for the session of its killed predecessor to time out.
    """
    with kafkalite.connect(target) as store:
        clicks = store.topic("clicks", value=str)
        counts = table_of(store)
        settings: dict[str, Any] = {"enable_auto_commit": False, "group_instance_id": name}
        if target.startswith("kafka://"):
            # The consumer protocol would refuse the instance id until the old session has timed out.
            settings["group_protocol"] = "classic"

        with store.consumer_group("counter", clicks, **settings) as group:
            print("joined")
            for batch in group.batches():
                try:
                    with store.transaction(group) as transaction:
                        for click in batch:
                            increment(transaction, counts, click.value)
                except (OffsetConflictError, FencedMemberError) as error:
                    print(type(error).__name__)


@over(clusters="Kafka cannot check a precondition", memory="other processes cannot open it")
def test_competing_processes_that_are_killed_count_every_record(store: kafkalite.Store, target: str, seed: int) -> None:
    clicks = store.topic("clicks", partitions=WORKERS, value=str)
    counts = table_of(store, partitions=2, cleanup_policy="compact")
    rng = random.Random(seed)
    clicks_per_round = len(PAGES) // KILLS
    all_processes: list[procs.Child] = []

    with ExitStack() as stack:

        def start(number: int) -> procs.Child:
            process = stack.enter_context(procs.function(f"{__name__}:count_clicks", target, f"worker-{number}"))
            all_processes.append(process)
            process.wait_for("joined")
            return process

        workers = [start(number) for number in range(WORKERS)]
        for round_start in range(0, len(PAGES), clicks_per_round):
            for batch_start in range(round_start, round_start + clicks_per_round, 50):
                clicks.append_many(PAGES[batch_start : batch_start + 50], partition=rng.randrange(WORKERS))

            time.sleep(rng.random() * 0.02)
            victim = rng.randrange(WORKERS)
            assert workers[victim].is_running(), workers[victim].complaints
            workers[victim].kill()
            workers[victim] = start(victim)

        try:
            until(lambda: not backlog(store.admin.groups("counter")[0]))
        except AssertionError as error:
            last_outputs = [(worker.lines[-3:], worker.complaints) for worker in workers]
            error.add_note(f"{store.admin.groups('counter')}\n{last_outputs}")
            raise

    assert as_dict(counts) == Counter(PAGES)

    line_counts = Counter[str]()
    for process in all_processes:
        line_counts.update(process.lines)
    print(f"kills: {KILLS}, counted: {len(PAGES)},", dict(line_counts))
