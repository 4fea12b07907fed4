"""The web example, as its users start it: one command, requests to its web process, Ctrl-C."""

import json
import os
import re
import signal
import subprocess
import sys
import time
import urllib.request
from pathlib import Path

import pytest

import kafkalite

HOME = Path(kafkalite.__file__).parent.parent
PATIENCE_S = 60


def answer(url: str, data: bytes | None = None) -> dict[str, str]:
    """What the shop answers to a GET, or to a POST of `data`."""
    with urllib.request.urlopen(url, data, timeout=PATIENCE_S) as response:
        found: dict[str, str] = json.load(response)
    return found


def test_each_order_is_packed_and_nothing_is_left_running(tmp_path: Path) -> None:
    pytest.importorskip("confluent_kafka", reason="needs the extra `test`")
    path = tmp_path / "shop.klite"
    shop = subprocess.Popen(
        [sys.executable, "-m", "examples.web", "--store", path, "--port=0", "--broker-port=0"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        cwd=tmp_path,
        env={**os.environ, "PYTHONPATH": str(HOME)},
    )
    try:
        assert shop.stdout is not None
        found = re.search(r"http://\S+", shop.stdout.readline())
        assert found is not None
        orders = {answer(found[0], b"tea %d" % number)["order"]: f"tea {number}" for number in range(20)}
        until = time.monotonic() + PATIENCE_S
        while len(parcels := answer(found[0])) < len(orders) and time.monotonic() < until:
            time.sleep(0.05)
    finally:
        shop.send_signal(signal.SIGINT)
        _, errors = shop.communicate(timeout=PATIENCE_S)  # ends when the last process has closed its end
    assert {order: parcel.partition(",")[0] for order, parcel in parcels.items()} == orders
    assert (shop.returncode, [line for line in errors.splitlines() if "HTTP/1.1" not in line]) == (0, [])
    with kafkalite.connect(path, create=False) as store:
        (packers,) = store.groups()
        assert (packers.group_id, packers.state, packers.lag) == ("packers", "Empty", 0)
        assert store.check().ok
