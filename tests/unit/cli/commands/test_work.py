"""`kafkalite work`: what it refuses before it starts a worker."""

import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from kafkalite.workers import PoolStatus, pool
from tests.unit.cli.commands.kit import directory
from tests.unit.cli.conftest import Run

__all__ = ["directory"]  # fixtures


def test_unknown_share_group_setting_is_reported(run: Run, directory: Path, orders: Path) -> None:
    settings = ("--share", "-c", "auto.offset.reset=latest", "--path", directory)
    done = run("work", "-s", orders, "handlers:handle", "-g", "g", "-t", "orders", *settings)
    assert done.exit_code == 2
    assert "cannot be used with --share" in " ".join(done.stderr.split())


@pytest.mark.parametrize(
    ("handler", "status", "why"),
    [
        ("handlers", 2, "is not MODULE:FUNCTION"),
        ("nowhere:handle", 1, "no module 'nowhere'"),
        ("handlers:handel", 1, "did you mean 'handle'?"),
        ("handlers:HANDLE", 1, "specify a top-level function"),
        ("handlers:os", 1, "takes a record"),
    ],
)
def test_missing_handler_is_reported(
    run: Run, directory: Path, orders: Path, monkeypatch: pytest.MonkeyPatch, handler: str, status: int, why: str
) -> None:
    monkeypatch.setattr(sys, "path", list(sys.path))
    monkeypatch.delitem(sys.modules, "handlers", raising=False)
    done = run("work", "-s", orders, handler, "-g", "g", "-t", "orders", "--path", directory)
    assert done.exit_code == status, done.stderr
    assert why in " ".join(done.stderr.split()), done.stderr


def test_unknown_topic_is_reported_with_a_hint(run: Run, directory: Path, orders: Path) -> None:
    done = run("work", "-s", orders, "handlers:handle", "-g", "g", "-t", "order", "--burst", "--path", directory)
    assert done.exit_code == 1
    assert "did you mean 'orders'?" in done.stderr


@pytest.mark.parametrize(
    ("option", "why"),
    [
        ("--backoff=soon", "settings 'initial=1"),
        ("--backoff=first=1", "settings 'initial=1"),
        ("--backoff=initial=9,maximum=2", "maximum=2.0 is not valid"),
        ("--share --transactional", "need a consumer group"),
        ("--share --ordering=key", "need a consumer group"),
        ("--share --ordering=partition", "need a consumer group"),
        ("--share --max-records=5", "need a consumer group"),
        ("--share --max-wait=0", "need a consumer group"),
        ("--ordering=key --transactional", "--ordering key cannot"),
        ("--ordering=key --max-wait=1", "--ordering key cannot"),
        ("--dead-letter=nowhere", "no topic 'nowhere'"),
    ],
)
def test_mistakes_are_reported_before_waiting_for_a_topic(
    run: Run, directory: Path, orders: Path, option: str, why: str
) -> None:
    done = run("work", "-s", orders, "handlers:handle", "-g", "g", "-t", "later", *option.split(), "--path", directory)
    assert why in " ".join(done.stderr.replace("│", "").split())


@pytest.mark.parametrize(
    ("options", "expected"),
    [
        ("", {"transactional": False, "max_records": None}),
        ("--transactional", {"transactional": True, "max_records": None}),
        ("--ordering key", {"ordering": "key"}),
        ("--max-records 7", {"max_records": 7}),
        ("--max-wait 0", {"max_records": 500}),
        ("--max-wait 0.5 -c max.poll.records=9", {"max_records": 9, "max_wait": 0.5}),
    ],
)
def test_options_select_the_mode_of_the_pool(
    run: Run, directory: Path, orders: Path, monkeypatch: pytest.MonkeyPatch, options: str, expected: dict[str, object]
) -> None:
    run_pool = Mock(return_value=PoolStatus((), is_stopping=True))
    monkeypatch.setattr(pool, "run", run_pool)

    done = run(
        "work", "-s", orders, "handlers:handle", "-g", "g", "-t", "orders", *options.split(), "--path", directory
    )

    assert done.exit_code == 0, done.stderr
    assert {name: run_pool.call_args.kwargs.get(name) for name in expected} == expected
