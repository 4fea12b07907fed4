"""The integrations with packages that conflict with those of the tests, each in an environment of its own."""

from pathlib import Path

import pytest

from tests.integration.contrib.observability_kit import ancestry, check_sentry_events, run_program, saved_spans
from tests.kit.environments import python_with


@pytest.mark.parametrize("requirement", ["sentry-sdk==2.20.0", pytest.param("sentry-sdk<3", marks=pytest.mark.release)])
def test_version_2_of_sentry_gets_the_same_events(tmp_path: Path, requirement: str) -> None:
    python = python_with(tmp_path, requirement)

    run_program(python, "failing_shop.py", tmp_path, status=1)

    check_sentry_events(tmp_path)


def test_the_instrumentation_of_confluent_kafka_finds_the_trace(tmp_path: Path) -> None:
    instrumentation = "opentelemetry-instrumentation-confluent-kafka>=0.66b1"
    python = python_with(tmp_path, "confluent-kafka", "fastapi", "httpx2", "opentelemetry-sdk", instrumentation)

    run_program(python, "traced_shop.py", tmp_path, "confluent")

    # That instrumentation links to a record's send, instead of becoming its child.
    spans = saved_spans(tmp_path)
    request, *_, send = ancestry(spans, "send shipments")
    (consumption,) = [span for span in spans if span["name"] == "shipments process"]
    (link,) = consumption["links"]
    assert request["name"] == "POST /orders"
    assert link["context"]["trace_id"] == request["context"]["trace_id"]
    assert link["context"]["span_id"] == send["context"]["span_id"]
