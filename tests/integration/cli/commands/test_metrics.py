"""Integration tests that extend `tests/unit/cli/commands/test_metrics.py`."""

import signal
import subprocess
import urllib.request
from pathlib import Path

from tests.integration.cli.kit import PROGRAM, environment


def test_it_serves_until_ctrl_c(orders: Path) -> None:
    command = [*PROGRAM, "metrics", str(orders), "--port", "0"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment()) as process:
        assert process.stderr is not None
        address = process.stderr.readline().strip()
        with urllib.request.urlopen(address, timeout=30) as answer:
            said = answer.read().decode()
        process.send_signal(signal.SIGINT)
        assert process.wait(30) == 130
        assert process.stderr.read() == ""
    assert 'kafka_topic_partition_current_offset{partition="0",topic="orders"} 3.0\n' in said
