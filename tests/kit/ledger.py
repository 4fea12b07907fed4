"""The ledger: how many faults the tests injected, and their outcomes.

    LEDGER.fault("append", 3, "EIO")    one fault; the same (operation, fault point, kind) of a class counts once
    LEDGER.acknowledged(n)              records that a store acknowledged and that the test looked for afterward
    LEDGER.lost(n)                      of those, the records that were missing
    LEDGER.torn(n)                      commits of which only a part was visible
    LEDGER.wrong(n)                     wrong answers: values, offsets, or a check that reports a problem
    LEDGER.dead(n)                      processes that a fault killed, although they should have survived it

The class of a fault is the test module's `FAULT_CLASS` (such as "power cuts"), or the module's name without `test_`.
Only the process that runs the tests has a ledger that counts, so a parent records the faults of its children.
`LEDGER.isolated()` keeps counts out of the totals. It is for canaries: tests that break the store on purpose.

`Reporter` is the plugin: it adds up what the workers of pytest-xdist counted, prints the line `faults injected: …`, and
fails the run for a bad result, or, with CI=true, for too few faults in a whole run of `tests/integration/faults`.
"""

import contextlib
import json
import os
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from typing import Any, Final, NamedTuple

import pytest

FLOOR: Final = 10_000
"""Fewer distinct faults than this in a whole run (`.ci/full faults`) mean that the suite has lost coverage."""

FOLDER: Final = Path(__file__).parents[1] / "integration" / "faults"
BAD_RESULTS: Final = ("lost", "torn", "wrong", "dead")
SELECTING_OPTIONS: Final = ("keyword", "markexpr", "deselect", "lf")
OUTPUT: Final = "fault ledger"
"""The key under which a worker of pytest-xdist sends its counts."""


class Fault(NamedTuple):
    """What distinguishes one injected fault from another."""

    fault_class: str
    operation: str
    fault_point: str
    kind: str


class Ledger:
    """Distinct faults and their results."""

    def __init__(self) -> None:
        self.faults: set[Fault] = set()
        self.results: Counter[str] = Counter()
        self.fault_class = "other"

    def fault(self, operation: str, fault_point: str | int, kind: str) -> None:
        """Count an injected fault, unless the same one has been counted before."""
        self.faults.add(Fault(self.fault_class, operation, str(fault_point), kind))

    def acknowledged(self, count: int) -> None:
        """Count acknowledged records that were looked for."""
        self.results["acknowledged"] += count

    def lost(self, count: int) -> None:
        """Count acknowledged records that are gone."""
        self.results["lost"] += count

    def torn(self, count: int) -> None:
        """Count commits of which only a part is visible."""
        self.results["torn"] += count

    def wrong(self, count: int) -> None:
        """Count wrong answers."""
        self.results["wrong"] += count

    def dead(self, count: int) -> None:
        """Count processes that died of a fault."""
        self.results["dead"] += count

    @contextlib.contextmanager
    def isolated(self) -> Iterator["Ledger"]:
        """Yield a new ledger, which receives everything that is counted in the block instead of this one."""
        separate = Ledger()
        separate.fault_class = self.fault_class
        own_faults = self.faults
        own_results = self.results

        self.faults = separate.faults
        self.results = separate.results
        try:
            yield separate
        finally:
            self.faults = own_faults
            self.results = own_results

    def add(self, dump: str) -> None:
        """Add the counts of another process, given the result of its `dump()`."""
        counts = json.loads(dump)
        self.faults.update(Fault(*fields) for fields in counts["faults"])
        self.results.update(counts["results"])

    def dump(self) -> str:
        """Return the faults and the results as JSON."""
        return json.dumps({"faults": sorted(self.faults), "results": self.results})

    def __str__(self) -> str:
        counts = Counter(fault.fault_class for fault in self.faults)
        classes = ", ".join(f"{name} {counts[name]}" for name in sorted(counts, key=_natural_order))
        bad_results = ", ".join(f"{name}: {self.results[name]}" for name in BAD_RESULTS)
        return (
            f"faults injected: {len(self.faults)} distinct ({classes or 'none'}), "
            f"records acknowledged: {self.results['acknowledged']}, {bad_results}"
        )

    def complaints(self, floor: int) -> list[str]:
        """Return a message for each kind of bad result, and one if there are fewer than `floor` faults."""
        messages = [f"{name}: {self.results[name]}, not 0" for name in BAD_RESULTS if self.results[name]]
        if len(self.faults) < floor:
            messages.append(
                f"{len(self.faults)} distinct faults, where a whole run injects {floor} at least: find the class that "
                "shrank in the line above"
            )
        return messages


