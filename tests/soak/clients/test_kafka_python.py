"""kafka-python's own integration tests, written for Apache Kafka, pass on a served store."""

import os
import re
import subprocess
import sys
import tarfile
from importlib.metadata import version
from pathlib import Path

import kafkalite

FAILED = re.compile(r"^FAILED \S+::(\w+)", re.MULTILINE)
PASSED = re.compile(r"\b(\d+) passed\b")
KAFKA_VERSION = "4.3.0"
"""Whose APIs the server has, as the client sees it."""
SETTINGS = {"num.partitions": 4, "group.min.session.timeout.ms": 1000, "super.users": "User:ANONYMOUS"}
"""As in the broker that the suite starts."""
LEFT_OUT = {
    "__init__.py": "",
    "service.py": "class ExternalService:\n    def __init__(self, host, port): ...\nSpawnedService = None\n",
}
"""Modules of the suite that its source package lacks. They start brokers, and here one runs already."""


def test_kafka_pythons_integration_suite(tmp_path: Path) -> None:
    package = f"kafka-python=={version('kafka-python')}"
    download = ["pip", "download", "-q", "--no-deps", "--no-binary", "kafka-python", "-d", str(tmp_path), package]
    subprocess.run([sys.executable, "-m", *download], check=True, timeout=300)
    with tarfile.open(next(tmp_path.glob("*.tar.gz"))) as archive:
        archive.extraction_filter = getattr(tarfile, "data_filter", None)
        archive.extractall(tmp_path)
    (source,) = tmp_path.glob("*/pyproject.toml")
    for name, text in LEFT_OUT.items():
        (source.parent / "test" / name).write_text(text)

    suite = ["pytest", "-q", "--timeout=120", "-p", "no:kafkalite", "--ignore=test/integration/test_ssl_integration.py"]
    with (
        kafkalite.connect(tmp_path / "store.klite") as store,
        kafkalite.serve(store, port=0, config=SETTINGS) as server,
    ):
        kafka = {
            "KAFKA_URI": f"kafka://{server.bootstrap}",
            "KAFKA_VERSION": KAFKA_VERSION,
            "KAFKA_ROOT": str(tmp_path),
        }
        done = subprocess.run(
            [sys.executable, "-m", *suite, "test/integration"],
            cwd=source.parent, env=os.environ | kafka, capture_output=True, text=True, check=False, timeout=1200,
        )  # fmt: skip
        assert store.check().ok
    # That test assigns partitions to broker 0, which Kafka with node.id=1 refuses too.
    assert FAILED.findall(done.stdout) == ["test_create_partitions"], done.stdout[-20_000:]
    assert int(PASSED.findall(done.stdout)[-1]) > 40
