"""What interceptors and log handlers see of a task."""

import contextlib
import contextvars
import logging
import re
from collections.abc import Iterator
from typing import Any

import pytest

from kafkalite import interceptors
from kafkalite.interceptors import AttemptInfo, SendInfo
from kafkalite.tasks import Tasks
from tests.unit.tasks.kit import declare

user = contextvars.ContextVar("user", default="nobody")


@pytest.fixture
def events() -> Iterator[list[Any]]:
    """The calls of an interceptor named "test", in order."""
    calls: list[Any] = []

    def on_send(send: SendInfo) -> dict[str, str]:
        calls.append(send)
        return {"trace": "7"}

    @contextlib.contextmanager
    def around_attempt(attempt: AttemptInfo) -> Iterator[None]:
        token = user.set("anonymous")
        try:
            yield
        except ZeroDivisionError:
            calls.append(("raised", attempt.number, attempt.task_headers))  # It tries to suppress the exception.
        finally:
            user.reset(token)

    def on_failure(attempt: AttemptInfo, error: BaseException) -> None:
        calls.append(("failed", attempt.number, type(error), user.get()))

    interceptors.add("test", on_send=on_send, around_attempt=around_attempt, on_failure=on_failure)
    yield calls
    interceptors.remove("test")


def divide_for_alice() -> float:
    user.set("alice")
    return 1 / 0


def test_a_task_is_sent_once_and_fails_once_in_the_context_of_its_last_attempt(app: Tasks, events: list[Any]) -> None:
    result = declare(app, divide_for_alice, retries=1, backoff=0).enqueue()

    app.run_due()

    headers = (("trace", b"7"),)
    assert result.status == "FAILED"
    assert events == [
        SendInfo("default", 1, result.state.name, result.id),
        ("raised", 1, headers),
        ("raised", 2, headers),
        ("failed", 2, ZeroDivisionError, "alice"),
    ]
    assert user.get() == "nobody"


def test_a_canceled_task_is_not_a_failure(app: Tasks, events: list[Any]) -> None:
    result = declare(app, divide_for_alice).enqueue()

    result.cancel()
    app.run_due()

    assert [type(event) for event in events] == [SendInfo]


@pytest.mark.parametrize("stage", ["call", "enter", "exit"])
def test_a_failing_interceptor_does_not_fail_the_task(
    app: Tasks, events: list[Any], stage: str, caplog: pytest.LogCaptureFixture
) -> None:
    @contextlib.contextmanager
    def failing_block() -> Iterator[None]:
        assert stage != "enter"
        yield
        assert stage != "exit"

    def around_attempt(_: AttemptInfo) -> Any:
        assert stage != "call"
        return failing_block()

    interceptors.add("test", around_attempt=around_attempt)
    result = declare(app, lambda: 5).enqueue()

    app.run_due()

    assert result.get() == 5
    assert re.search(r"around_attempt .*'test' failed", caplog.text)


def test_each_logged_failure_has_its_exception(app: Tasks, caplog: pytest.LogCaptureFixture) -> None:
    declare(app, lambda: 1 / 0, retries=1, backoff=0).enqueue()

    app.run_due()

    failures = [record for record in caplog.records if record.levelno >= logging.WARNING]
    assert [record.levelname for record in failures] == ["WARNING", "ERROR"]
    assert [record.exc_info and record.exc_info[0] for record in failures] == [ZeroDivisionError] * 2
