"""Sets up Django in the test process, with a backend on a store that the test chooses."""

import contextlib
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

django = pytest.importorskip("django")
if django.VERSION < (6,):
    pytest.importorskip("django_tasks")

from django.conf import settings  # noqa: E402
from django.test import override_settings  # noqa: E402

from kafkalite.contrib.django import compat  # noqa: E402

APPS = ["kafkalite.contrib.django", *(["django_tasks"] if django.VERSION < (6,) else [])]
BACKEND = "kafkalite.contrib.django.KafkaliteBackend"

if not settings.configured:
    database = {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}
    settings.configure(
        INSTALLED_APPS=APPS, DATABASES={"default": database, "other": dict(database)}, LOGGING_CONFIG=None
    )
    django.setup()

from tests.unit.contrib import django_site as site  # noqa: E402

__all__ = ["compat", "site"]


def tasks_setting(store: Path | str, queues: tuple[str, ...] = ("default", "mail"), **options: Any) -> dict[str, Any]:
    options = {"STORE": str(store), "TASK_MODULES": ["tests"], **options}
    return {"default": {"BACKEND": BACKEND, "QUEUES": list(queues), "OPTIONS": options}}


@contextlib.contextmanager
def configured(setting: dict[str, Any]) -> Iterator[Any]:
    """Use this `TASKS` setting. Yields its default backend."""
    site.calls.clear()
    site.during.clear()
    with override_settings(TASKS=setting):
        yield compat.tasks.task_backends["default"]


def write_project(directory: Path, setting: dict[str, Any], **more: Any) -> None:
    """Write `site_settings.py` and `manage.py`, for other processes."""
    values = {"SECRET_KEY": "test", "INSTALLED_APPS": APPS, "TASKS": setting} | more
    (directory / "site_settings.py").write_text("".join(f"{name} = {value!r}\n" for name, value in values.items()))
    (directory / "manage.py").write_text(
        "import os\nfrom django.core.management import execute_from_command_line\n"
        "if __name__ == '__main__':\n"
        "    os.environ.setdefault('DJANGO_SETTINGS_MODULE', 'site_settings')\n"
        "    execute_from_command_line()\n"
    )


def errors_of(result: Any) -> list[type[BaseException]]:
    return [error.exception_class for error in result.errors]
