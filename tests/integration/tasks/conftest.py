import runpy
from collections.abc import Iterator
from contextlib import ExitStack, closing
from pathlib import Path
from types import SimpleNamespace

import pytest

from tests.integration.tasks.kit import MODULE, Site, check_counts


@pytest.fixture
def site(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Site]:
    monkeypatch.setenv("JOBS_STORE", str(tmp_path / "jobs.klite"))
    monkeypatch.setenv("JOBS_QUEUES", "reports")
    jobs = SimpleNamespace(**runpy.run_path(str(Path(__file__).with_name("jobs.py")), run_name=MODULE))

    with closing(jobs.app):
        with ExitStack() as commands:
            yield Site(commands, tmp_path, jobs)
        check_counts(jobs.app.task_store)
        assert jobs.app.store.check().ok


@pytest.fixture(params=["file", pytest.param("served", marks=pytest.mark.full)])
def target(request: pytest.FixtureRequest, site: Site) -> str:
    """What a pool connects to. `tests.kit.tiers` recognizes a remote backend by the name "served"."""
    if request.param == "file":
        return site.store.location
    site.start_server()
    return site.url


@pytest.fixture
def _long_leases(site: Site, monkeypatch: pytest.MonkeyPatch) -> None:
    """On a busy machine, even a short outage can outlast a lease. This follows `site`, to affect only the pools."""
    monkeypatch.setenv("JOBS_LONG_LEASES", "1")
