"""Which store a backend uses: the real one, or the temporary one of the current test.

Django creates a backend for each thread and each asynchronous context, so the open stores belong to the process.

Django has no public hook for isolating tests. Both its runner and pytest-django call `setup_test_environment`, and a
test ends with `_post_teardown`, or when pytest names another one.
"""

import os
import sys
from functools import lru_cache
from typing import Any, Final

from django.conf import settings
from django.core.signals import setting_changed
from django.db.models.signals import post_migrate

from kafkalite.contrib.django.options import Options
from kafkalite.tasks.connection import Connection
from kafkalite.tasks.task_store import TaskStore

_real_stores: Final[dict[object, Connection]] = {}
_test_stores: Final[dict[object, Connection]] = {}


class SharedStore:
    """A backend's access to its store. All backends of a process that have the same `key` share one connection."""

    def __init__(self, options: Options) -> None:
        self.key = (options.location, repr(options.config), options.prefix, options.result_ttl)
        self._options = options
        self._configured = Connection(options.location, options.config, options.prefix, options.result_ttl)

    @property
    def has_relative_path(self) -> bool:
        """Whether the store's location depends on the working directory."""
        return self._configured.location != self._options.location

    def open(self) -> TaskStore:
        """Return the open store."""
        return self.connection().open()

    def connection(self) -> Connection:
        """Return the shared connection. A test gets a real store only if it has overridden `TASKS` with its own."""
        if not _is_under_test_runner() or _is_named_by_test(self._options.location):
            return _real_stores.setdefault(self.key, self._configured)

        # The variable ends with the test's phase, such as " (setup)".
        pytest_name = os.environ.get("PYTEST_CURRENT_TEST", "").rpartition(" ")[0]
        _begin_test(os.getpid(), pytest_name)
        temporary = Connection(":memory:", None, self._options.prefix, self._options.result_ttl)
        return _test_stores.setdefault(self.key, temporary)

    def use(self, connection: Connection) -> None:
        """Replace the real store for all backends that share it."""
        _real_stores[self.key] = connection


def _is_under_test_runner() -> bool:
    """Return whether `setup_test_environment` is in effect, without importing Django's test package."""
    test_state = getattr(sys.modules.get("django.test.utils"), "_TestState", None)
    return hasattr(test_state, "saved_data")


def _is_named_by_test(location: str) -> bool:
    """Return whether only an `override_settings` names a store, and the site's own settings do not."""
    # Each override wraps the previous settings as its `default_settings`.
    site_settings = settings._wrapped
    while hasattr(getattr(site_settings, "default_settings", None), "is_overridden"):
        site_settings = site_settings.default_settings

    return os.path.realpath(location) in _locations_in(settings) - _locations_in(site_settings)


def _locations_in(some_settings: Any) -> set[str]:
    backends = getattr(some_settings, "TASKS", {}).values()
    locations = (backend.get("OPTIONS", {}).get("STORE") for backend in backends)
    return {os.path.realpath(str(location)) for location in locations}


@lru_cache(1)
def _begin_test(_pid: int, _pytest_name: str) -> None:
    """Discard the temporary stores. Because of the cache, this happens only when an argument changes."""
    _close_test_stores()

    # Django calls this method after each of its test cases, and its own version is empty.
    sys.modules["django.test"].SimpleTestCase._post_teardown = _close_test_stores


def _close_all(connections: dict[object, Connection]) -> None:
    while connections:
        _, connection = connections.popitem()
        connection.close()


def _close_test_stores(*_: object, **__: object) -> None:
    _close_all(_test_stores)


def _on_setting_changed(setting: str, **_: object) -> None:
    if setting == "TASKS":
        _close_all(_real_stores)


setting_changed.connect(_on_setting_changed)

# Otherwise the first test would get the tasks that migrations have enqueued.
post_migrate.connect(_close_test_stores)
