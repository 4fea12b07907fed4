"""`kafkalite metrics`."""

import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from .conftest import Run
from .test_terminal import PROGRAM, environment


def test_it_serves_until_ctrl_c(orders: Path) -> None:
    command = [*PROGRAM, "metrics", str(orders), "--port", "0"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment()) as process:
        assert process.stderr is not None
        address = process.stderr.readline().strip()
        with urllib.request.urlopen(address, timeout=30) as answer:
            said = answer.read().decode()
        process.send_signal(signal.SIGINT)
        assert (process.wait(30), process.stderr.read()) == (130, "")
    assert 'kafka_topic_partition_current_offset{partition="0",topic="orders"} 3.0\n' in said


def test_a_port_that_is_taken_is_an_error(orders: Path, run: Run) -> None:
    result = run("metrics", orders, "--host", "192.0.2.1")
    assert (result.exit_code, "choose another --port" in " ".join(result.stderr.split())) == (1, True)


def test_without_its_extra_it_says_how_to_install_it(orders: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    result = run("metrics", orders)
    assert (result.exit_code, "pip install '.[metrics]'" in result.stderr) == (1, True)
