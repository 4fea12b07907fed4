"""The Python that the demo prints is Python that works."""

import contextlib
import io
from pathlib import Path

import pytest

import kafkalite
from examples.flights import snippets

VALUES = {"store": "flights.klite", "partitions": 4, "start": "2013, 1, 20", "source": "limit=3000"}


def test_printed_lines_run_in_the_demos_order(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capfd: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    namespace: dict[str, object] = {}
    outputs = []
    for snippet in snippets.ALL:
        with contextlib.redirect_stdout(io.StringIO()) as output:
            exec(snippet.substitute(VALUES), namespace)
        outputs.append(output.getvalue().splitlines())
    events, jobs, summary, ingest, read, replay, crash, group = outputs
    assert events == jobs == ingest == []
    assert "Canceled(carrier='EV'" in capfd.readouterr().out  # from a worker
    assert len(read) == 3000
    assert len(replay) < 3000
    assert summary == ["Row(carrier='UA', departures=1, delay=2.0, canceled=0)"]
    assert len(crash) == 100
    assert len(group) == 3000
    with kafkalite.connect("flights.klite") as store:
        assert sorted(store.topics()) == ["cancellations", "cancellations.failed", "crash-proof", "events", "flights"]
        assert store.check().ok


@pytest.mark.parametrize("snippet", snippets.ALL)
def test_printed_lines_fit_into_a_terminal(snippet: object) -> None:
    assert max(map(len, str(snippet.template).splitlines())) <= 70  # type: ignore[attr-defined]
