"""Against SeaweedFS: kill the writer and the uploader, delete the store, restore it, and continue with the result.

Commit number n has the same record in `orders` and `copies`. The writer also appends to `noise`, and deletes it, so the
cleaner frees segments. A record's value depends on its round, so a record of an earlier, lost history is detected.
"""

import os
import random
import shutil
import statistics
import sys
import time
from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.backup import Uploader, restore
from kafkalite.backup.bucket import Bucket
from kafkalite.errors import AuthenticationError
from kafkalite.system import clock
from tests.kit import budget, procs
from tests.kit.manual_clock import until
from tests.kit.seaweedfs import BUCKET, seaweedfs

pytestmark = pytest.mark.needs("weed")
BUDGET_S = 40
ROUNDS_PER_WAIT = 5
"""One in so many rounds waits for an upload, because on a slow machine every kill could come before the first one."""
ORDERS = TopicPartition("orders", 0)


@pytest.fixture(scope="module", autouse=True)
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[None]:
    with seaweedfs(tmp_path_factory.mktemp("seaweedfs")):
        yield


def write(path: str, acks: str, round_number: int, durability: str) -> None:
    with kafkalite.connect(path) as store, procs.AckFile(Path(acks)) as acknowledged:
        store.alter(durability=durability)
        orders, copies, noise = map(store.topic, ("orders", "copies", "noise"))
        print("writing")
        for number in range(orders.end_offsets()[0], 2**62):
            with store.transaction() as transaction:
                for topic in (orders, copies):
                    transaction.send(topic, b"%d %d" % (round_number, number))
            store.admin.alter_offsets("billing", {ORDERS: number + 1})
            acknowledged.append(number, clock.now_ms())
            noise.append(os.urandom(10_000))
            if not number % 50:
                noise.delete_records(noise.end_offsets())
            time.sleep(0.005)


def reported_before_ms(path: Path) -> float:
    """Return the time before which all commits are reported as uploaded."""
    with kafkalite.connect(path, create=False) as store:
        return clock.now_ms() - 1000 * store.admin.stats().backup_lag_seconds


def reported_offsets(acknowledged: dict[int, int], reported_ms: float) -> list[int]:
    return [offset for offset, time_ms in acknowledged.items() if time_ms < reported_ms - 1]


def run_and_kill(path: Path, url: str, number: int, draw: random.Random) -> tuple[dict[int, int], float]:
    """Return the time of each acknowledged commit, and the time before which all were reported as uploaded."""
    acks = procs.AckFile(path.parent / "acks")
    upload = [sys.executable, "-m", "kafkalite", "backup", str(path), url, "--follow", "--snapshot-interval", "5s"]
    durability = draw.choice(["commit", "interval", "none"])
    upload.append("--take-over")  # The last put of a killed uploader may land after the restore.
    with (
        procs.function("tests.soak.backup.test_kills:write", path, acks.path, number, durability) as writer,
        procs.Child([*upload, "--retention", "1m"]) as uploader,
    ):
        writer.wait_for("writing")
        until(lambda: "Ctrl-C" in "".join(uploader.complaints) or not uploader.is_running())
        if number % ROUNDS_PER_WAIT == 0:
            until(lambda: len(reported_offsets(dict(acks.read()), reported_before_ms(path))) > ROUNDS_PER_WAIT)
        time.sleep(draw.uniform(0, 0.1) if draw.random() < 0.25 else draw.uniform(0.5, 2.5))
        assert uploader.is_running(), uploader.complaints
        assert writer.is_running(), writer.complaints
        for child in draw.sample([writer, uploader], 2):
            child.kill()
    return dict(acks.read()), reported_before_ms(path)


def test_every_restored_store_is_a_prefix_with_all_that_was_reported(tmp_path: Path, seed: int) -> None:
    draw = random.Random(seed)
    url = f"{BUCKET}/kills"
    history = list[bytes]()
    lost_seconds = []
    reported_commits = 0
    path = tmp_path / "host" / "shop.klite"
    path.parent.mkdir()
    with kafkalite.connect(path, segment_bytes=512 << 10) as store:
        store.topic("orders")
        store.topic("copies")
        Uploader(store, url).sync()

    for number in budget.rounds(BUDGET_S, at_least=ROUNDS_PER_WAIT):
        acknowledged, reported_ms = run_and_kill(path, url, number, draw)
        shutil.rmtree(path.parent)
        path = path.with_name(draw.choice(["shop.klite", "shop"]))
        restore(url, path)

        with kafkalite.connect(path, create=False) as store:
            assert store.check().ok
            orders = [record.value for record in store.topic("orders").read()]
            assert orders == [record.value for record in store.topic("copies").read()]
            offsets = [partition.committed for group in store.admin.groups() for partition in group.partitions]

        assert len(history) <= len(orders) <= max(acknowledged, default=len(history) - 1) + 2
        history += [b"%d %d" % (number, offset) for offset in range(len(history), len(orders))]
        assert orders == history
        reported = reported_offsets(acknowledged, reported_ms)
        reported_commits += len(reported)
        assert max(offsets, default=0) <= len(orders)
        assert max(reported, default=-1) < max(offsets, default=0)
        lost = [time_ms for offset, time_ms in acknowledged.items() if offset >= len(orders)]
        lost_seconds.append((max(lost) - min(lost)) / 1000 if lost else 0)

    rounds = len(lost_seconds)
    assert reported_commits > rounds
    generations = Bucket(url).sizes("generations")
    print(
        f"\n{rounds} rounds, {len(history)} commits restored, {reported_commits} reported as uploaded, "
        f"{len(generations)} generations kept; seconds of data lost: median {statistics.median(lost_seconds):.2f}, "
        f"maximum {max(lost_seconds):.2f}"
    )


def test_the_server_refuses_a_second_put_and_wrong_credentials(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    bucket = Bucket(f"{BUCKET}/once")

    is_first_created = bucket.create("name", b"first")
    is_second_created = bucket.create("name", b"second")

    assert is_first_created is True
    assert is_second_created is False
    assert bucket.get("name") == b"first"
    assert bucket.get("other") is None

    monkeypatch.setenv("AWS_SECRET_ACCESS_KEY", "hunter2")
    with kafkalite.connect(tmp_path / "shop.klite") as store, pytest.raises(AuthenticationError) as caught:
        Uploader(store, bucket.url).start()
    assert "hunter2" not in str(caught.value)
    assert os.environ["AWS_ACCESS_KEY_ID"] not in str(caught.value)
