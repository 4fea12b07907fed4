"""A worker's log record is treated like one of the program's own."""

import logging
import pickle
from collections.abc import Iterator
from types import SimpleNamespace
from typing import Any

import pytest

from kafkalite.workers import forwarded_logs
from kafkalite.workers.log_writer import LogWriter
from kafkalite.workers.messages import ForwardedLog


@pytest.fixture
def logger() -> Iterator[logging.Logger]:
    logger = logging.getLogger("shop.billing")
    factory = logging.getLogRecordFactory()
    yield logger
    logger.filters.clear()
    logging.setLogRecordFactory(factory)
    logging.disable(logging.NOTSET)


def logged_in_worker(logger: logging.Logger, message: object, **extra: object) -> ForwardedLog:
    sent: list[ForwardedLog] = []
    link: Any = SimpleNamespace(send=sent.append)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(logging.root, "handlers", [forwarded_logs.Forwarder(link)])
        logger.warning(message, extra=extra)
    return pickle.loads(pickle.dumps(sent[0]))


def add_prefix(record: logging.LogRecord) -> bool:
    record.msg = f"billing: {record.msg}"
    return True


def test_the_record_factory_gets_the_name_and_message(logger: logging.Logger, caplog: pytest.LogCaptureFixture) -> None:
    def factory(*arguments: Any) -> logging.LogRecord:
        record = logging.LogRecord(*arguments)
        record.msg = f"{record.name}: {record.msg}"
        return record

    message = logged_in_worker(logger, "declined")
    logging.setLogRecordFactory(factory)

    forwarded_logs.write(message)

    assert caplog.messages == ["shop.billing: declined"]


def test_containers_keep_their_structure(logger: logging.Logger, caplog: pytest.LogCaptureFixture) -> None:
    forwarded_logs.write(logged_in_worker(logger, {"event": "declined"}, order={"items": [1, range(2)]}))

    (record,) = caplog.records
    assert vars(record)["msg"] == {"event": "declined"}
    assert vars(record)["order"] == {"items": [1, "range(0, 2)"]}


@pytest.mark.parametrize("worker_has_filter", [False, True])
def test_a_filter_runs_once(logger: logging.Logger, caplog: pytest.LogCaptureFixture, worker_has_filter: bool) -> None:
    if worker_has_filter:
        logger.addFilter(add_prefix)
    message = logged_in_worker(logger, "declined")
    logger.addFilter(add_prefix)

    forwarded_logs.write(message)

    assert caplog.messages == ["billing: declined"]


def test_a_disabled_level_is_not_written(logger: logging.Logger, caplog: pytest.LogCaptureFixture) -> None:
    message = logged_in_worker(logger, "declined")
    logging.disable(logging.WARNING)

    forwarded_logs.write(message)

    assert caplog.messages == []


def test_an_error_of_a_filter_is_printed(logger: logging.Logger, capsys: pytest.CaptureFixture[str]) -> None:
    message = logged_in_worker(logger, "declined")
    logger.addFilter(lambda record: vars(record)["request_id"])

    with LogWriter() as writer:
        writer.add_forwarded(message)

    assert "KeyError: 'request_id'" in capsys.readouterr().err
