"""What needs the running code of format 1: its processes, its continuous backups and its replicated stores."""

import random
import subprocess
from datetime import UTC, datetime

import pytest

import kafkalite
from kafkalite.backup import Uploader, restore
from kafkalite.errors import ConfigError, StoreVersionError
from tests.kit import procs
from tests.kit.format_1_stores import LAST
from tests.kit.golden_stores import ROOT
from tests.kit.replicas import NAMES, Replicas

pytestmark = [pytest.mark.full, pytest.mark.needs("history")]
every_name = pytest.mark.parametrize("name", ["store.klite", "store"])

APPENDER = """
import itertools, random, sys
import kafkalite

chance = random.Random(sys.argv[2])
with kafkalite.connect(sys.argv[1], segment_bytes=1 << 19) as store:
    events, recent = store.topic("events"), store.topic("recent", retention_bytes=200_000)
    for number in itertools.count(events.end_offsets()[0]):
        recent.append(chance.randbytes(chance.randrange(100_000)))
        events.append(b"%d" % number)
        if number % 20 == 0:
            store.compact()
        print(number)
"""

UPLOADER = """
import os, sys, time
from datetime import UTC, datetime
import kafkalite
from kafkalite.backup import Uploader

with kafkalite.connect(sys.argv[1], segment_bytes=1 << 19) as store:
    events, recent = store.topic("events"), store.topic("recent", retention_bytes=200_000)
    events.append(b"later", deliver_at=datetime(2200, 1, 1, tzinfo=UTC))
    uploader = Uploader(store, sys.argv[2])
    for number in range(60):
        recent.append(os.urandom(100_000))
        events.append(b"%d" % number)
        if number % 20 == 19:
            store.compact()
            uploader.sync()
            time.sleep(0.02)
            print(datetime.now(UTC).isoformat())
            time.sleep(0.02)
    uploader.close()
"""

COPY_THEN_UPLOAD = """
import sys
import kafkalite
from kafkalite.backup import Uploader

with kafkalite.connect(sys.argv[1]) as store:
    store.topic("events").append(b"0")
    store.backup(sys.argv[2])
    store.topic("events").append(b"1")
    Uploader(store, sys.argv[3]).sync()
"""

CLIENT = """
import sys
import kafkalite

with kafkalite.connect(sys.argv[1]) as store:
    for number in range(20):
        store.topic("events").append(b"%d" % number)
"""


@pytest.fixture(scope="module")
def old_sources(tmp_path_factory):
    directory = tmp_path_factory.mktemp("format-1")
    package = subprocess.check_output(["git", "archive", LAST, "kafkalite"], cwd=ROOT)
    subprocess.run(["tar", "x"], input=package, cwd=directory, check=True)
    return directory


def old_python(old_sources, code, *arguments):
    return procs.python(code, *arguments, cwd=old_sources)


def values(target):
    with kafkalite.connect(target, create=False) as store:
        return [record.value for record in store.topic("events").read()]


def numbers(count):
    return [b"%d" % number for number in range(count)]


@every_name
@pytest.mark.parametrize("kills", range(1, 6))
def test_an_old_process_holds_its_store_until_it_is_killed(tmp_path, old_sources, seed, name, kills):
    path = tmp_path / name
    chance = random.Random(seed + kills)

    for life in range(kills):
        with old_python(old_sources, APPENDER, path, seed + life) as appender:
            for _ in range(chance.randrange(1, 100)):
                appender.wait_for("")
            with pytest.raises(StoreVersionError, match=f"process {appender.pid}"):
                kafkalite.connect(path)
            appender.kill()
        acknowledged = int(appender.lines[-1]) + 1

    assert values(path) in (numbers(acknowledged), numbers(acknowledged + 1))
    assert kafkalite.check(path).ok


