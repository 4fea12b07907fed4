"""The Python snippets that the demo prints run correctly."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite
from examples.flights import snippets


def test_printed_lines_run_in_the_demos_order(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "flights.klite") as store:
        store.topic("board", key=str, key_index=True).append_many([b"other", b"mine"], keys=["JFK", "EWR"])
    code = "".join(snippet.substitute(store="flights.klite") for snippet in snippets.ALL)
    (tmp_path / "printed.py").write_text(f"{code}print(app.run_due(), app.counts()['SUCCESSFUL'])")
    environment = os.environ | {"PYTHONPATH": str(Path(snippets.__file__).parents[2])}
    output = subprocess.check_output([sys.executable, "printed.py"], cwd=tmp_path, env=environment, text=True)
    assert output.splitlines() == [
        "N14228 EWR to IAH",
        "1 b'mine'",
        "Row(carrier='UA', departures=1, delay=2.0, canceled=0)",
        str(b'{"type":"Departed","carrier":"UA","origin":"EWR","dest":"IAH","delay":2}'),
        "1 1",
    ]


@pytest.mark.parametrize("snippet", snippets.ALL)
def test_printed_lines_fit_into_a_terminal(snippet: object) -> None:
    assert max(map(len, str(snippet.template).splitlines())) <= 70  # type: ignore[attr-defined]
