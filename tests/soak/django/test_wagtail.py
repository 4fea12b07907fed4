"""Wagtail, unchanged. It enqueues tasks of the backport inside transactions, to update its search index."""

import sys
from pathlib import Path

import pytest

import kafkalite
from kafkalite.tasks.task_store import TaskStore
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


@pytest.mark.parametrize(("atomic_requests", "workers"), [(False, "1"), (True, "1"), (False, "2")])
def test_every_published_page_is_found_by_search(tmp_path: Path, atomic_requests: bool, workers: str) -> None:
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
        python("manage.py", "shell", "-c", PUBLISH)
        tasks = TaskStore(store, "django.default")
        until(lambda: not any(tasks.find("READY", "RUNNING")), "the tasks")
        print(counts := tasks.counts())
        errors = [error.message for one in tasks.find() for error in one.errors]
    # On SQLite, Wagtail looks for an index entry and then inserts it, so two workers may both insert that of one page.
    assert [one for one in errors if workers == "1" or "UNIQUE constraint failed: wagtailsearch" not in one] == []
    assert counts["SUCCESSFUL"] > PAGES
    assert python("manage.py", "shell", "-v", "0", "-c", SEARCH) == [str(PAGES)]
