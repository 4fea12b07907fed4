"""Canaries: each disables one of the rules about progress, and the model must object to the programs that rely on it.

The patches are applied in the driver's process, and last until its exit.
"""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

import pytest

from kafkalite import ShareGroup, Store
from kafkalite.api.groups.loops import Loops
from kafkalite.api.writing.failures import FailureLog
from kafkalite.api.writing.scans import Scans
from kafkalite.api.writing.write_order import EarlierSends
from tests.integration.stress.programs.draft import Feature


class Canary(NamedTuple):
    disable_rule: Callable[[pytest.MonkeyPatch], None]
    features: set[Feature]
    """Those of the programs that may show the rule's absence."""
    objection: str
    """A regular expression for the failure of such a program."""


def see_no_loops(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Loops, "furthest", lambda self: None)


def limit_the_time_of_jobs(monkeypatch: pytest.MonkeyPatch) -> None:
    share_group = Store.share_group

    def with_limit(self: Store, *arguments: Any, **settings: Any) -> ShareGroup[Any, Any]:
        settings["acquire_timeout_ms"] = 30_000
        return share_group(self, *arguments, **settings)

    monkeypatch.setattr(Store, "share_group", with_limit)


def read_without_storing_sends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(EarlierSends, "store_or_raise", lambda self, timeout: None)


def report_no_failed_sends(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(FailureLog, "raise_new", lambda self, raised_earlier: None)


def check_no_scans(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Scans, "add", lambda self, extent: None)


CANARIES: Final = {
    "a loop confirms what it has passed": Canary(
        see_no_loops, {Feature.BATCHES, Feature.CAUGHT_EXCEPTION}, r"input \d is lost"
    ),
    "only death takes work away": Canary(
        limit_the_time_of_jobs, {Feature.JOB_QUEUE, Feature.SLOW_RECORD}, r"input \d is repeated without a failure"
    ),
    "a process sees its own sends": Canary(
        read_without_storing_sends, {Feature.READ_AFTER_SEND}, r"a read of key '\w+' finds"
    ),
    "no send is lost in silence": Canary(
        report_no_failed_sends, {Feature.FAILING_FLUSH}, "DeliveryError was not raised"
    ),
    "every read in a transaction is checked": Canary(
        check_no_scans, {Feature.CONFLICTING_SCAN}, "ConflictError was not raised"
    ),
}
