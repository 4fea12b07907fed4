"""The log of a long-running command on standard error, as text or as JSON lines.

For JSON, `sys.stderr` is replaced, so that prints, warnings and other log handlers produce JSON too. Worker processes
use this module, so it must not import the command line.
"""

import contextlib
import io
import json
import logging
import re
import sys
import threading
from collections.abc import Iterator
from datetime import UTC, datetime
from typing import Any, BinaryIO, Final, TextIO

from kafkalite.runtime.log import log_text

FORMAT: Final = "[%(asctime)s] [PID %(process)d] [%(name)s] [%(levelname)s] %(message)s"
MAX_PENDING: Final = 1 << 16
"""An unfinished line is held back until it has this many characters."""
_SECRETS: Final = (
    # The password in `scheme://user:password@host`. Digits before a slash are a port instead.
    (re.compile(r"(://[^\s/:@]{0,256}:)(?!\d{1,5}/)\S{1,1024}@"), r"\1***@"),
    # The value of a URL's parameter whose name suggests a secret.
    (re.compile(r"(?i)([?&;][\w.-]{0,64}(?:password|secret|jaas)[\w.-]{0,64}=)[^\s'\"]+"), r"\1***"),
    # The body of a private key in PEM format, even if its end is cut off.
    (re.compile(r"(?s)(-----BEGIN [A-Z ]{0,32}PRIVATE KEY-----).*?(?=-----END|\Z)"), r"\1***"),
)
_STANDARD_ATTRIBUTES: Final = {*vars(logging.makeLogRecord({})), "message", "asctime"}


def redacted(text: str) -> str:
    """Hide private keys, and the passwords in URLs."""
    for pattern, replacement in _SECRETS:
        text = pattern.sub(replacement, text)
    return text


class TextFormatter(logging.Formatter):
    """Escapes control characters, because a message may quote a record."""

    def format(self, record: logging.LogRecord) -> str:
        text = super().format(record)

        # An exception without frames is a single line, which is omitted if it only repeats the message.
        if record.exc_text and "\n" not in record.exc_text:
            _, _, error_message = record.exc_text.partition(": ")
            if error_message and error_message in record.message:
                text = text.removesuffix(f"\n{record.exc_text}")
        return log_text(redacted(text))


class _JsonFormatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        fields: dict[str, Any] = {
            "time": datetime.fromtimestamp(record.created, UTC).isoformat(timespec="milliseconds"),
            "level": record.levelname.lower(),
            "logger": record.name,
            "pid": record.process,
            "message": redacted(record.getMessage()),
        }
        if record.exc_info:
            fields["exception"] = redacted(record.exc_text or self.formatException(record.exc_info))

        # The other attributes come from the `extra` argument of the logging call.
        for name, value in vars(record).items():
            if name not in _STANDARD_ATTRIBUTES:
                json_value = value if isinstance(value, int | None) else redacted(str(value))
                fields.setdefault(name, json_value)
        return json.dumps(fields)


class _JsonHandler(logging.StreamHandler[TextIO]):
    def handleError(self, record: logging.LogRecord) -> None:  # noqa: N802  (the standard library's name)
        """Report a bad logging call. A failed write is dropped: its report would come back to this handler."""
        if not isinstance(sys.exception(), OSError) and not self.stream.closed:
            super().handleError(record)


class _JsonStream(io.TextIOBase):
    """Replaces `sys.stderr`, and turns the lines that are written to it into log records."""

    encoding = "utf-8"

    def __init__(self, stream: TextIO) -> None:
        self.stream = stream
        self.handler = _JsonHandler(stream)
        self.handler.setFormatter(_JsonFormatter())
        self._pending = threading.local()
        """Its `text` is the unfinished line of each thread."""

    @property
    def buffer(self) -> BinaryIO:
        return self.stream.buffer

    def fileno(self) -> int:
        return self.stream.fileno()

    def writable(self) -> bool:
        return True

    def write(self, text: str) -> int:
        """Log the complete lines of the text. The rest waits for its line break, up to `MAX_PENDING` characters."""
        lines = getattr(self._pending, "text", "") + text
        if len(lines) < MAX_PENDING:
            lines, _, unfinished_line = lines.rpartition("\n")
        else:
            unfinished_line = ""
        self._pending.text = unfinished_line

        if lines.strip():
            self.emit("stderr", logging.WARNING, lines)
        return len(text)

    def close(self) -> None:
        """Log the calling thread's unfinished line. The real standard error stays open."""
        self.write("\n")

    def emit(self, name: str, level: int, text: str, error: BaseException | None = None) -> None:
        """Write one JSON line on behalf of the logger `name`, regardless of the log level."""
        exc_info = None
        if error is not None:
            exc_info = (type(error), error, error.__traceback__)
        record = logging.LogRecord(name, level, pathname="", lineno=0, msg=text, args=None, exc_info=exc_info)
        self.handler.handle(record)


def is_json() -> bool:
    """Return whether standard error is JSON."""
    return isinstance(sys.stderr, _JsonStream)


def write_json(level: int, text: str, error: BaseException | None = None) -> bool:
    """Write a message regardless of the log level. If standard error is not JSON, write nothing and return False."""
    if isinstance(sys.stderr, _JsonStream):
        sys.stderr.emit("kafkalite", level, text, error)
    return is_json()


@contextlib.contextmanager
def json_stderr() -> Iterator[None]:
    """Make standard error JSON during the block."""
    with contextlib.closing(_JsonStream(sys.stderr)) as stream, contextlib.redirect_stderr(stream):
        yield


def handler() -> logging.Handler:
    """Return a handler that writes to standard error, in its format."""
    if isinstance(sys.stderr, _JsonStream):
        return sys.stderr.handler

    text_handler = logging.StreamHandler()
    text_handler.setFormatter(TextFormatter(FORMAT))
    return text_handler


def start_worker(level: int, *, as_json: bool) -> None:
    """Set up the log of a worker process, for the rest of its life."""
    if as_json:
        sys.stderr = _JsonStream(sys.stderr)
    logging.basicConfig(level=level, handlers=[handler()])
