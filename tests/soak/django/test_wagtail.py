"""Wagtail, unchanged. It enqueues tasks of the backport inside transactions, to update its search index.

Running tasks are canceled at random, and retried afterward.
"""

import random
import sys
import time
from pathlib import Path

import pytest

import kafkalite
from kafkalite.tasks.task_store import TaskStore
from tests.integration.tasks.kit import check_counts, was_canceled_while_running
from tests.kit import procs
from tests.kit.forks import until
from tests.unit.contrib.django_kit import tasks_setting

PAGES = 20
PUBLISH = f"""
from django.contrib.auth.models import User
from django.test import Client
from home.models import HomePage
client, home = Client(), HomePage.objects.get()
client.force_login(User.objects.create_superuser("editor"))
for number in range({PAGES}):
    form = dict(title="Draft", slug=f"page-{{number}}")
    url = f"/admin/pages/add/home/homepage/{{home.pk}}/"
    if number % 2:
        url = client.post(url, form).url
    assert client.post(url, form | {{"title": f"Zebra{{number}}x", "action-publish": "1"}}).status_code == 302
"""
SEARCH = f"""
from django.test import Client
print(sum(f"/page-{{n}}/" in Client().get(f"/search/?query=Zebra{{n}}x").text for n in range({PAGES})))
"""


def cancel_at_random(tasks: TaskStore, publisher: procs.Child, rng: random.Random) -> set[str]:
    """Cancel about a third of the tasks that are seen running, until all are finished. Return their ids."""
    seen = set()
    canceled = set()
    deadline = time.monotonic() + 300

    while publisher.is_running() or any(tasks.find("READY", "RUNNING")):
        assert time.monotonic() < deadline, tasks.counts()
        for state in tasks.find("RUNNING"):
            if state.id not in seen and rng.random() < 1 / 3 and tasks.cancel(state.id):
                canceled.add(state.id)
            seen.add(state.id)
        time.sleep(0.005)
    return canceled


@pytest.mark.parametrize(
    ("atomic_requests", "workers"), [(False, "1"), (True, "1"), pytest.param(False, "2", marks=pytest.mark.release)]
)
def test_every_published_page_is_found_by_search(
    tmp_path: Path, atomic_requests: bool, workers: str, seed: int
) -> None:
    pytest.importorskip("wagtail")

    def python(*arguments: str) -> list[str]:
        with procs.Child([sys.executable, *arguments], cwd=tmp_path) as child:
            return child.succeed(timeout=300)

    python("-m", "wagtail.bin.wagtail", "start", "mysite", ".")
    database = {"ATOMIC_REQUESTS": atomic_requests, "OPTIONS": {"transaction_mode": "IMMEDIATE", "timeout": 60}}
    (tmp_path / "mysite" / "settings" / "local.py").write_text(
        "from .base import DATABASES, INSTALLED_APPS\nINSTALLED_APPS += ['kafkalite.contrib.django']\n"
        f"DATABASES['default'] |= {database}\nTASKS = {tasks_setting(tmp_path / 'tasks.klite')}\n"
    )
    python("manage.py", "migrate")
    with (
        procs.Child([sys.executable, "manage.py", "kafkalite_worker", "--workers", workers], cwd=tmp_path) as pool,
        kafkalite.connect(tmp_path / "tasks.klite") as store,
    ):
        until(lambda: "is running" in "".join(pool.complaints), "the workers")
        tasks = TaskStore(store, "django.default")
        with procs.Child([sys.executable, "manage.py", "shell", "-c", PUBLISH], cwd=tmp_path) as publisher:
            canceled = cancel_at_random(tasks, publisher, random.Random(seed))
            publisher.succeed()

        assert canceled
        assert {state.id for state in tasks.find() if was_canceled_while_running(state)} == canceled
        check_counts(tasks)

        for task_id in canceled:
            assert tasks.retry(task_id) == task_id
        until(lambda: not any(tasks.find("READY", "RUNNING")), "the tasks")
        check_counts(tasks)
        counts = tasks.counts()
        print(f"{counts}: {len(canceled)} canceled while running")
        errors = [error.message for task in tasks.find() for error in task.errors]

    other_errors = [error for error in errors if not error.startswith("TaskCanceledError")]
    assert len(errors) - len(other_errors) == len(canceled)
    # On SQLite, Wagtail looks for an index entry and then inserts it, so two workers may both insert that of one page.
    if workers != "1":
        other_errors = [error for error in other_errors if "UNIQUE constraint failed: wagtailsearch" not in error]
    assert other_errors == []
    assert counts["SUCCESSFUL"] > PAGES
    assert python("manage.py", "shell", "-v", "0", "-c", SEARCH) == [str(PAGES)]
