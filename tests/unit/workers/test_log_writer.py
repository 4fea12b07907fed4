"""A supervisor never waits for a log handler, and its backlog of records is limited."""

import logging
import threading
from collections.abc import Iterator
from contextvars import ContextVar

import pytest

from kafkalite.runtime.log import log
from kafkalite.workers import log_writer
from kafkalite.workers.log_writer import OWN_RECORD_BYTES, LogWriter

logger = log("kafkalite.workers")
request_id = ContextVar("request_id", default="")


class BlockedHandler(logging.Handler):
    """Writes nothing until it is unblocked."""

    def __init__(self) -> None:
        super().__init__()
        self.unblocked = threading.Event()
        self.messages: list[str] = []

    def emit(self, record: logging.LogRecord) -> None:
        assert self.unblocked.wait(30)
        self.messages.append(request_id.get() + record.getMessage())


@pytest.fixture
def handler(caplog: pytest.LogCaptureFixture) -> Iterator[BlockedHandler]:
    caplog.set_level(logging.INFO, logger.name)
    handler = BlockedHandler()
    logger.addHandler(handler)
    yield handler
    logger.removeHandler(handler)


def test_records_are_queued_and_written_in_order(handler: BlockedHandler) -> None:
    with LogWriter():
        logger.error("first")
        logger.info("second")
        handler.unblocked.set()

    assert handler.messages == ["first", "second"]


def test_a_handler_sees_the_context_of_the_call(handler: BlockedHandler) -> None:
    with LogWriter():
        with request_id.set("7: "):
            logger.error("declined")
        handler.unblocked.set()

    assert handler.messages == ["7: declined"]


def test_a_full_backlog_drops_information_first(handler: BlockedHandler, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(log_writer, "BEHIND_BYTES", OWN_RECORD_BYTES)
    monkeypatch.setattr(log_writer, "MAX_INFO_BYTES", OWN_RECORD_BYTES)
    monkeypatch.setattr(log_writer, "MAX_BACKLOG_BYTES", 2 * OWN_RECORD_BYTES)

    with LogWriter():
        for level in logging.INFO, logging.WARNING:
            logger.log(level, "kept")
            logger.log(level, "dropped")
        handler.unblocked.set()

    assert handler.messages[:-1] == ["kept", "kept"]
    assert handler.messages[-1].startswith("the pool dropped 2 log records")
