"""A cluster under random faults loses no record and duplicates none; see `stress`.

KAFKALITE_CLUSTER_SECONDS sets the duration (300), and KAFKALITE_SEED repeats the order of the faults.
"""

import os
import subprocess
import sys
from pathlib import Path

import pytest

SECONDS = int(os.environ.get("KAFKALITE_CLUSTER_SECONDS", "300"))
NAMESPACES = ["unshare", "--net", "--pid", "--fork", "--kill-child", "--mount-proc"]
"""A network with its own firewall rules, and processes that end with the run."""


@pytest.mark.needs("root", "unshare", "nft", "ip", "etcd", "openssl")
@pytest.mark.timeout(SECONDS + 900)
def test_no_record_is_lost_or_duplicated(tmp_path: Path, seed: int, capfd: pytest.CaptureFixture[str]) -> None:
    command = [
        *NAMESPACES,
        sys.executable,
        "-m",
        "tests.soak.replication.stress",
        str(tmp_path),
        str(SECONDS),
        str(seed),
    ]
    with capfd.disabled():  # the report is printed even if the test passes
        status = subprocess.run(command, stdout=sys.stderr, cwd=Path(__file__).parents[3], check=False).returncode
    assert status == 0, f"see the report above, and the logs in {tmp_path}"
