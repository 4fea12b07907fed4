"""Which cases each tier chooses, and how their costs are recorded, on a small suite of its own."""

import itertools

import pytest

from tests.kit.measured_costs import Recorder, read_costs, write_costs
from tests.kit.tiers import Tiers

pytest_plugins = ["pytester"]

SUITE = """
import pytest
from pytest import mark

@mark.parametrize("layout", ["file", "directory"])
@mark.parametrize("size", [1, 2])
def test_layouts(layout, size): pass

@mark.parametrize("path", ["/subjects", "/config"])
def test_urls(path): pass

@mark.parametrize("target", ["file", "memory", "served", pytest.param("kafka", marks=mark.full)])
@mark.parametrize("connect", ["blocking", "asyncio"])
def test_contract(target, connect): pass

@mark.parametrize("a", "012")
@mark.parametrize("b", "012")
@mark.parametrize("c", "012")
def test_product(a, b, c): pass

@mark.parametrize("layout", ["file", "directory", "memory"])
@mark.parametrize("size", [1, 2])
def test_costly_layouts(layout, size): pass

@mark.full
@mark.parametrize("target", ["served", "replicated", "plain", "kafka"])
@mark.parametrize("size", [1, 2, 3])
def test_backends(target, size): pass

@mark.full
@mark.parametrize("place", ["file", "bucket"])
def test_places(place): pass

@mark.parametrize("a, b, c", ["000", "011", "101", "110", "111"])
def test_table(a, b, c): pass

@mark.gate
@mark.parametrize("kills", [1, 2])
def test_kills(kills): pass

@mark.release
def test_long(): pass
"""
COSTS = {f"test_suite.py::{name}": 5.0 for name in ("test_product", "test_costly_layouts", "test_table", "test_kills")}


@pytest.fixture
def cases(pytester: pytest.Pytester) -> list[pytest.Item]:
    pytester.makeini("[pytest]\nmarkers =\n full\n gate\n release\naddopts = --import-mode=importlib")
    collected_cases, _ = pytester.inline_genitems(pytester.makepyfile(test_suite=SUITE))
    return collected_cases


def values(cases: set[pytest.Item], test: str, *names: str) -> list[tuple[object, ...]]:
    """Return the values of some parameters in the cases of a test, sorted."""
    test_cases = [case for case in cases if case.originalname == test]
    return sorted(tuple(case.callspec.params[name] for name in names) for case in test_cases)


def test_the_gate_has_every_cheap_case_in_one_layout(cases: list[pytest.Item]) -> None:
    gate = Tiers(COSTS).gate(cases)

    assert values(gate, "test_layouts", "size") == [(1,), (2,)]
    assert values(gate, "test_urls", "path") == [("/config",), ("/subjects",)]


def test_the_gate_has_both_apis_on_a_local_store_and_one_on_a_server(cases: list[pytest.Item]) -> None:
    gate = Tiers(COSTS).gate(cases)

    variants = values(gate, "test_contract", "target", "connect")
    assert sorted(api for target, api in variants if target in ("file", "memory")) == ["asyncio", "blocking"]
    assert [target for target, _ in variants if target in ("served", "kafka")] == ["served"]


def test_a_backend_has_its_own_cost(cases: list[pytest.Item]) -> None:
    gate = Tiers({"test_suite.py::test_contract on served": 5}).gate(cases)

    targets = values(gate, "test_contract", "target")
    assert len(targets) == 2
    assert ("served",) not in targets


def test_the_gate_has_a_costly_case_only_for_a_marked_test(cases: list[pytest.Item]) -> None:
    gate = Tiers(COSTS).gate(cases)

    assert values(gate, "test_product") == []
    assert values(gate, "test_kills", "kills") == [(1,)]


@pytest.mark.parametrize("run_seed", [0, 1, 2])
def test_the_full_run_has_the_layouts_that_the_gate_omits(cases: list[pytest.Item], run_seed: int) -> None:
    tiers = Tiers(COSTS)

    both_runs = tiers.gate(cases) | tiers.full(cases, run_seed)

    assert len(values(both_runs, "test_layouts")) == 4


@pytest.mark.parametrize("run_seed", [0, 1, 2])
def test_the_full_run_covers_every_pair_of_a_costly_product(cases: list[pytest.Item], run_seed: int) -> None:
    full = Tiers(COSTS).full(cases, run_seed)

    assert len(values(full, "test_product")) <= 14
    for names in itertools.combinations("abc", 2):
        assert len(set(values(full, "test_product", *names))) == 9


@pytest.mark.parametrize("run_seed", range(5))
def test_the_costly_cases_of_a_test_take_turns_on_the_disk(cases: list[pytest.Item], run_seed: int) -> None:
    full = Tiers(COSTS).full(cases, run_seed)

    assert values(full, "test_costly_layouts", "layout") == [("directory",), ("file",)]


@pytest.mark.parametrize("run_seed", range(5))
def test_similar_backends_share_the_costly_cases(cases: list[pytest.Item], run_seed: int) -> None:
    full = Tiers(COSTS).full(cases, run_seed)

    chosen = values(full, "test_backends", "target", "size")
    assert {target for target, _ in chosen} == {"served", "replicated", "plain", "kafka"}
    assert sorted(size for target, size in chosen if target in ("served", "replicated")) == [1, 2, 3]
    assert sorted(size for target, size in chosen if target in ("plain", "kafka")) == [1, 2, 3]


def test_a_value_that_is_no_layout_does_not_replace_the_layouts(cases: list[pytest.Item]) -> None:
    full = Tiers(COSTS).full(cases, seed=1)

    assert values(full, "test_places", "place") == [("bucket",), ("file",)]


def test_the_full_run_has_every_row_of_a_table_and_every_backend(cases: list[pytest.Item]) -> None:
    full = Tiers(COSTS).full(cases, seed=1)

    assert len(values(full, "test_table")) == 5
    assert values(full, "test_kills", "kills") == [(1,), (2,)]
    assert values(full, "test_contract", "target").count(("kafka",)) == 1
    assert values(full, "test_long") == []


def test_recording_replaces_only_the_costs_of_tests_that_passed(pytester: pytest.Pytester) -> None:
    class Stopwatch:
        """Gives each of a case's three phases the duration that is its parameter."""

        @pytest.hookimpl(wrapper=True)
        def pytest_runtest_makereport(self, item):
            report = yield
            report.duration = item.callspec.params["seconds"]
            return report

    pytester.makepyfile(
        test_suite="""
        from pytest import mark

        @mark.parametrize("seconds", [0.5, 1.5])
        def test_slower(seconds): pass

        @mark.parametrize("seconds", [0.001])
        def test_faster(seconds): pass

        @mark.parametrize("seconds", [0.001])
        def test_failing(seconds): assert False
        """
    )
    path = pytester.path / "costs.txt"
    write_costs({f"test_suite.py::test_{name}": 9 for name in ("faster", "failing", "absent")}, path)

    pytester.inline_run("--import-mode=importlib", plugins=[Recorder(path), Stopwatch()])

    assert read_costs(path) == {
        "test_suite.py::test_absent": 9,
        "test_suite.py::test_failing": 9,
        "test_suite.py::test_slower": 3,
    }
