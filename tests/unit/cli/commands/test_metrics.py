"""`kafkalite metrics`."""

import sys
from pathlib import Path

import pytest

from tests.unit.cli.conftest import Run


def test_a_port_that_is_taken_is_an_error(orders: Path, run: Run) -> None:
    result = run("metrics", orders, "--host", "192.0.2.1")
    assert result.exit_code == 1
    assert "choose another --port" in " ".join(result.stderr.split())


def test_without_its_extra_it_says_how_to_install_it(orders: Path, run: Run, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "prometheus_client", None)
    result = run("metrics", orders)
    assert result.exit_code == 1
    assert "pip install '.[metrics]'" in result.stderr
