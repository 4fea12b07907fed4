"""Django's own material on this backend: the examples of its guide to tasks, under web servers, and its tests.

Both are read from Django's source distribution, which `.ci/full django` unpacks and names in `KAFKALITE_DJANGO_SOURCE`.
"""

import json
import os
import re
import socket
import sys
import textwrap
import urllib.request
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from tests.kit import procs
from tests.kit.forks import until
from tests.kit.ports import reserve_port
from tests.unit.contrib.django_kit import APPS, compat, tasks_setting, write_project

LITERAL_BLOCK = re.compile(r"^(?!\.\.).*::\n\n((?: {4}.*\n|\n)+)", re.MULTILINE)
SESSION = re.compile(r"^\.\. code-block:: pycon\n\n((?: {4}.*\n|\n)+)", re.MULTILINE)
SERVERS = {
    "gunicorn": "gunicorn wsgi -b {address} -w 2",
    "gunicorn, preloaded": "gunicorn wsgi -b {address} -w 2 --preload --threads 4",
    "gunicorn, gevent": "gunicorn wsgi -b {address} -w 2 -k gevent",
    "uwsgi": "uwsgi --http-socket {address} --home {home} --wsgi-file wsgi.py -p 2",
    "uwsgi, threads": "uwsgi --http-socket {address} --home {home} --wsgi-file wsgi.py -p 2 --master --threads 4",
    "uwsgi, lazy": "uwsgi --http-socket {address} --home {home} --wsgi-file wsgi.py -p 2 --master --lazy-apps",
}
SERVED = {"gunicorn", "gunicorn, gevent", "uwsgi, threads"}
"""Without `--release`, these web servers use only a served store, and the others only a file."""


@pytest.fixture
def source() -> Path:
    if "KAFKALITE_DJANGO_SOURCE" not in os.environ or compat.PACKAGE != "django.tasks":
        skip = pytest.fail if os.environ.get("CI") == "true" else pytest.skip
        skip("needs Django 6 and its source distribution: run .ci/full django")
    return Path(os.environ["KAFKALITE_DJANGO_SOURCE"])


FILES = {
    "wsgi.py": """
        import os
        os.environ["DJANGO_SETTINGS_MODULE"] = "site_settings"
        from django.core.wsgi import get_wsgi_application
        application = get_wsgi_application()
        import guide.more
        guide.more.process_data.enqueue("before the fork")
    """,
    "guide/__init__.py": "",
    "guide/models.py": """
        from django.db import models
        class Thing(models.Model):
            num = models.IntegerField()
    """,
    "guide/more.py": """
        import time
        from pathlib import Path
        from django.tasks import task

        @task
        def process_data(value):
            while value == "wait" and not Path("gate").exists():
                time.sleep(0.01)
            if value == "fail":
                raise ValueError(value)
            return 42
    """,
    "urls.py": """
        import time
        from datetime import datetime
        from pathlib import Path
        from django.http import JsonResponse
        from django.urls import path
        from django.views.decorators.csrf import csrf_exempt
        from guide.models import Thing
        from guide.more import process_data

        def wait(result, *statuses):
            current = result.task.get_result(result.id)
            while current.status not in statuses:
                time.sleep(0.01)
                current.refresh()
            return current

        @csrf_exempt
        def run(request):
            names = dict(globals())
            exec(request.body, names)
            return JsonResponse({"answer": names.get("answer")})

        urlpatterns = [path("", run)]
    """,
}


class Guide:
    """The examples of docs/topics/tasks.txt. Each must be used, so that a new one is noticed."""

    def __init__(self, source: Path) -> None:
        text = (source / "docs" / "topics" / "tasks.txt").read_text("utf-8")
        blocks = [textwrap.dedent(block) for block in (*LITERAL_BLOCK.findall(text), *SESSION.findall(text))]
        self.unused = [block for block in blocks if not block.startswith("TASKS") and "backend.results" not in block]
        """Without those that select another backend, or inspect the dummy backend."""

    def take(self, text: str) -> str:
        """Return the first unused example that contains a text."""
        self.unused.remove(example := next(block for block in self.unused if text in block))
        return example

    def session(self, text: str) -> str:
        """Return code that enters the lines of an interactive example, and answers with their values or errors."""
        lines = re.findall(r"^>>> (.*)", self.take(text), re.MULTILINE)
        return (
            f"\nanswer = []\nfor line in {lines!r}:\n"
            "    try: answer.append(str(eval(line)))\n"
            "    except SyntaxError: exec(line)\n"
            "    except Exception as error: answer.append(f'{type(error).__name__}: {error}')\n"
        )


