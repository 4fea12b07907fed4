"""The rules of `model` hold, and each of them is needed."""

import random

import pytest

from tests.default.cluster.model import World

STEPS = 400


def harm(broken: str, worlds: int) -> str:
    """Simulate worlds until one comes to harm; return how."""
    for seed in range(worlds):
        world = World(random.Random(seed), broken)
        try:
            for _ in range(STEPS):
                world.step()
        except AssertionError as error:
            return str(error)
    return ""


@pytest.mark.parametrize("worlds", [200, pytest.param(50_000, marks=pytest.mark.full)])
def test_rules_hold(worlds: int) -> None:
    assert harm("", worlds) == ""


@pytest.mark.parametrize(
    "rule",
    [
        "anybody may lead",
        "a follower cuts to what it knows as published",
        "stops waiting before etcd knows",
        "adds before it waits",
        "adds without what it found",
        "an older copy keeps its name",
        pytest.param("hosts go on with an old leader during a recovery", marks=pytest.mark.full),  # rarely does harm
        "recovers without two hosts",
        "recovers the longest journal",
    ],
)
def test_a_broken_rule_does_harm(rule: str) -> None:
    assert harm(rule, 10_000)
