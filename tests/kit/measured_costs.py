"""Reads and writes `tests/costs.txt`, the measured time for one case of each test that is not quick.

    0.3 tests/unit/api/test_store.py::test_example
    2   tests/unit/contract/test_reads.py::test_example on served

A line has the mean of the test's cases in seconds, with their fixtures, and then its *subject*: the test, and the
backend if that is remote. `pytest --record-costs PATH` measures the tests in PATH, and updates their lines.
"""

import statistics
from collections import defaultdict
from collections.abc import Generator
from pathlib import Path
from typing import Any, Final

import pytest

COSTS_FILE: Final = Path(__file__).parents[1] / "costs.txt"
HEADER: Final = "# Seconds for one case, with three workers on two cores. `pytest --record-costs` writes this file."
QUICK_LIMIT_S: Final = 0.1
"""A case that takes less time than this is quick, and the file does not list its test."""

LOCAL: Final = "local"
REMOTE_BACKENDS: Final = ("served", "plain", "replicated", "kafka")
"""The remote values of the contract suite's parameter `target`."""


def parameters_of(case: pytest.Item) -> dict[str, object]:
    """Return the values of a case's parameters, by name."""
    if isinstance(case, pytest.Function) and hasattr(case, "callspec"):
        return case.callspec.params
    return {}


def backend_of(case: pytest.Item) -> str:
    """Return a case's remote target, or `LOCAL`."""
    target = parameters_of(case).get("target")
    if isinstance(target, str) and target in REMOTE_BACKENDS:
        return target
    return LOCAL


def subject_of(case: pytest.Item) -> str:
    """Return the name under which the file lists a case."""
    test_id, _, _ = case.nodeid.partition("[")
    test_id, _, _ = test_id.partition("@")  # xdist appends the name of a group

    backend = backend_of(case)
    return test_id if backend == LOCAL else f"{test_id} on {backend}"


def read_costs(path: Path = COSTS_FILE) -> dict[str, float]:
    """Return the seconds for each subject."""
    _header, *lines = path.read_text().splitlines()

    costs = {}
    for line in lines:
        seconds, subject = line.split(maxsplit=1)
        costs[subject] = float(seconds)
    return costs


def write_costs(costs: dict[str, float], path: Path = COSTS_FILE) -> None:
    """Write the subjects that are not quick. One significant digit keeps most noise out of the file's history."""
    lines = [HEADER]
    for subject, seconds in sorted(costs.items()):
        if seconds >= QUICK_LIMIT_S:
            rounded_seconds = float(f"{seconds:.1g}")
            lines.append(f"{rounded_seconds:<3g} {subject}")
    path.write_text("\n".join(lines) + "\n")


class Recorder:
    """The pytest plugin for `--record-costs`. Workers label their reports, and the main process adds them up."""

    def __init__(self, path: Path = COSTS_FILE) -> None:
        self._path = path
        self._seconds_by_subject = defaultdict[str, defaultdict[str, float]](lambda: defaultdict(float))
        self._incomplete_cases = set[str]()

    @pytest.hookimpl(wrapper=True)
    def pytest_runtest_makereport(self, item: pytest.Item) -> Generator[None, Any, Any]:
        """Label a report with its subject, unless the case never runs in the gate."""
        report = yield
        if not is_beyond_the_gate(item):
            report.cost_subject = subject_of(item)
        return report

    def pytest_runtest_logreport(self, report: pytest.TestReport) -> None:
        """Add the time of a case's setup, call or teardown."""
        subject = getattr(report, "cost_subject", None)
        if subject is None:
            return

        self._seconds_by_subject[subject][report.nodeid] += report.duration
        if not report.passed:
            # A case that failed or was skipped says nothing about the cost of one that passes.
            self._incomplete_cases.add(report.nodeid)

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """Update the file."""
        is_worker = hasattr(session.config, "workerinput")
        if is_worker:
            return

        costs = read_costs(self._path)
        for subject, seconds_by_case in self._seconds_by_subject.items():
            durations = [seconds for case, seconds in seconds_by_case.items() if case not in self._incomplete_cases]
            if durations:
                costs[subject] = statistics.mean(durations)
        write_costs(costs, self._path)


def is_beyond_the_gate(case: pytest.Item) -> bool:
    """Return whether a case stays out of the gate whatever it costs, because of its directory or a marker."""
    if case.nodeid.startswith("tests/soak/"):
        return True
    return any(marker.name in ("full", "release") for marker in case.iter_markers())