def servers_and_stores() -> Iterator[Any]:
    for server in SERVERS:
        usual_kind = "served" if server in SERVED else "file"
        for kind in ("file", "served"):
            marks = [] if kind == usual_kind else [pytest.mark.release]
            yield pytest.param(server, kind, marks=marks)


@pytest.mark.needs("gunicorn", "uwsgi")
@pytest.mark.parametrize(("server", "kind"), list(servers_and_stores()))
def test_the_examples_of_the_guide_run_unchanged(source: Path, tmp_path: Path, server: str, kind: str) -> None:  # noqa: PLR0915
    guide = Guide(source)
    modules = {
        "plain": guide.take("@task\ndef email_users"),
        "queued": guide.take('queue_name="emails"'),
        "context": guide.take("takes_context=True"),
        "double": "from django.tasks import task\n" + guide.take("def double_dictionary"),
        "thing": "from django.tasks import task\nfrom guide.models import Thing\n",
    }
    definition, _, early = guide.take("def my_task").partition("\n\n\n")
    modules["thing"] += definition
    (tmp_path / "guide").mkdir()
    for name, text in (FILES | {f"guide/{name}.py": text for name, text in modules.items()}).items():
        (tmp_path / name).write_text(textwrap.dedent(text))
    address = f"127.0.0.1:{reserve_port()}"

    def run(code: str) -> Any:
        with urllib.request.urlopen(f"http://{address}/", code.encode(), timeout=procs.PATIENCE_S) as response:
            return json.load(response)["answer"]

    def is_up() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", int(address.partition(":")[2]))) == 0

    with ExitStack() as stack:
        location: Any = tmp_path / "tasks.klite"
        if kind == "served":
            location = f"kafka://{stack.enter_context(kafkalite.serve(location, port=0)).bootstrap}"
        setting = tasks_setting(location, ("default", "emails"))
        write_project(
            tmp_path, setting | {"reserve": setting["default"]}, INSTALLED_APPS=[*APPS, "guide"], ROOT_URLCONF="urls",
            ALLOWED_HOSTS=["*"], DEBUG_PROPAGATE_EXCEPTIONS=True,
            DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "site.sqlite3"}},
            EMAIL_BACKEND="django.core.mail.backends.console.EmailBackend",
        )  # fmt: skip
        with procs.Child([sys.executable, "manage.py", "migrate", "--run-syncdb"], cwd=tmp_path) as migrate:
            migrate.succeed()
        program, *options = SERVERS[server].format(address=address, home=sys.prefix).split()
        web = stack.enter_context(procs.Child([str(Path(sys.executable).with_name(program)), *options], cwd=tmp_path))
        stack.callback(lambda: print(*web.complaints, sep="\n"))
        pool = stack.enter_context(procs.Child([sys.executable, "manage.py", "kafkalite_worker"], cwd=tmp_path))
        until(is_up, "the web server")

        run(guide.take("task_backends[") + guide.take("import default_task_backend"))
        assert run("from guide.plain import *" + guide.session(".using(priority=10)")) == ["0", "10"]
        enqueue = guide.take("email_users.enqueue(")
        lookups = guide.take("email_users.get_result("), guide.take("default_task_backend.get_result(")

        def send_email(module: str) -> None:
            task_id = run(f"from guide.{module} import *\n{enqueue}\nanswer = result.id")
            for lookup in lookups:
                code = f"from guide.{module} import *\nresult_id = {task_id!r}\n{lookup}\n"
                assert run(code + "answer = wait(result, 'SUCCESSFUL', 'FAILED').return_value") == 1

        with ThreadPoolExecutor(4) as threads:
            list(threads.map(send_email, ["plain", "queued", "context"] * 10))
        until(lambda: pool.lines.count("To: user@example.com") == 30, "the emails")

        (answer,) = run(guide.session("process_data.enqueue("))
        assert answer.startswith("TypeError")
        session = guide.session("double_dictionary.enqueue(")  # written for a backend that runs a task at once
        at_once = (
            "from guide.double import double_dictionary as real\n"
            "class double_dictionary:\n    enqueue = lambda key: wait(real.enqueue(key), 'SUCCESSFUL', 'FAILED')"
        )
        status, trace = run(at_once + session)
        assert status == "FAILED"
        assert "unhashable type: 'list'" in trace

        thing = "from guide.thing import *\nfrom django.db import transaction\nThing.objects.all().delete()\n"
        for count, code in enumerate([early, guide.take("transaction.on_commit(")], 1):
            run(thing + code)
            ends = re.compile(r"guide\.thing\.my_task state=(SUCCESSFUL|FAILED)")
            until(lambda: len(ends.findall("\n".join(pool.complaints))) == count, "the task")  # noqa: B023
        assert ends.findall("\n".join(pool.complaints)) == ["SUCCESSFUL"] * 2

        running = "result = wait(process_data.enqueue('wait'), 'RUNNING')\n"
        done = running + "Path('gate').touch()\nfinal = wait(result, 'SUCCESSFUL')\nPath('gate').unlink()\n"
        assert run(done + guide.session("result.refresh()")) == ["RUNNING", "None", "SUCCESSFUL"]
        assert run(done + "result = final" + guide.session("\n42")) == ["SUCCESSFUL", "42"]
        assert run(done + guide.session("not finished")) == ["RUNNING", "ValueError: Task has not finished yet"]
        failure = "result = wait(process_data.enqueue('fail'), 'FAILED')"
        assert run(failure + guide.session("exception_class")) == ["<class 'ValueError'>"]
        assert run(failure + guide.session("traceback"))[0].startswith("Traceback (most recent call last):")
        assert guide.unused == []


