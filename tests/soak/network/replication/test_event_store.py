"""An event store under failover: conditional appends through `kafka://` while the leader is killed again and again.

Each event names the offset of the event before it. So the topic itself shows whether a key's history is serial, and
the writers' logs show whether it has exactly what they were told.
"""

import json
import multiprocessing
import random
import time
from collections import Counter
from multiprocessing.synchronize import Event
from pathlib import Path

import pytest

import kafkalite
from tests.kit import budget
from tests.kit.manual_clock import until
from tests.kit.replicas import replicas

WRITERS = 8
KEYS = 100
BUDGET_S = 25
MIN_KILLS = 3


def write(url: str, number: int, log: Path, stop: Event, seed: int) -> None:
    """Append events until told to stop, and log the outcome of each attempt."""
    draw = random.Random(f"{seed} {number}")
    with kafkalite.connect(url) as store, log.open("w") as outcomes:
        events = store.topic("events", key=str, value=kafkalite.JSON)
        for attempt in range(2**62):
            if stop.is_set():
                return
            key = f"key-{draw.randrange(KEYS)}"
            name = f"{number}-{attempt}"
            latest = events.get(key)
            previous = -1 if latest is None else latest.offset
            try:
                outcome: object = events.append(
                    {"name": name, "previous": previous}, key=key, expected_key_offset=previous
                ).offset
            except kafkalite.OffsetConflictError:
                outcome = "conflict"
            except kafkalite.OutcomeUnknownError:
                outcome = "unknown"
            print(json.dumps([name, outcome]), file=outcomes)


@pytest.mark.needs("etcd")
def test_each_keys_history_is_serial_and_has_each_acknowledged_event_once(tmp_path: Path, seed: int) -> None:
    context = multiprocessing.get_context("fork")
    draw = random.Random(seed)
    stop = context.Event()
    kills = 0
    logs = [tmp_path / f"writer-{number}.jsonl" for number in range(WRITERS)]
    (directory := tmp_path / "hosts").mkdir()
    with replicas(directory) as hosts, kafkalite.connect(hosts.url) as store:
        events = store.topic("events", partitions=4, key_index=True, key=str, value=kafkalite.JSON)
        writers = [
            context.Process(target=write, args=(hosts.url, *numbered_log, stop, seed))
            for numbered_log in enumerate(logs)
        ]
        for writer in writers:
            writer.start()
        try:
            while not all(log.exists() for log in logs):
                time.sleep(0.1)
            for _ in budget.rounds(BUDGET_S, at_least=MIN_KILLS):
                leader = hosts.leader()
                time.sleep(draw.uniform(0.1, 0.5))
                hosts.kill(leader)
                time.sleep(draw.uniform(0, 1))
                hosts.start()
                kills += 1
            hosts.leader()
            until(lambda: all(events.get(f"key-{number}") for number in range(KEYS)), "each key has an event")
        finally:
            stop.set()
            for writer in writers:
                writer.join()
        assert [writer.exitcode for writer in writers] == [0] * WRITERS
        records = list(events.read())

    last: dict[str | None, int] = {}
    for record in records:
        assert record.value["previous"] == last.get(record.key, -1), record
        last[record.key] = record.offset
    stored = {record.value["name"]: record.offset for record in records}
    outcomes = dict(json.loads(line) for log in logs for line in log.read_text().splitlines())
    kinds = Counter(outcome if isinstance(outcome, str) else "acknowledged" for outcome in outcomes.values())
    print(f"{kills} leaders killed, {len(records)} events of {len(last)} keys, attempts: {dict(kinds)}")
    assert len(stored) == len(records), "an event was stored twice"
    known = {name: offset for name, offset in stored.items() if outcomes[name] != "unknown"}
    assert known == {name: outcome for name, outcome in outcomes.items() if isinstance(outcome, int)}
    assert len(last) == KEYS