def _natural_order(fault_class: str) -> tuple[bool, int, str]:
    """Return a sort key that puts "F2" before "F10", and such numbered classes before the others."""
    number = fault_class.removeprefix("F")
    if number.isdecimal():
        return False, int(number), fault_class
    return True, 0, fault_class


LEDGER: Final = Ledger()
"""The ledger of this process."""


class Reporter:
    """The pytest plugin that reports a ledger. Each worker has one, and so has the process that started them."""

    def __init__(self, ledger: Ledger = LEDGER, folder: Path = FOLDER, floor: int = FLOOR) -> None:
        self._ledger = ledger
        self._folder = folder
        self._floor = floor
        self._is_whole = False
        self._complaints: list[str] = []

    def pytest_runtest_setup(self, item: pytest.Item) -> None:
        """Attribute the following faults to this test's class."""
        module = getattr(item, "module", None)
        self._ledger.fault_class = getattr(module, "FAULT_CLASS", item.path.stem.removeprefix("test_"))

    def pytest_collection_finish(self, session: pytest.Session) -> None:
        """Determine whether this is a whole run: one of every module of the folder, with all its tests."""
        modules = set(self._folder.rglob("test_*.py"))
        collected_modules = {test.path for test in session.items}
        has_all_modules = bool(modules) and modules <= collected_modules
        selects_by_name = any("::" in str(argument) for argument in session.config.args)
        # The cases that the run's tier omits do not count: the floor is meant for that tier.
        selects_by_option = any(session.config.getoption(name, None) for name in SELECTING_OPTIONS)
        self._is_whole = has_all_modules and not selects_by_name and not selects_by_option

    def pytest_sessionfinish(self, session: pytest.Session) -> None:
        """In a worker, send the counts to the main process. There, fail the test run if the counts are bad."""
        output = getattr(session.config, "workeroutput", None)
        if output is not None:
            output[OUTPUT] = json.dumps({"is_whole": self._is_whole, "ledger": self._ledger.dump()})
            return
        if session.config.option.collectonly:
            return

        enforces_floor = self._is_whole and os.environ.get("CI") == "true"
        floor = self._floor if enforces_floor else 0
        self._complaints = self._ledger.complaints(floor)
        if self._complaints and session.exitstatus == pytest.ExitCode.OK:
            session.exitstatus = pytest.ExitCode.TESTS_FAILED

    @pytest.hookimpl(optionalhook=True)
    def pytest_testnodedown(self, node: Any) -> None:
        """Add a worker's counts. A worker that died sends nothing, and pytest-xdist reports its death."""
        output = getattr(node, "workeroutput", {}).get(OUTPUT)
        if output is not None:
            report = json.loads(output)
            if report["is_whole"]:
                self._is_whole = True
            self._ledger.add(report["ledger"])

    def pytest_terminal_summary(self, terminalreporter: Any) -> None:
        """Print the totals, if there were faults, and the complaints about them."""
        if self._ledger.faults or self._complaints:
            terminalreporter.write_line(str(self._ledger))
        for complaint in self._complaints:
            terminalreporter.write_line(f"fault ledger: {complaint}", red=True)
