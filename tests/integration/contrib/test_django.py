"""`manage.py kafkalite_worker`, with real workers."""

import contextlib
import signal
import sys
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite.errors import TaskTimeoutError
from kafkalite.tasks.state import new_state
from tests.kit import procs
from tests.kit.forks import until
from tests.kit.replicas import replicas
from tests.unit.contrib.django_kit import APPS, compat, configured, errors_of, site, tasks_setting, write_project

# isort: split
from kafkalite.contrib.django import WorkerLostError
from tests.integration.contrib.django_actions import act


def pool(directory: Path, *options: str) -> procs.Child:
    return procs.Child([sys.executable, "manage.py", "kafkalite_worker", *options], cwd=directory)


@contextlib.contextmanager
def project(directory: Path, kind: str = "file", **options: Any) -> Iterator[Any]:
    """Yield the backend of a project that both this process and `manage.py` use."""
    location: Any = directory / "tasks.klite"
    with contextlib.ExitStack() as stack:
        if kind == "served":
            store = stack.enter_context(kafkalite.connect(location))
            location = f"kafka://{stack.enter_context(kafkalite.serve(store, port=0)).bootstrap}"
        elif kind == "replicated":
            location = stack.enter_context(replicas(directory)).url
        write_project(directory, setting := tasks_setting(location, **options))
        yield stack.enter_context(configured(setting))


@pytest.mark.parametrize("kind", ["file", "served", pytest.param("replicated", marks=pytest.mark.needs("etcd"))])
def test_every_task_gets_a_final_status(tmp_path: Path, kind: str) -> None:
    expected = {
        "return": ("SUCCESSFUL", 1, []),
        "fail": ("FAILED", 1, [ValueError]),
        "exit": ("FAILED", 1, [SystemExit]),
        "retry": ("SUCCESSFUL", 2, [kafkalite.RetryAfter]),
        "defer": ("SUCCESSFUL", 1, []),
        "crash": ("FAILED", 2, [WorkerLostError] * 2),
    }

    with project(tmp_path, kind, MAX_ATTEMPTS=2, MAX_LOST_WORKERS=2) as backend:
        results = {action: act.enqueue(action) for action in expected}
        doubled = site.double.using(queue_name="mail").enqueue(21)
        canceled = act.enqueue("hang")
        was_canceled = backend.cancel(canceled.id)
        assert was_canceled

        with pool(tmp_path, "--workers", "2", "--burst") as command:
            command.succeed()
        assert any("failed, attempt 1 of 2: RetryAfter" in line for line in command.complaints)
        for result in (*results.values(), doubled):
            result.refresh()

    assert {
        action: (task_result.status, task_result.attempts, errors_of(task_result))
        for action, task_result in results.items()
    } == expected
    assert doubled.return_value == 42
    assert "  | ValueError: 0" in command.complaints, "a failure is logged with its traceback"


@pytest.mark.full
def test_options_limit_the_queues_and_each_worker(tmp_path: Path) -> None:
    with project(tmp_path, MAX_ATTEMPTS=1) as backend:
        mail = act.using(queue_name="mail")
        ids = [
            task_result.id for task_result in (act.enqueue("return"), *map(mail.enqueue, ["hang", "return", "return"]))
        ]
        (tmp_path / "site_settings.py").rename(tmp_path / "other_settings.py")
        options = f"-q mail --job-timeout 3 --max-jobs 1 --burst -v 0 --settings other_settings --pythonpath {tmp_path}"
        with procs.Child([sys.executable, "-m", "django", "kafkalite_worker", *options.split()]) as command:
            command.succeed()
        other, slow, *quick = map(backend.get_result, ids)
    assert other.status == "READY"
    assert slow.status == "FAILED"
    assert errors_of(slow) == [TaskTimeoutError]
    assert len({task_result.worker_ids[0] for task_result in quick if task_result.status == "SUCCESSFUL"}) == 2
    assert not [line for line in command.complaints if " INFO " in line]


@pytest.mark.full
@pytest.mark.parametrize(("queues", "options"), [(("default",), ""), (("default",), "--queue mail"), ((), "")])
def test_a_queue_that_has_left_the_settings_is_drained(tmp_path: Path, queues: tuple[str, ...], options: str) -> None:
    with project(tmp_path) as backend:
        task_id = act.using(queue_name="mail").enqueue("return").id
        write_project(tmp_path, tasks_setting(tmp_path / "tasks.klite", queues))
        with pool(tmp_path, "--burst", *options.split()) as command:
            command.succeed()
        assert backend.get_result(task_id).status == "SUCCESSFUL"


@pytest.mark.full
def test_two_pools_run_each_due_time_of_a_schedule_once(tmp_path: Path) -> None:
    entry = {"TASK": site.double.module_path, "SCHEDULE": "* * * * * *", "ARGS": [21]}

    with project(tmp_path, CRON={"often": entry}) as backend, pool(tmp_path), pool(tmp_path, "--queue", "mail"):
        until(lambda: backend.task_store.counts()["SUCCESSFUL"] >= 3, "three runs")
        results = [backend.get_result(state.id) for state in backend.task_store.find("SUCCESSFUL")]

    assert {result.return_value for result in results} == {42}
    assert len({result.task.run_after for result in results}) == len(results)


