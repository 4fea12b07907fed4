"""The tools around Kafka run on a served store: each script of `examples/ecosystem` starts one, and reports."""

import os
import shutil
import subprocess
import sys
import zlib
from pathlib import Path

import pytest

import kafkalite
from tests.kit import apache_kafka
from tests.kit.environments import python_with
from tests.kit.ports import reserve_port
from tests.kit.postgres import postgres

HOME = Path(kafkalite.__file__).parent.parent
SCRIPTS = Path(__file__).parents[3] / "examples" / "ecosystem"
PATIENCE_S = 600


def run(script: str, directory: Path, *arguments: str) -> str:
    """What a script with a tool in Java prints."""
    project = (SCRIPTS / "pom.xml").read_text()
    cache = Path(os.environ.get(apache_kafka.VARIABLE) or directory / "jars")
    jars = apache_kafka.fetched(cache / f"ecosystem-{zlib.crc32(project.encode()):08x}", project)
    done = subprocess.run(
        [sys.executable, SCRIPTS / f"{script}.py", *arguments],
        stdout=subprocess.PIPE,
        text=True,
        env={**os.environ, "PYTHONPATH": str(HOME), "JARS": str(jars)},
        timeout=PATIENCE_S,
        check=True,
    )
    assert done.stdout.endswith("check: clean\n")
    return done.stdout


@pytest.mark.needs("javac", "mvn")
def test_kafka_streams_counts_words(tmp_path: Path) -> None:
    assert "words counted: 11000 {'all': 1000, " in run("word_count", tmp_path)


@pytest.mark.needs("javac", "mvn")
def test_kafka_streams_adds_up_exactly_once(tmp_path: Path) -> None:
    """The pipeline has a join and a window, and is killed once."""
    assert f"orders summed: 10000 revenue: {sum(range(10_000))} in 15 windows" in run("revenue", tmp_path)


@pytest.mark.needs("javac", "mvn", "psql")
def test_kafka_connect_copies_every_change_once(
    tmp_path: Path, open_to_all: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Debezium reads a table, and the worker is killed once."""
    monkeypatch.setenv("CONNECT_URL", f"http://127.0.0.1:{reserve_port()}")
    with postgres(open_to_all) as database:
        printed = run("change_capture", tmp_path, database)
    assert "changes: {'r': 1, 'c': 1000, 'u': 1001, 'd': 1001}\nlines in the file: 3003\n" in printed


@pytest.mark.needs("javac", "mvn")
def test_mirror_maker_copies_both_ways(tmp_path: Path) -> None:
    with apache_kafka.apache_kafka(tmp_path, partitions=1) as broker:
        printed = run("mirror_maker", tmp_path, broker.bootstrap)
    assert "copied from Kafka: 10000 identical: True\ncopied to Kafka: 10000 identical: True\n" in printed


@pytest.mark.parametrize(
    ("script", "packages"),
    [
        ("fast_stream", ["faststream[confluent]"]),
        ("celery_tasks", ["celery", "kombu[confluentkafka]"]),
    ],
)
def test_frameworks_in_python(script: str, packages: list[str], tmp_path: Path) -> None:
    """A copy of the script passes its own test, in a virtual environment with what it names."""
    python = python_with(tmp_path, *packages, "pytest")
    shutil.copy(SCRIPTS / f"{script}.py", tmp_path)
    subprocess.run([python, "-m", "pytest", "-q", f"{script}.py"], cwd=tmp_path, check=True, timeout=PATIENCE_S)
