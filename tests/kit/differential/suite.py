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
from tests.kit.differential.constants import GROUP_COORDINATOR, SHARE_COORDINATOR, TRANSACTION_COORDINATOR
from tests.kit.differential.probe import SHARE_PARTITION_KEY, Probe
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
    **share_groups.SCENARIOS,
    **groups.SCENARIOS,
    **migration.SCENARIOS,
    **transactions.SCENARIOS,
    **logs.SCENARIOS,
    **admin.SCENARIOS,
    **every_version.SCENARIOS,
}
LONG: Final = [name for name in SCENARIOS if "_in_" in name and not name.endswith(("_in_stable", "_in_ongoing"))]
"""The scenarios that `tests/integration` runs: each request in each of the less common states."""

Responses = Mapping[str, Any]


def on_kafka(address: tuple[str, int], names: Iterable[str]) -> dict[str, Responses]:
    """Run scenarios on one Kafka broker, concurrently, because some wait for timeouts."""

    def run_scenario(name: str) -> tuple[str, Responses]:
        with closing(Probe(address, secrets.token_hex(4), time.sleep, PROPAGATION_S)) as probe:
            SCENARIOS[name](probe)
        return name, probe.responses

    with closing(Probe(address, "", time.sleep)) as setup:
        # Kafka creates the internal topic of each coordinator on demand.
        keys = {GROUP_COORDINATOR: "k", TRANSACTION_COORDINATOR: "k", SHARE_COORDINATOR: SHARE_PARTITION_KEY}
        for key_type, key in keys.items():
            setup.call("FindCoordinator", key_type=key_type, coordinator_keys=[key])
        # Use up producer id 0, which a probe would take for a default, and not replace by a number.
        setup.call("InitProducerId", transactional_id=None)

    with ThreadPoolExecutor(CONCURRENT_SCENARIOS) as pool:
        return dict(pool.map(run_scenario, names))


def on_kafkalite(name: str) -> Responses:
    """Run a scenario on a new server of an empty store, on a manual clock."""
    clock = ManualClock()
    with clock.installed(), kafkalite.serve(":memory:", port=0, config=KAFKALITE_SETTINGS) as server:

        def wait(seconds: float) -> None:
            expiring = server._broker.coordinator.advance_clock(lambda: clock.advance(seconds))
            asyncio.run_coroutine_threadsafe(expiring, server._loop).result()

        # The prefix is as long as those in `on_kafka`, because some responses contain the lengths of names.
        with closing(Probe((server.host, server.port), "0" * 8, wait)) as probe:
            SCENARIOS[name](probe)
    return probe.responses


def recorded(name: str) -> Responses:
    """Return Kafka's responses. A line has a request's label, a tab, and the response as JSON."""
    responses = {}
    for line in (RECORDINGS / f"{name}.txt").read_text().splitlines():
        label, response = line.split("\t")
        responses[label] = json.loads(response)
    return responses


def record(name: str, responses: Responses) -> None:
    """Replace the recording of a scenario."""
    lines = [f"{label}\t{_compact_json(response)}\n" for label, response in responses.items()]
    (RECORDINGS / f"{name}.txt").write_text("".join(lines))


def differences(name: str, kafka: Responses, other: Responses) -> list[str]:
    """Return a line for each field that differs: `scenario | request | field | Kafka's value | the other value`."""
    lines = []
    for label in {**kafka, **other}:
        fields = _differing_fields("", kafka.get(label, "<absent>"), other.get(label, "<absent>"))
        lines += [f"{name} | {label.strip()} | {field}" for field in fields]
    return lines


def _differing_fields(path: str, kafka: Any, other: Any) -> Iterator[str]:
    """Yield `field | Kafka's value | the other value` for each difference within the field at the dotted `path`."""
    if isinstance(kafka, dict) and isinstance(other, dict):
        for key in {**kafka, **other}:
            yield from _differing_fields(f"{path}.{key}", kafka.get(key, "<default>"), other.get(key, "<default>"))
    elif isinstance(kafka, list) and isinstance(other, list) and len(kafka) == len(other):
        for kafka_entry, other_entry in zip(kafka, other, strict=True):
            yield from _differing_fields(path, kafka_entry, other_entry)
    elif kafka != other:
        yield f"{path.lstrip('.')} | {_compact_json(kafka)} | {_compact_json(other)}"


def _compact_json(value: Any) -> str:
    return json.dumps(value, separators=(",", ":"))


def expected_differences() -> list[str]:
    return DIFFERENCES.read_text().splitlines()


def check_kafkalite(name: str) -> None:
    """Require exactly the listed differences in a scenario. With REWRITE=1, list the ones that are found."""
    actual_lines = differences(name, recorded(name), on_kafkalite(name))
    all_lines = expected_differences()
    expected_lines = [line for line in all_lines if line.startswith(f"{name} |")]

    if os.environ.get("REWRITE"):
        other_lines = [line for line in all_lines if line not in expected_lines]
        # Sort only by the scenario's name, which keeps its lines in the order of its requests.
        lines = sorted(other_lines + actual_lines, key=lambda line: line.split()[0])
        DIFFERENCES.write_text("".join(f"{line}\n" for line in lines))
    elif actual_lines != expected_lines:
        changes = [line for line in difflib.ndiff(expected_lines, actual_lines) if line.startswith(("+", "-"))]
        raise AssertionError("new (+) and fixed (-) differences, with Kafka's value first:\n" + "\n".join(changes))
