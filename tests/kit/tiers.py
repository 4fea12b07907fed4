"""Chooses the cases of a run by their measured cost. CONTRIBUTING.md describes the tiers.

A *case* is a test with one value for each of its parameters. Its *backend* is what it connects to: `local`, or a remote
target of the contract suite. Two cases are *variants* of each other if they differ only in the layout of their store,
or, on a remote backend, in the API (blocking or asyncio).

    a plain run   one variant of every cheap case, and one case of each test marked `gate`
    -m quick      of those, the cheapest ones of `tests/unit`, without the optional layers
    --full        another variant of every cheap case; of the costly ones, enough to cover every pair of values
    --release     everything
    --any-cost    like a plain run, as if every case were cheap

The costs come from `tests/costs.txt`. A test that it does not list is quick.
"""

import functools
import hashlib
import itertools
from collections import Counter, defaultdict
from collections.abc import Callable, Hashable, Iterable
from pathlib import Path
from typing import Final

import pytest

from tests.kit.measured_costs import LOCAL, QUICK_LIMIT_S, backend_of, is_beyond_the_gate, parameters_of, subject_of

GATE_LIMIT_S: Final = 0.5
"""A case that takes less time than this is cheap."""

UNIT_TESTS: Final = Path(__file__).parents[1] / "unit"
OPTIONAL_LAYERS: Final = ("cli", "console", "contrib", "mirror", "network", "registry", "sql")
"""Directories of `tests/unit` that are not quick, so that the README's command keeps its budget on a slow machine."""
LAYOUT_PARAMETERS: Final = frozenset({"layout", "path", "place", "suffix", "target"})
LAYOUT_VALUES: Final = ("file", "directory", "memory", "s.klite", "s", "store.klite", "store", "store/", ".klite", "")
"""Tests also use those names for other things, such as a URL's path. So a layout is recognized by its value too."""
SIMILAR_BACKENDS: Final = {"replicated": "served", "kafka": "plain"}
"""A client treats the backends of each pair alike, because only the first pair has kafkalite's extension APIs."""

Cases = list[pytest.Item]
Rank = Callable[[pytest.Item], tuple[int, ...]]
"""A sort key. Among cases that serve equally well, the first in this order is chosen."""
Choice = tuple[Hashable, ...]
"""The names and values that one `parametrize`, or one fixture with parameters, has given to a case."""


class Tiers:
    """Assigns the collected cases to tiers."""

    def __init__(self, costs: dict[str, float]) -> None:
        self._costs = costs

    def is_quick(self, case: pytest.Item) -> bool:
        """Return whether the README's command runs this case, provided that the gate has it."""
        return may_be_quick(case.path) and self._cost_s(case) < QUICK_LIMIT_S

    def gate(self, cases: Cases) -> set[pytest.Item]:
        """Return the cases of a plain run. They are the same in every run."""
        chosen_cases = set[pytest.Item]()
        for test_cases in _group_by_test(case for case in cases if not is_beyond_the_gate(case)):
            variants = _choose_variants(test_cases, lambda case: (_random_number(case, seed=0),))
            chosen_cases.update(case for case in variants if self._is_cheap(case))

            marked_cases = [case for case in variants if case.get_closest_marker("gate") and not self._is_cheap(case)]
            chosen_cases.update(marked_cases[:1])
        return chosen_cases

    def full(self, cases: Cases, seed: int) -> set[pytest.Item]:
        """Return the cases of a full run. It prefers the variants that the gate omits, and each seed chooses others."""
        gate_cases = self.gate(cases)

        def rank(case: pytest.Item) -> tuple[int, ...]:
            # A store in memory exercises the least code, and the gate has enough of those.
            return case in gate_cases, _layout_of(case) == "memory", _random_number(case, seed)

        chosen_cases = set[pytest.Item]()
        for test_cases in _group_by_test(case for case in cases if not case.get_closest_marker("release")):
            cheap_cases = [case for case in test_cases if self._is_cheap(case)]
            chosen_cases.update(_choose_variants(cheap_cases, rank))

            costly_cases = [case for case in test_cases if not self._is_cheap(case)]
            chosen_cases.update(_cover_pairs(costly_cases, rank))
        return chosen_cases

    def _is_cheap(self, case: pytest.Item) -> bool:
        return self._cost_s(case) < GATE_LIMIT_S and not is_beyond_the_gate(case)

    def _cost_s(self, case: pytest.Item) -> float:
        return self._costs.get(subject_of(case), 0)


