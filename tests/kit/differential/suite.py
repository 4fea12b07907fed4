"""Runs the scenarios, stores Kafka's responses, and compares two brokers' responses field by field."""

import asyncio
import difflib
import json
import os
import secrets
import time
from collections.abc import Callable, Iterable, Iterator, Mapping
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing
from pathlib import Path
from typing import Any, Final

import kafkalite
from tests.kit.differential import admin, every_version, groups, logs, migration, share_groups, transactions
from tests.kit.differential.probe import Probe
from tests.kit.manual_clock import ManualClock

KAFKA: Final = "4.3.2"
KAFKA_SETTINGS: Final = (
    "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer",
    "super.users=User:ANONYMOUS",
    "log.retention.ms=-1",
    "log.roll.hours=1000000",
    "group.consumer.assignment.interval.ms=0",
    "group.share.assignment.interval.ms=0",
    "group.consumer.assignor.offload.enable=false",
    "group.share.assignor.offload.enable=false",
    "share.coordinator.state.topic.num.partitions=1",
    "transaction.abort.timed.out.transaction.cleanup.interval.ms=500",
)
"""Kafka checks ACLs, keeps old records in one segment, and does its periodic work at once."""
KAFKALITE_SETTINGS: Final[Mapping[str, str | int]] = {"super.users": "User:ANONYMOUS"}
PROPAGATION_S: Final = 1.0
CONCURRENT_SCENARIOS: Final = 24
RECORDINGS: Final = Path(__file__).with_name("recordings")
DIFFERENCES: Final = RECORDINGS / "differences"
SCENARIOS: Final[Mapping[str, Callable[[Probe], None]]] = {
    name: scenario
    for module in (share_groups, groups, migration, transactions, logs, admin, every_version)
    for name, scenario in module.SCENARIOS.items()
}
LONG: Final = [name for name in SCENARIOS if "_in_" in name and not name.endswith(("_in_stable", "_in_ongoing"))]
"""The scenarios that the integration tier runs."""

Responses = Mapping[str, Any]


def on_kafka(address: tuple[str, int], names: Iterable[str]) -> dict[str, Responses]:
    """Run scenarios on one Kafka broker, concurrently, because some wait for timeouts."""

    def run(name: str) -> tuple[str, Responses]:
        with closing(Probe(address, secrets.token_hex(4), time.sleep, PROPAGATION_S)) as probe:
            SCENARIOS[name](probe)
        return name, probe.responses

    with closing(Probe(address, "", time.sleep)) as first:  # Kafka creates its internal topics on demand
        for key_type, key in enumerate(("k", "k", "g:BwcHBwcHBwcHBwcHBwcHBw:0")):
            first.call("FindCoordinator", key_type=key_type, coordinator_keys=[key])
        first.call("InitProducerId", transactional_id=None)  # takes producer id 0, which looks like a default
    with ThreadPoolExecutor(CONCURRENT_SCENARIOS) as pool:
        return dict(pool.map(run, names))


def on_kafkalite(name: str) -> Responses:
    """Run a scenario on a new server of an empty store, on a manual clock."""
    clock = ManualClock()
    with clock.installed(), kafkalite.serve(":memory:", port=0, config=KAFKALITE_SETTINGS) as server:

        def wait(seconds: float) -> None:
            expiring = server._broker.coordinator.advance_clock(lambda: clock.advance(seconds))
            asyncio.run_coroutine_threadsafe(expiring, server._loop).result()

        with closing(Probe((server.host, server.port), "0" * 8, wait)) as probe:
            SCENARIOS[name](probe)
    return probe.responses


def recorded(name: str) -> Responses:
    """Return Kafka's responses. A line has a request's label, a tab, and the response as JSON."""
    lines = (RECORDINGS / f"{name}.txt").read_text().splitlines()
    return {label: json.loads(response) for label, response in (line.split("\t") for line in lines)}


def record(name: str, responses: Responses) -> None:
    lines = [f"{label}\t{_compact(response)}\n" for label, response in responses.items()]
    (RECORDINGS / f"{name}.txt").write_text("".join(lines))


def differences(name: str, kafka: Responses, other: Responses) -> list[str]:
    """Return a line for each field that differs: `scenario | request | field | Kafka's value | the other value`."""
    return [
        f"{name} | {label.strip()} | {line}"
        for label in {**kafka, **other}
        for line in _compared("", kafka.get(label, "<absent>"), other.get(label, "<absent>"))
    ]


def _compared(path: str, kafka: Any, other: Any) -> Iterator[str]:
    if isinstance(kafka, dict) and isinstance(other, dict):
        for key in {**kafka, **other}:
            yield from _compared(f"{path}.{key}", kafka.get(key, "<default>"), other.get(key, "<default>"))
    elif isinstance(kafka, list) and isinstance(other, list) and len(kafka) == len(other):
        for pair in zip(kafka, other, strict=True):
            yield from _compared(path, *pair)
    elif kafka != other:
        yield f"{path.lstrip('.')} | {_compact(kafka)} | {_compact(other)}"


def _compact(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))


def expected_differences() -> list[str]:
    return DIFFERENCES.read_text().splitlines()


def check_kafkalite(name: str) -> None:
    """Require exactly the listed differences in a scenario. With REWRITE=1, list the ones that are found."""
    found, listed = differences(name, recorded(name), on_kafkalite(name)), expected_differences()
    own = [line for line in listed if line.startswith(f"{name} |")]
    if os.environ.get("REWRITE"):
        lines = sorted([line for line in listed if line not in own] + found, key=lambda line: line.split()[0])
        DIFFERENCES.write_text("".join(f"{line}\n" for line in lines))
        return
    changes = [line for line in difflib.ndiff(own, found) if line[0] in "+-"] if found != own else []
    assert not changes, "new (+) and fixed (-) differences, with Kafka's value first:\n" + "\n".join(changes)