@every_name
def test_an_old_backup_is_restored_and_continued(tmp_path, old_sources, name):
    path = tmp_path / name
    (tmp_path / "bucket").mkdir()
    url = (tmp_path / "bucket").as_uri()
    with old_python(old_sources, UPLOADER, path, url) as uploader:
        uploader.succeed()
    first_time = datetime.fromisoformat(uploader.lines[0])

    restore(url, tmp_path / f"whole-{name}")
    last_old_time = datetime.now(UTC)
    with kafkalite.connect(path) as store, Uploader(store, url) as uploader:
        store.topic("events").append(b"60")
        uploader.sync()
    restore(url, tmp_path / f"early-{name}", until=first_time)
    restore(url, tmp_path / f"late-{name}", until=last_old_time)
    restore(url, tmp_path / f"new-{name}")

    assert values(tmp_path / f"whole-{name}") == numbers(60)
    assert values(tmp_path / f"early-{name}") == numbers(20)
    assert values(tmp_path / f"late-{name}") == numbers(60)
    assert values(tmp_path / f"new-{name}") == numbers(61)
    with kafkalite.connect(tmp_path / f"whole-{name}") as store:
        assert [record.value for record in store.topic("events").scheduled()] == [b"later"]


@every_name
def test_an_outdated_copy_does_not_take_an_old_backup(tmp_path, old_sources, name):
    (tmp_path / "bucket").mkdir()
    url = (tmp_path / "bucket").as_uri()
    outdated = tmp_path / f"outdated-{name}"
    with old_python(old_sources, COPY_THEN_UPLOAD, tmp_path / name, outdated, url) as uploader:
        uploader.succeed()

    with kafkalite.connect(outdated) as store, pytest.raises(ConfigError, match=r"has commits that .* lacks"):
        Uploader(store, url).sync()
    with kafkalite.connect(tmp_path / name) as store:
        Uploader(store, url).sync()
    restore(url, tmp_path / f"restored-{name}")

    assert values(tmp_path / f"restored-{name}") == numbers(2)


@every_name
def test_a_store_that_was_restored_from_an_old_backup_takes_it_over(tmp_path, old_sources, name):
    (tmp_path / "bucket").mkdir()
    url = (tmp_path / "bucket").as_uri()
    with old_python(old_sources, UPLOADER, tmp_path / name, url) as uploader:
        uploader.succeed()

    restore(url, tmp_path / f"first-{name}")
    with kafkalite.connect(tmp_path / f"first-{name}") as store, Uploader(store, url, take_over=True):
        store.topic("events").append(b"60")
    restore(url, tmp_path / f"second-{name}")

    assert values(tmp_path / f"second-{name}") == numbers(61)


@pytest.mark.needs("etcd")
@pytest.mark.parametrize("ending", ["stopped", "killed", "leader is lost"])
def test_one_replica_migrates_and_the_others_copy_it(tmp_path, old_sources, ending):
    hosts = Replicas(tmp_path)
    new_sources = hosts.source
    hosts.source = old_sources
    try:
        hosts.start()
        leader = hosts.leader()
        with old_python(old_sources, CLIENT, hosts.url) as client:
            client.succeed()
        for name in NAMES:
            if ending == "stopped":
                hosts.wait(name, terminate=True)
        hosts.stop()

        with pytest.raises(StoreVersionError, match="kafkalite cluster run"):
            kafkalite.connect(tmp_path / leader)
        if ending == "leader is lost":
            (tmp_path / leader).rename(tmp_path / "lost")

        hosts.source = new_sources
        hosts.start()
        hosts.leader()
        with kafkalite.connect(hosts.url) as store:
            store.topic("events").append(b"20")
        hosts.restart()

        assert values(hosts.url) == numbers(21)
    finally:
        hosts.stop()

    logs = [(tmp_path / f"{name}.log").read_text() for name in NAMES]
    assert sum("migrates its store" in log for log in logs) == 1
    assert not list(tmp_path.glob("*-damaged"))
