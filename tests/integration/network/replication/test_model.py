"""Each rule of the replication model is needed."""

import pytest

from tests.unit.network.replication.model_kit import harm, stalls


@pytest.mark.parametrize(
    "rule",
    [
        "anybody may lead",
        "a follower cuts to what it knows as published",
        "stops waiting before etcd knows",
        "adds before it waits",
        "adds without what it found",
        "an older copy keeps its name",
        pytest.param("hosts continue with an old leader during a recovery", marks=pytest.mark.full),  # rarely does harm
        pytest.param("reads without a proof", marks=pytest.mark.full),  # as rarely
        "recovers without two hosts",
        "recovers the longest journal",
    ],
)
def test_a_broken_rule_does_harm(rule: str) -> None:
    assert harm(rule, 10_000, [""])


@pytest.mark.parametrize(
    ("rule", "scenario", "how"),
    [
        ("founds a cluster without asking its peers", "founding", "lacks what was published"),
        ("replaces a copy that is ahead", "force", "a copy lost what it had published"),
        ("an idle leader stays", "isolation", "a deposed leader keeps its clients"),
        ("replaces a host that is needed", "replacement", "depends on a replaced host"),
        ("a replaced host stays in sync", "replacement", "depends on a replaced host"),
        ("adds a replaced host", "replacement", "depends on a replaced host"),
    ],
)
def test_a_broken_rule_does_harm_in_its_scenario(rule: str, scenario: str, how: str) -> None:
    assert how in harm(rule, 10_000, [scenario])


@pytest.mark.parametrize(
    "rule", ["ignores a host that hears the leader", "takes over without an answer", "a blocked leader counts as heard"]
)
def test_a_broken_rule_of_the_pre_vote_stalls_appends(rule: str) -> None:
    assert stalls(rule, 300)[1]
