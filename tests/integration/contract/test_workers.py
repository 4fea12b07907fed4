"""Worker pools behave the same on a store and on a cluster.

`fill` creates the topic "jobs" from a list of values for each partition. `values("began")` and `values("handled")` list
the records whose calls have begun and succeeded.
"""

import threading
import uuid
from functools import partial
from itertools import chain
from pathlib import Path

import pytest

import kafkalite
from kafkalite.errors import WorkerError
from kafkalite.workers.supervisor import Supervisor
from tests.integration.workers import worker_handlers as handlers
from tests.integration.workers.kit import headers
from tests.integration.workers.worker_handlers import events, values
from tests.kit.manual_clock import until
from tests.unit.contract.kit import blocking_only, only, over
from tests.unit.workers.kit import fill

pytestmark = blocking_only("asyncio has no `run`")


@pytest.fixture
def name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> str:
    """A new group's name. Its handlers write into this test's directory."""
    monkeypatch.setenv(handlers.DIRECTORY, str(tmp_path))
    return f"workers-{uuid.uuid4().hex}"


def numbered(partitions: int, records: int) -> list[list[bytes]]:
    """Return a list of values for each partition, of the form "PARTITION-OFFSET"."""
    return [[b"%d-%03d" % (partition, offset) for offset in range(records)] for partition in range(partitions)]


def handled() -> list[bytes]:
    return sorted(value.encode() for value in values("handled"))


@pytest.mark.full
def test_workers_end_when_all_partitions_are_handled(store: kafkalite.Store, name: str) -> None:
    partitions = numbered(partitions=7, records=15)
    group = store.consumer_group(name, fill(store, *partitions))

    group.run(handlers.handle_very_slowly, workers=4, until="end")

    assert handled() == list(chain.from_iterable(partitions))
    (info,) = [info for info in store.admin.groups() if info.group_id == name]
    assert info.members == ()


@pytest.mark.full
def test_pool_resumes_where_a_stopped_one_ended(store: kafkalite.Store, name: str) -> None:
    partitions = numbered(partitions=3, records=400)
    group = store.consumer_group(name, fill(store, *partitions))

    pool = threading.Thread(target=group.run, args=(handlers.handle_very_slowly,), kwargs={"workers": 3})
    pool.start()
    try:
        until(lambda: len({pid for _, _, pid in events()}) == 3)  # each worker has handled a record
    finally:
        group.stop()
        pool.join()

    group.run(handlers.handle, until="end")

    assert handled() == list(chain.from_iterable(partitions))


def test_a_record_that_keeps_failing_becomes_a_dead_letter(store: kafkalite.Store, name: str) -> None:
    jobs = store.topic("jobs")
    dead = store.topic("dead")
    jobs.append_many([b"a", b"bad", b"c"], keys=[b"1", b"2", b"3"])

    store.consumer_group(name, jobs).run(handlers.fail_at_bad, retries=1, backoff=0.01, dead_letter=dead, until="end")

    assert values("began") == ["a", "bad", "bad", "c"]
    (letter,) = dead.read()
    assert letter.key == b"2"
    assert letter.value == b"bad"
    assert headers(letter)["offset"] == "1"
    assert headers(letter)["delivery.count"] == "2"


@pytest.mark.full
def test_a_record_that_cannot_be_decoded_becomes_a_dead_letter(store: kafkalite.Store, name: str) -> None:
    fill(store, [b"1", b"{", b"3"])
    group = store.consumer_group(name, store.topic("jobs", value=kafkalite.JSON), dead_letter=store.topic("dead"))

    group.run(handlers.reset_at_bad, until="end")

    assert values("handled") == ["1", "3"]
    assert [letter.value for letter in store.topic("dead").read()] == [b"{"]


@pytest.mark.full
def test_the_next_pool_begins_at_the_record_that_ended_the_last(store: kafkalite.Store, name: str) -> None:
    group = store.consumer_group(name, fill(store, [b"a", b"bad", b"c"]))
    with pytest.raises(WorkerError, match="offset 1 failed"):
        group.run(handlers.fail_at_bad, retries=0, until="end")

    group.run(handlers.handle, until="end")

    assert values("handled") == ["a", "bad", "c"]


@pytest.mark.full
def test_each_record_that_kills_workers_is_discarded(store: kafkalite.Store, name: str) -> None:
    """On a cluster such a record is not the first one that the next worker gets."""
    jobs = fill(store, [b"a", b"bad", b"c", b"bad", b"e"])

    store.consumer_group(name, jobs, group_instance_id="here").run(handlers.die_of_bad, on_error="skip", until="end")

    assert values("began").count("bad") == 6  # each of the two is skipped after it has killed three workers
    assert set(values("handled")) == {"a", "c", "e"}


@pytest.mark.gate
@over(clusters="a broker never compacts its active segment")
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_an_overtaken_pool_handles_all_keys(
    store: kafkalite.Store, name: str, kind: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    keys = [b"%02d" % number for number in range(40)]
    topic = store.topic("prices", partitions=2, cleanup_policy="compact")
    topic.append_many(keys, keys=keys)
    run = Supervisor.run

    def run_overtaken(pool: Supervisor) -> object:
        """Replace most records after the pool has looked up its end, and before it reads them."""
        topic.append_many(keys[10:], keys=keys[10:])
        topic.append(b"later", key=b"later")
        store.compact()
        return run(pool)

    monkeypatch.setattr(Supervisor, "run", run_overtaken)
    getattr(store, kind)(name, topic).run(handlers.handle, workers=2, until="end")

    assert handled() == keys
    assert len({pid for _, _, pid in events()}) <= 2, "the workers were restarted"


@only("file")
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_a_pool_that_rewrites_each_key_does_not_read_its_own_output(
    store: kafkalite.Store, name: str, kind: str
) -> None:
    keys = [b"%02d" % number for number in range(10)]
    topic = store.topic("prices", cleanup_policy="compact")
    topic.append_many(keys, keys=keys)

    getattr(store, kind)(name, topic).run(partial(handlers.rewrite, str(store.path)), until="end")

    assert handled() == keys


@pytest.mark.full
@only("file", "served")
@pytest.mark.parametrize("kind", ["consumer_group", "share_group"])
def test_replaced_workers_do_not_finish_one_partition_first(store: kafkalite.Store, name: str, kind: str) -> None:
    jobs = fill(store, *numbered(partitions=2, records=6))
    group = getattr(store, kind)(name, jobs)

    group.run(handlers.handle, max_jobs=1, until="end")

    # A value begins with its partition, and the first half of the jobs come from both.
    assert {value[0] for value in values("handled")[:6]} == {"0", "1"}
