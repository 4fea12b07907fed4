"""Every difference from Apache Kafka has an entry, and the page about differences shows them. REWRITE=1 renews it."""

import os
from pathlib import Path

from kafkalite.network.server.apis import ENDPOINTS
from tests.kit.differential import suite
from tests.kit.differential.known import KNOWN, Reason, explanation
from tests.project.reference import clients_section

PAGE = Path(__file__).parents[2] / "docs/reference/differences.md"
MARK = "<!-- The rest is generated from tests/kit/differential/known.py and tests/integration/clients/table.py. -->\n"
FIRST_EXTENSION = 10_000


def test_every_difference_has_an_entry_and_every_entry_a_difference() -> None:
    entries = {line: explanation(line) for line in suite.expected_differences()}
    assert [line for line, entry in entries.items() if entry is None] == []
    assert [difference.pattern for difference in KNOWN if difference not in entries.values()] == []
    assert {line.split()[0] for line in entries} <= suite.SCENARIOS.keys()


def test_every_advertised_version_of_every_api_is_compared() -> None:
    assert {file.stem for file in suite.RECORDINGS.glob("*.txt")} == suite.SCENARIOS.keys()
    compared = {tuple(label.split()[:2]) for name in suite.SCENARIOS for label in suite.recorded(name)}
    advertised = {
        (entry.api.request.__name__.removesuffix("Request"), f"v{version}")
        for key, entry in ENDPOINTS.items()
        for version in range(entry.api.first, entry.api.last + 1)
        if key < FIRST_EXTENSION
    }
    assert advertised - compared == set()


def test_the_page_shows_the_entries() -> None:
    lines = suite.expected_differences()
    count = sum(len(suite.recorded(name)) for name in suite.SCENARIOS)
    differing = len({tuple(line.split(" | ")[:2]) for line in lines})
    parts = [f"\nOf {count:,} responses, {count - differing:,} are equal in every field.\n"]
    for reason in Reason:
        rows = []
        for difference in (difference for difference in KNOWN if difference.reason is reason):
            responses = {tuple(line.split(" | ")[:2]) for line in lines if explanation(line) is difference}
            rows.append(f"| {difference.kafka} | {difference.kafkalite} | {len(responses)} |\n")
        if rows:
            parts += [f"\n## {reason}\n\n| Apache Kafka | kafkalite | Responses |\n|---|---|--:|\n", *rows]
    expected = PAGE.read_text().partition(MARK)[0] + MARK + "".join(parts) + f"\n{clients_section()}"
    if os.environ.get("REWRITE"):
        PAGE.write_text(expected)
    assert PAGE.read_text() == expected
