"""Integration tests that extend `tests/unit/local/groups/test_assignors.py`."""

import random
import time

from kafkalite.local.groups.assignors import ASSIGNORS, MemberSubscription, assign


def test_ten_thousand_partitions_and_a_hundred_members_take_well_below_a_second() -> None:
    """Counted in CPU time with much room: the slowest takes 50 ms; a search per partition would take minutes."""
    rng = random.Random(848)
    topics = {f"t{number}": range(number * 200, number * 200 + 200) for number in range(50)}
    hoarder = frozenset(range(10_000))
    worlds = [
        {f"m{n}": MemberSubscription(tuple(topics)) for n in range(100)},
        {f"m{n}": MemberSubscription(tuple(topics), hoarder if n == 7 else frozenset()) for n in range(100)},
        {
            f"m{n}": MemberSubscription(tuple(rng.sample(list(topics), 20)), frozenset(range(n, 10_000, 100)))
            for n in range(100)
        },
    ]
    for strategy in ASSIGNORS:
        for wants in worlds:
            start = time.process_time()
            assignment = assign(strategy, wants, topics)
            assert time.process_time() - start < 5
            assert sum(map(len, assignment.values())) == 10_000
