"""What `kafkalite serve` and `kafkalite sql --run` share: the log, and the runner of persistent queries."""

import contextlib
import logging
from collections.abc import Iterator
from typing import TYPE_CHECKING

from rich.console import Console
from rich.logging import RichHandler

from kafkalite.cli.app import CommandFailedError, printable
from kafkalite.errors import missing_extra

if TYPE_CHECKING:
    from kafkalite.sql import QueryRunner


class _Formatter(logging.Formatter):
    """Escapes control characters, because a message may quote a record."""

    def format(self, record: logging.LogRecord) -> str:
        return "\n".join(map(printable, super().format(record).split("\n")))


@contextlib.contextmanager
def showing_log(screen: Console) -> Iterator[None]:
    """Print kafkalite's log on standard error during the block."""
    handler: logging.Handler
    if screen.is_terminal:
        handler = RichHandler(console=screen, show_path=False, log_time_format="%X")
        handler.setFormatter(_Formatter("%(message)s"))
    else:
        handler = logging.StreamHandler()
        handler.setFormatter(_Formatter("%(asctime)s %(message)s"))
    logger = logging.getLogger("kafkalite")
    level = logger.level
    logging.root.addHandler(handler)
    logger.setLevel(logging.INFO)
    try:
        yield
    finally:
        logger.setLevel(level)
        logging.root.removeHandler(handler)


def query_runner_class() -> "type[QueryRunner]":
    """Import `QueryRunner`. Raises `CommandFailedError` if the extra is missing."""
    try:
        from kafkalite.sql import QueryRunner  # noqa: PLC0415  (it needs the extra)
    except ModuleNotFoundError as error:
        raise CommandFailedError(missing_extra("SQL", "sql", error)) from error
    return QueryRunner
