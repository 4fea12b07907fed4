"""The terminal output of `kafkalite console`. `tests/unit/console` tests the rest."""

import signal
import subprocess
import sys
import urllib.request
from pathlib import Path

import pytest

from tests.integration.cli.kit import PROGRAM, environment
from tests.unit.cli.conftest import Run

pytest.importorskip("starlette", reason="the console needs its extra")


def test_it_prints_the_address_of_the_page_until_ctrl_c(orders: Path) -> None:
    command = [*PROGRAM, "console", orders, "--no-browser"]
    with subprocess.Popen(command, stderr=subprocess.PIPE, text=True, env=environment()) as child:
        assert child.stderr is not None
        address = child.stderr.readline().split()[-1]
        with urllib.request.urlopen(address) as answer:
            assert b"kafkalite" in answer.read()
        child.send_signal(signal.SIGINT)
        assert child.wait(30) == 0
        assert child.stderr.read().splitlines()[-1] == "stopped"


def test_without_its_extra_it_says_how_to_install_it(orders: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delitem(sys.modules, "kafkalite.console.server", raising=False)
    monkeypatch.setitem(sys.modules, "uvicorn", None)
    result = run("console", orders)
    assert result.exit_code == 1
    assert "pip install '.[console]'" in result.stderr


def test_it_needs_no_other_extra() -> None:
    absent = "pyarrow", "duckdb", "confluent_kafka", "fastavro", "google", "jsonschema_rs", "crc32c", "obstore"
    code = f"import sys; sys.modules.update(dict.fromkeys({absent})); import kafkalite.console.server"
    subprocess.run([sys.executable, "-c", code], check=True)
