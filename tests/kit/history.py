"""Histories: the requests of several processes and their results, recorded outside the store.

Each process records its operations in a file of its own: one line before a request, and one after the response. Each
line has the time of a clock that all processes of the machine share:

    recorder = Recorder(path, client=7)
    number = recorder.writes(parts=3)                    three records, named (7, number, 0) to (7, number, 2)
    recorder.acknowledged(number, [("t/0", 12, 15)])     or .refused(number, actual), .unknown(number, why)
    number = recorder.reads()
    recorder.saw(number, {"t/0": (12, names)}, ends={"t/0": 15})

A process may be killed at any moment. A request without a response may or may not have taken effect, and a torn last
line is ignored. `load` reads such a file, and `serial.judge` decides whether a store that executes one operation at a
time could have given all these responses.
"""

import json
import os
import threading
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, Final, Literal, NamedTuple, Self

from kafkalite.system import clock

NEVER: Final = 2**63 - 1
"""The end time of an operation whose outcome is unknown."""

Log = str
"""One partition, as `log_name` writes it."""
Name = tuple[int, int, int]
"""Identifies a record by its client, the number of its write, and its index (*part*) within that write."""
Run = tuple[int, Sequence[Name]]
"""An offset, and the consecutive records that were read from there."""


# Records that say who wrote them


def log_name(topic: str, partition: int) -> Log:
    """Return the name of a partition in a history."""
    return f"{topic}/{partition}"


def value_of(client: int, number: int, part: int, parts: int, size: int) -> bytes:
    """Return a value that repeats its record's name. It has `size` bytes, or more if the name needs them."""
    label = b"%d %d %d %d " % (client, number, part, parts)
    repeated = label * (size // len(label) + 1)
    return repeated[: max(size, len(label))]


def name_of(value: bytes | None) -> Name:
    """Return the name in a value. Raises `ValueError` if the value is not from `value_of`, or was altered."""
    value = value or b""
    try:
        client, number, part, parts = map(int, value.split(b" ", 4)[:4])
    except ValueError:
        raise ValueError(f"not a value of a history: {value[:40]!r}") from None
    if value != value_of(client, number, part, parts, len(value)):
        raise ValueError(f"an altered value: {value[:40]!r}…")
    return client, number, part


# What is recorded


@dataclass(slots=True)
class Write:
    """A client's attempt to append `parts` records, in one commit if `is_atomic`, and its outcome.

    `ranges` are the acknowledged (log, first offset, end offset), which an atomic write fills exactly. A conditional
    write has the (log, end offset) that it `expected`. If it was refused, `actual` is the end that the store reported.
    """

    client: int
    number: int
    parts: int
    began: int
    ended: int = NEVER
    is_atomic: bool = True
    outcome: Literal["unknown", "acknowledged", "refused"] = "unknown"
    ranges: Sequence[tuple[Log, int, int]] = ()
    expected: tuple[Log, int] | None = None
    actual: int | None = None

    def names(self) -> list[Name]:
        """Return the names of this write's records."""
        return [(self.client, self.number, part) for part in range(self.parts)]

    def __str__(self) -> str:
        return f"write {self.number} of client {self.client}, {self.outcome}"


@dataclass(slots=True)
class Read:
    """What a client has read: consecutive records and end offsets, by log, all as of one moment.

    A read of a `reader` with a name continues where that reader's last one ended.
    """

    client: int
    number: int
    began: int
    ended: int
    seen: Mapping[Log, Run] = field(default_factory=dict)
    ends: Mapping[Log, int] = field(default_factory=dict)
    reader: str = ""

    def __str__(self) -> str:
        return f"read {self.number} of client {self.client}"


class Recorder:
    """Records one client's history; safe to use from several threads. `path` is only appended to."""

    def __init__(self, path: Path, client: int) -> None:
        self.client = client
        self._fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_APPEND | getattr(os, "O_BINARY", 0), 0o600)
        self._number = 0
        self._lock = threading.Lock()

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        self.close()

    def writes(self, parts: int, *, is_atomic: bool = True, expected: tuple[Log, int] | None = None) -> int:
        """Record that the client is about to append `parts` records, and return the write's number."""
        return self._begin("write", parts=parts, is_atomic=is_atomic, expected=expected)

    def acknowledged(self, number: int, ranges: Sequence[tuple[Log, int, int]]) -> None:
        """Record that a write was stored in these ranges of (log, first offset, end offset)."""
        self._end(number, outcome="acknowledged", ranges=ranges)

    def refused(self, number: int, actual: int) -> None:
        """Record that a conditional write was refused, because its log ended at `actual`."""
        self._end(number, outcome="refused", actual=actual)

    def unknown(self, number: int, why: str) -> None:
        """Record that a write raised an error, and may or may not have been stored."""
        self._end(number, outcome="unknown", why=why)

    def reads(self) -> int:
        """Record that the client is about to read, and return the read's number."""
        return self._begin("read")

    def saw(
        self, number: int, seen: Mapping[Log, Run], *, ends: Mapping[Log, int] | None = None, reader: str = ""
    ) -> None:
        """Record the result of a read: its records, and the end offsets of logs."""
        encoded = {log: [start, _format_names(names)] for log, (start, names) in seen.items()}
        self._end(number, seen=encoded, ends=ends or {}, reader=reader)

    def annotate(self, event: str, **details: object) -> None:
        """Record any other event, such as a fault. `load` returns it as an `Annotation`."""
        self._write({"annotation": event, **details})

    def close(self) -> None:
        os.close(self._fd)

    def _begin(self, kind: str, **details: object) -> int:
        with self._lock:
            self._number += 1
            number = self._number
        self._write({"begin": kind, "client": self.client, "number": number, "began": clock.boot_ns(), **details})
        return number

    def _end(self, number: int, **answer: object) -> None:
        self._write({"end": number, "ended": clock.boot_ns(), **answer})

    def _write(self, entry: Mapping[str, object]) -> None:
        line = json.dumps(entry).encode() + b"\n"
        written = os.write(self._fd, line)
        assert written == len(line), f"{written} of {len(line)} bytes were written: is the disk full?"