@pytest.mark.full
def test_check_reports_a_schedule_with_only_this_app_installed(tmp_path: Path) -> None:
    setting = tasks_setting(tmp_path / "tasks.klite", CRON={"nightly": {"TASK": "gone.job", "SCHEDULE": "@daily"}})
    write_project(tmp_path, setting, INSTALLED_APPS=["kafkalite.contrib.django"])

    with procs.Child([sys.executable, "manage.py", "check"], cwd=tmp_path) as command:
        command.wait()

    assert "(kafkalite.E001) CRON['nightly']" in "".join(command.complaints)


ENQUEUE_LATER = """
import django
from datetime import UTC, datetime, timedelta
django.setup()
from tests.integration.contrib.django_actions import act
print(act.using(queue_name="mail", run_after=datetime.now(UTC) + timedelta(seconds=2)).enqueue("return").id)
"""


@pytest.mark.full
@pytest.mark.needs("signals")
def test_idle_pools_of_different_queues_start_a_scheduled_task_by_themselves(tmp_path: Path) -> None:
    write_project(tmp_path, tasks_setting(tmp_path / "tasks.klite"))
    with pool(tmp_path, "-q", "default") as other, pool(tmp_path, "-q", "mail") as mail:
        until(lambda: all("is running" in "".join(process.complaints) for process in (other, mail)), "the workers")
        with procs.python(ENQUEUE_LATER, env={"DJANGO_SETTINGS_MODULE": "site_settings"}, cwd=tmp_path) as client:
            (task_id,) = client.succeed()
        until(lambda: any(task_id in line and "SUCCESSFUL" in line for line in mail.complaints), "the task")
        for process in (other, mail):
            process.signal(signal.SIGTERM)
            process.succeed()
        assert task_id not in "".join(other.complaints)


@pytest.mark.full
def test_a_new_worker_uses_the_store_of_its_pool_after_the_settings_have_changed(tmp_path: Path) -> None:
    with project(tmp_path) as backend, pool(tmp_path) as command:
        until(lambda: "is running" in "".join(command.complaints), "the worker")
        write_project(tmp_path, tasks_setting(tmp_path / "another store.klite"))
        task_id = act.enqueue("crash once").id
        until(lambda: backend.get_result(task_id).status == "SUCCESSFUL", "the second attempt")


UNUSUAL_SITE = {
    "manage.py": """
import builtins, multiprocessing, os, sys
if __name__ == "__main__":
    multiprocessing.set_start_method("spawn")
    builtins.FLAVOR = sys.argv.pop(1)  # as django-configurations installs its importer
    os.environ["DJANGO_SETTINGS_MODULE"] = "unusual"
    from django.core.management import execute_from_command_line
    try:
        execute_from_command_line()
    finally:
        del builtins.FLAVOR
    print("the end")
""",
    "unusual.py": """
from site_settings import *
INSTALLED_APPS += ["django.contrib.contenttypes"]
ROOT_URLCONF = "urls"
TASKS["default"]["BACKEND"] = "audited.Backend"
TASKS["default"]["OPTIONS"]["AUDIT"] = lambda flavor=FLAVOR: FLAVOR
LOGGING = {
    "version": 1, "disable_existing_loggers": True, "root": {"handlers": ["file"], "level": "INFO"},
    "handlers": {"file": {"class": "logging.FileHandler", "filename": "log"}},
}
""",
    "audited.py": """
from django.contrib.contenttypes.models import ContentType
from kafkalite.contrib.django import KafkaliteBackend
class Backend(KafkaliteBackend):
    def __init__(self, alias, params):
        self.audit = (options := dict(params["OPTIONS"])).pop("AUDIT")
        super().__init__(alias, params | {"OPTIONS": options})
""",
    "urls.py": f"""
from {compat.PACKAGE} import default_task_backend, signals
signals.task_finished.connect(lambda **_: print(default_task_backend.audit()), weak=False)
urlpatterns = []
""",
}


@pytest.mark.full
def test_workers_start_as_manage_py_does(tmp_path: Path) -> None:
    with project(tmp_path):
        act.enqueue("retry")
    for name, text in UNUSUAL_SITE.items():
        (tmp_path / name).write_text(text)
    with procs.Child([sys.executable, "manage.py", "mint", "kafkalite_worker", "--burst"], cwd=tmp_path) as command:
        assert command.succeed() == ["mint", "the end"]
    log = (tmp_path / "log").read_text()
    assert log.count("state=SUCCESSFUL") == 1
    assert log.count("retrying") == 1
    assert command.complaints == []