AT_ONCE = """
from kafkalite.contrib.django import KafkaliteBackend

class ImmediateBackend(KafkaliteBackend):
    def __init__(self, alias, params):
        super().__init__(alias, params | {"OPTIONS": {"STORE": ":memory:", "ENQUEUE_ON_COMMIT": False}})
        self.options = params.get("OPTIONS", {})

    def enqueue(self, task, args, kwargs):
        result = super().enqueue(task, args, kwargs)
        self.run_due()
        return self.get_result(result.id)
"""
DIFFERENCES = {
    "test_cannot_get_result": "this backend has results",
    "test_cannot_refresh_result": "as above",
    "test_cannot_pass_run_after": "this backend has delays",
}


def test_the_cases_of_the_immediate_backend_pass_on_a_backend_that_works_at_once(source: Path, tmp_path: Path) -> None:
    (tmp_path / "tasks").mkdir()
    for name in ("__init__.py", "tasks.py", "test_immediate_backend.py"):
        text = (source / "tests" / "tasks" / name).read_text("utf-8")
        (tmp_path / "tasks" / name).write_text(text.replace("django.tasks.backends.immediate", "at_once"), "utf-8")
    (tmp_path / "at_once.py").write_text(AT_ONCE)
    setting = {"default": {"BACKEND": "at_once.ImmediateBackend", "QUEUES": []}}
    databases = {"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "db"}}
    # Django's runtests.py also installs each directory of tests as an app.
    write_project(tmp_path, setting, DATABASES=databases, INSTALLED_APPS=[*APPS, "tasks"])
    with procs.Child([sys.executable, "manage.py", "test", "tasks"], cwd=tmp_path) as tests:
        tests.wait()
    print(output := "\n".join(tests.complaints))
    assert int(re.findall(r"^Ran (\d+) tests", output, re.MULTILINE)[0]) > 2 * len(DIFFERENCES)
    assert set(re.findall(r"^(?:FAIL|ERROR): (\w+)", output, re.MULTILINE)) == DIFFERENCES.keys()
