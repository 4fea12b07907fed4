"""Runs `traced_shop` and `failing_shop` with any interpreter, and checks what they have recorded."""

import json
import re
import shutil
from collections import Counter
from pathlib import Path
from typing import Any

from tests.kit.procs import Child

HERE = Path(__file__).parent
SECRET = "card-4242"


def run_program(python: str | Path, name: str, directory: Path, *arguments: str, status: int = 0) -> None:
    shutil.copy(HERE / name, directory)
    with Child([str(python), name, *arguments], cwd=directory) as program:
        assert program.wait(timeout=240) == status


def saved_spans(directory: Path) -> list[dict[str, Any]]:
    return [span for file in directory.glob("spans-*.json") for span in json.loads(file.read_text())]


def ancestry(spans: list[dict[str, Any]], name: str) -> list[dict[str, Any]]:
    """Return the only span with this name, after all its ancestors."""
    spans_by_id = {span["context"]["span_id"]: span for span in spans}
    (span,) = [span for span in spans if span["name"] == name]

    chain = [span]
    while span["parent_id"] is not None:
        span = spans_by_id[span["parent_id"]]
        chain.insert(0, span)
    return chain


def check_sentry_events(directory: Path) -> None:
    """Check that `failing_shop` has sent one event for each permanent failure, with its own frames and user."""
    lines = [line for file in directory.glob("events-*.jsonl") for line in file.read_text().splitlines()]
    assert not any(SECRET in line for line in lines)

    failures: Counter[tuple[str, str, str | None]] = Counter()
    for event in map(json.loads, lines):
        error = event["exception"]["values"][-1]
        source = event["tags"].get("kafkalite.task") or event["tags"]["kafkalite.group"]
        user = event.get("user", {}).get("id")
        failures[source, error["type"], user] += 1

        if source == "hang":
            assert event["fingerprint"] == ["kafkalite", "hang", "TaskTimeoutError"]
        elif source == "crashing":
            assert event["fingerprint"] == ["kafkalite", "poison", re.sub(r"\d+", "N", error["value"])]
        else:
            assert "fingerprint" not in event

        if error["type"] == "LookupError":
            assert error["value"] == (user or "nobody")
            assert error["stacktrace"]["frames"][-1]["function"] == "fail_for"
            assert event["contexts"]["kafkalite"]["attempt"] == 2

    users = [None, *(f"user-{number}" for number in range(20))]
    expected = [(source, "LookupError", user) for source in ("charge", "blocking", "async") for user in users]
    expected += [("hang", "TaskTimeoutError", None), ("crashing", "WorkerError", None)]
    expected += [("decoding", "DeserializationError", None)] * len(users)
    expected += [("stopping", "LookupError", "user-0")]
    assert failures == Counter(expected)