@pytest.mark.full
@pytest.mark.needs("signals")
def test_reload_picks_up_a_new_task(tmp_path: Path) -> None:
    (tmp_path / "jobs.py").write_text("")
    with project(tmp_path, TASK_MODULES=["jobs"]) as backend, pool(tmp_path, "--reload") as command:
        task_id = backend.task_store.add(new_state("jobs.new", b"[[],{}]")).read()
        until(lambda: backend.task_store.get(task_id).blocked_by, "the old code")
        (tmp_path / "jobs.py").write_text(f"from {compat.PACKAGE} import task\n@task\ndef new(): pass")
        until(lambda: backend.get_result(task_id).status == "SUCCESSFUL", "the new code")
        command.signal(signal.SIGTERM)
        command.succeed()


@pytest.mark.full
def test_kafkalite_tasks_run_takes_the_default_backend(tmp_path: Path) -> None:
    line = "-m kafkalite tasks run kafkalite.contrib.django:app --concurrency 2 --burst"
    with project(tmp_path) as backend:
        task_id = site.double.enqueue(21).id
        env = {"DJANGO_SETTINGS_MODULE": "site_settings"}
        with procs.Child([sys.executable, *line.split()], cwd=tmp_path, env=env) as command:
            command.succeed()
        assert backend.get_result(task_id).return_value == 42


SITE_TESTS = f"""
import os
from django.conf import settings
from django.core import mail
from django.db import connection, transaction
from django.test import SimpleTestCase, TestCase, TransactionTestCase, override_settings
from {compat.PACKAGE} import default_task_backend as backend, task

@task
def chain(left):
    if left:
        chain.enqueue(left - 1)

def test_first(self=None):
    result = chain.enqueue(2)
    mail.outbox = []
    assert backend.run_due() == 3 + isinstance(self, TestCase)
    assert chain.get_result(result.id).status == "SUCCESSFUL"
    chain.enqueue(0)  # no other test may get this one

test_second = test_first

class Simple(SimpleTestCase):
    test_first = test_second = test_first

    def test_overridden(self):
        for store in (settings.TASKS["default"]["OPTIONS"]["STORE"], os.path.abspath("own.klite")):
            options = dict(STORE=store, TASK_MODULES=["test_site"])
            with override_settings(TASKS=dict(default=dict(settings.TASKS["default"], OPTIONS=options))):
                chain.enqueue(0)

class Committing(TransactionTestCase):
    test_first = test_second = test_first

class NeverCommitting(TestCase):
    test_first = test_second = test_first

    @classmethod
    def setUpTestData(cls):
        chain.enqueue(0)

    def test_hooks(self):
        with self.captureOnCommitCallbacks(execute=True) as NeverCommitting.kept:
            for rollback in (True, False):
                with transaction.atomic():
                    chain.enqueue(0)
                    transaction.set_rollback(rollback)
        assert (backend.task_store.counts()["READY"], backend.run_due(), backend.run_due()) == (1, 2, 0)

@task
def insert(number):
    with connection.cursor() as cursor, transaction.mark_for_rollback_on_error():  # as the ORM does
        cursor.execute("INSERT INTO numbers VALUES (%s)", [number])

class Prepared(TestCase):
    @classmethod
    def setUpTestData(cls):
        connection.cursor().execute("CREATE TABLE numbers (number int UNIQUE)")
        cls.ids = [insert.enqueue(1).id]
        backend.run_due()
        cls.ids += [insert.enqueue(number).id for number in (2, 3)]
        backend.cancel(cls.ids[1])

    def test_first(self):
        assert [backend.get_result(one).status for one in self.ids] == ["SUCCESSFUL", "FAILED", "READY"]
        assert backend.cancel(self.ids[2])
        ids = [insert.enqueue(number).id for number in (1, 4)]
        assert backend.run_due() == 2
        assert [backend.get_result(one).status for one in ids] == ["FAILED", "SUCCESSFUL"]

    test_second = test_first
"""
MIGRATION = """
from django.db import migrations
from test_site import chain
class Migration(migrations.Migration):
    operations = [migrations.RunPython(lambda *_: chain.enqueue(0))]
"""


@pytest.mark.full
@pytest.mark.parametrize("runner", ["manage.py test", "manage.py test --parallel 2", "-m pytest --ds site_settings"])
def test_each_test_of_a_site_has_a_temporary_store(tmp_path: Path, runner: str) -> None:
    if "pytest" in runner:
        pytest.importorskip("pytest_django")
    databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
    apps = [*APPS, "shop"]
    setting = tasks_setting(tmp_path / "tasks.klite", TASK_MODULES=["test_site"])
    write_project(tmp_path, setting, DATABASES=databases, INSTALLED_APPS=apps)
    (tmp_path / "test_site.py").write_text(SITE_TESTS)
    (tmp_path / "shop" / "migrations").mkdir(parents=True)
    for name in ("__init__", "models", "migrations/__init__", "migrations/0001"):
        (tmp_path / "shop" / f"{name}.py").write_text(MIGRATION if name.endswith("1") else "")
    with procs.Child([sys.executable, *runner.split()], cwd=tmp_path) as tests:
        tests.succeed()
    assert [file.name for file in tmp_path.glob("*.klite")] == ["own.klite"]
