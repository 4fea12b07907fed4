"""Generates the source of short programs that write, read, consume and commit, in and around transactions.

A program is a few `steps`, usually one of the `stages`, and more steps. It follows the guides, except for the mistakes
that it encloses in `with model.raises(…):`. Those write the value 0, which the model never expects. It calls `point()`
wherever it may fail. Its lines are written for asyncio, and the blocking version drops `async` and `await`.

Outputs have keys that nothing deletes.
"""

import random
import re
from dataclasses import dataclass

from tests.integration.stress.programs.draft import AN_HOUR_MS, Draft, Feature, Lines, block
from tests.integration.stress.programs.stages import Stages
from tests.integration.stress.programs.steps import FAILING_SEND, Steps


@dataclass(frozen=True)
class Program:
    """`Draft` describes the attributes."""

    source: str
    """It defines the function `main`."""
    features: frozenset[Feature]
    group_kind: str | None
    repeats_batches: bool


def generate(rng: random.Random, *, is_asyncio: bool, is_served: bool) -> Program:
    draft = Draft(rng, is_asyncio=is_asyncio, is_served=is_served)
    producers = ["producer"]
    if draft.chance(0.4):
        draft.features.add(Feature.TWO_PRODUCERS)
        producers.append("other_producer")

    steps = Steps(draft, producers)
    body = [
        "source = await store.topic(name + '-in', key=str, value=int)",
        "out = await store.topic(name + '-out', key=str, value=int)",
        *steps.some(),
        *(Stages(draft, steps).one() if draft.chance(0.9) else steps.some()),
        *steps.some(),
    ]
    if is_asyncio:
        body = _closing(draft, producers, [*body, "await asyncio.gather(*tasks)"])
    else:
        body = draft.choose([_closing, _closing, _without_closing])(draft, producers, body)

    source = "\n".join(block("async def main()", *body))
    if not is_asyncio:
        source = re.sub(r"\b(async|await) ", "", source)
    return Program(source, frozenset(draft.features), draft.group_kind, draft.repeats_batches)


def _new_producer(draft: Draft) -> str:
    # Awaiting a send does not cut its linger time short.
    long_linger_ms = 10 if draft.is_asyncio else AN_HOUR_MS
    linger_ms = long_linger_ms if draft.chance(0.8) else 0
    return f"store.producer(linger_ms={linger_ms})"


def _closing(draft: Draft, producers: list[str], body: Lines) -> Lines:
    managers = ", ".join(f"{_new_producer(draft)} as {producer}" for producer in producers)
    return block(f"async with connect(target) as store, {managers}", *body)


def _without_closing(draft: Draft, producers: list[str], body: Lines) -> Lines:
    """The program leaves the closing to the exit of its process."""
    lines = [f"global store, unlucky, {', '.join(producers)}", "store = connect(target)"]
    lines += [f"{producer} = {_new_producer(draft)}" for producer in producers]
    lines += body

    if draft.chance(0.25):
        draft.features.add(Feature.DAEMON)
    elif draft.chance(0.3):
        draft.features.add(Feature.LOSS_AT_EXIT)
        lines += [f"unlucky = store.producer(linger_ms={AN_HOUR_MS})", *FAILING_SEND]
    return lines