@functools.cache
def may_be_quick(path: Path) -> bool:
    """Return whether a file or a directory has unit tests of the core library."""
    is_optional = any(path.is_relative_to(UNIT_TESTS / layer) for layer in OPTIONAL_LAYERS)
    return path.is_relative_to(UNIT_TESTS) and not is_optional


def _group_by_test(cases: Iterable[pytest.Item]) -> Iterable[Cases]:
    cases_by_test = defaultdict[str, Cases](list)
    for case in cases:
        test_id, _, _ = case.nodeid.partition("[")
        cases_by_test[test_id].append(case)
    return cases_by_test.values()


def _random_number(case: pytest.Item, seed: int) -> int:
    """Return a number that all of xdist's workers agree on."""
    return int.from_bytes(hashlib.sha256(f"{seed} {case.name}".encode()).digest())


def _choose_variants(cases: Cases, rank: Rank) -> Cases:
    """Return one variant of each of a test's cases, in the order of the cases."""
    variants_by_case = defaultdict[tuple[Hashable, ...], Cases](list)
    for case in cases:
        variants_by_case[backend_of(case), *_choices(case)].append(case)
    return [min(variants, key=rank) for variants in variants_by_case.values()]


def _cover_pairs(cases: Cases, rank: Rank) -> Cases:
    """Return a few of a test's cases, in which each value of a parameter meets each value of every other one."""
    pairs_by_case = {case: _pairs_of(case) for case in sorted(cases, key=rank)}
    missing_pairs = set[tuple[Choice, ...]]().union(*pairs_by_case.values())

    uses_by_layout = Counter[object]()

    def merit(case: pytest.Item) -> tuple[int, ...]:
        # No case is added for the sake of its layout, but the layouts on a disk take turns.
        layout = _layout_of(case)
        return len(pairs_by_case[case] & missing_pairs), layout != "memory", -uses_by_layout[layout]

    chosen_cases = []
    while missing_pairs:
        best_case = max(pairs_by_case, key=merit)
        missing_pairs -= pairs_by_case.pop(best_case)
        uses_by_layout[_layout_of(best_case)] += 1
        chosen_cases.append(best_case)
    return chosen_cases


def _pairs_of(case: pytest.Item) -> set[tuple[Choice, ...]]:
    """Return what a case covers. Each backend needs a case, but only one of two similar backends meets each value."""
    backend = backend_of(case)
    kind_of_backend = SIMILAR_BACKENDS.get(backend, backend)

    pairs: set[tuple[Choice, ...]] = set(itertools.combinations([(kind_of_backend,), *_choices(case)], 2))
    pairs.add(((backend,),))
    return pairs


def _choices(case: pytest.Item) -> list[Choice]:
    """Return the parameters that a case has in common with its variants, apart from the backend."""
    parameters = parameters_of(case)
    backend = backend_of(case)

    choices: list[Choice] = []
    for names in _parameter_groups(case):
        is_layout = len(names) == 1 and _is_layout(names[0], parameters[names[0]])
        is_remote_api = names == ["connect"] and backend != LOCAL
        is_remote_target = names == ["target"] and backend != LOCAL
        if is_layout:
            # All layouts count as one value. The parameter may have others too, such as a server.
            choices.append((*names, "any layout"))
        elif not (is_remote_api or is_remote_target):
            # Values are compared by identity, because they may not be hashable.
            identities = [id(parameters[name]) for name in names]
            choices.append((*names, *identities))
    return choices


def _parameter_groups(case: pytest.Item) -> list[list[str]]:
    """Return the names of a case's parameters. Those of one `parametrize` stay together: a table's row is one value."""
    groups = []
    for marker in case.iter_markers("parametrize"):
        names = marker.args[0]
        if isinstance(names, str):
            names = names.split(",")
        groups.append([name.strip() for name in names])

    grouped_names = set(itertools.chain.from_iterable(groups))
    fixture_names = [name for name in parameters_of(case) if name not in grouped_names]
    return groups + [[name] for name in fixture_names]


def _layout_of(case: pytest.Item) -> object:
    """Return the value of a case's layout parameter, or `None`."""
    for name, value in parameters_of(case).items():
        if _is_layout(name, value):
            return value
    return None


def _is_layout(name: str, value: object) -> bool:
    return name in LAYOUT_PARAMETERS and isinstance(value, str) and value in LAYOUT_VALUES
