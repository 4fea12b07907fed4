"""The recordings of `tests.kit.differential` match Apache Kafka's responses. REWRITE=1 regenerates them."""

import os
from pathlib import Path

import pytest

from tests.kit.apache_kafka import apache_kafka
from tests.kit.differential import suite


@pytest.mark.timeout(900)
@pytest.mark.needs("java", "mvn")
def test_the_recordings_are_kafkas_responses(tmp_path: Path) -> None:
    with apache_kafka(tmp_path, 1, *suite.KAFKA_SETTINGS, version=suite.KAFKA) as broker:
        host, port = broker.bootstrap.split(":")
        kafka_responses = suite.on_kafka((host, int(port)), suite.SCENARIOS)
        # Kafka verifies concurrent transactions in one batch, and chooses all error codes by one request's version.
        for name in kafka_responses:
            if not os.environ.get("REWRITE") and suite.differences(name, suite.recorded(name), kafka_responses[name]):
                kafka_responses |= suite.on_kafka((host, int(port)), [name])
    if os.environ.get("REWRITE"):
        for name, responses in kafka_responses.items():
            suite.record(name, responses)
    assert [
        line
        for name in kafka_responses
        for line in suite.differences(name, suite.recorded(name), kafka_responses[name])
    ] == []