class Annotation(NamedTuple):
    """What a client recorded besides its operations."""

    event: str
    details: Mapping[str, Any]


def load(path: Path) -> Iterator[Write | Read | Annotation]:
    """Yield the operations of one client in the order of their responses, and then the writes without a response."""
    unanswered: dict[int, dict[str, Any]] = {}
    with path.open("rb") as lines:
        for line in lines:
            if not line.endswith(b"\n"):
                break  # The client was killed while it wrote this line.
            entry = json.loads(line)
            if "begin" in entry:
                unanswered[entry["number"]] = entry
            elif "end" in entry:
                yield _operation(unanswered.pop(entry["end"]), entry)
            else:
                yield Annotation(entry.pop("annotation"), entry)

    for request in unanswered.values():
        if request["begin"] == "write":
            yield _operation(request, {})


def _operation(request: Mapping[str, Any], response: Mapping[str, Any]) -> Write | Read:
    """Combine the two lines of an operation. `response` is empty for a write that has none."""
    if request["begin"] == "read":
        return Read(
            client=request["client"],
            number=request["number"],
            began=request["began"],
            ended=response["ended"],
            seen={log: (start, _parse_names(names)) for log, (start, names) in response["seen"].items()},
            ends=response["ends"],
            reader=response["reader"],
        )

    outcome = response.get("outcome", "unknown")
    ended = NEVER if outcome == "unknown" else response["ended"]
    expected = tuple(request["expected"]) if request["expected"] else None
    return Write(
        client=request["client"],
        number=request["number"],
        parts=request["parts"],
        began=request["began"],
        ended=ended,
        is_atomic=request["is_atomic"],
        outcome=outcome,
        ranges=[(log, start, end) for log, start, end in response.get("ranges", ())],
        expected=expected,
        actual=response.get("actual"),
    )


def _format_names(names: Sequence[Name]) -> str:
    return " ".join(f"{client}.{number}.{part}" for client, number, part in names)


def _parse_names(text: str) -> list[Name]:
    triples = (word.split(".") for word in text.split())
    return [(int(client), int(number), int(part)) for client, number, part in triples]
