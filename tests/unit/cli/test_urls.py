"""A URL that is passed in place of a path never creates a local directory."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.mirror import Mirror
from tests.kit.table import check_each
from tests.unit.cli.conftest import Run

URLS = ["s3://bucket/shop.klite", "gs://b/shop", "kafka+ssl://broker:9092", "KAFKA://broker:9092", "file:///x/s.klite"]
URLS += ["sqlite:///s.klite", "file:s.klite", " kafka://broker:9092", "kafka:broker:9092", "~/shop.klite", "me@host:/x"]


@pytest.fixture(autouse=True)
def _nothing_is_created(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Any:
    (tmp_path / "empty").mkdir()
    monkeypatch.chdir(tmp_path / "empty")
    with kafkalite.connect("../s.klite") as store:
        store.topic("t").append(b"x")
    yield
    assert list(Path().iterdir()) == []


def test_the_library_refuses_urls() -> None:
    def back_up(target: Any) -> None:
        with kafkalite.connect("../s.klite") as store:
            store.backup(target)

    def check(call: Callable[[Any], object], target: Any) -> None:
        with pytest.raises(ConfigError, match=r"kafka://|expanduser"):
            call(target)

    calls = [
        kafkalite.connect,
        back_up,
        lambda target: Mirror("../s.klite", target).run(until="end"),
    ]
    check_each([(call, target) for call in calls for target in (*URLS, Path(URLS[0]))], check)


def test_the_commands_refuse_urls(run: Run) -> None:
    def check(command: str) -> None:
        result = run(*command.replace("URL", URLS[0]).split())
        assert result.exit_code != 0
        assert "unsupported scheme" in " ".join(result.output.split())

    targets = ["mirror --once ../s.klite URL"]
    targets += ["backup URL copy.klite"]  # its target may be a URL
    stores = ["topic create URL t", "produce URL t", "info URL", "check URL", "repair URL", "vacuum URL", "serve URL"]
    check_each([*targets, *stores], check)
