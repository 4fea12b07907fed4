"""The cost of an operation does not depend on what other code has left behind."""

import gc

import kafkalite
from tests.kit.cost import cost_of


def test_the_finalizers_of_other_objects_are_not_counted() -> None:
    with kafkalite.connect(":memory:") as store:
        cycle: list[object] = [store]
    cycle.append(cycle)
    del store
    only_reference = [cycle]
    del cycle

    def allocate() -> list[list[None]]:
        """Drop the store, and allocate enough to start collections of every generation."""
        only_reference.clear()
        return [[] for _ in range(200_000)]

    cost = cost_of(allocate)

    assert cost.calls == 0
    assert gc.isenabled()
