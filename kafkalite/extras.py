"""Optional dependencies: one error for a package that is missing or too old, which names the extra to install."""

import sys
from collections.abc import Callable
from threading import current_thread, main_thread
from typing import Final

from kafkalite.errors import UnsupportedError
from kafkalite.log import rarely

MIN_VERSIONS: Final = {
    "cli": {"click": "8.1", "rich-click": "1.9", "rich": "13.9", "prompt-toolkit": "3.0.43", "watchfiles": "1.0"},
    "metrics": {"prometheus-client": "0.20"},
    "kafka": {"confluent-kafka": "2.16"},
    "sql": {"duckdb": "2.0", "pyarrow": "20"},
    "registry": {
        "fastavro": "1.9", "jsonschema-rs": "0.66", "protobuf": "6.33", "grpcio-tools": "1.76",
        "googleapis-common-protos": "1.70",
    },
    "console": {"starlette": "1.0", "uvicorn": "0.40"},
    "wire": {"crc32c": "2.7", "cramjam": "2.9", "google-re2": "1.1", "lz4": "4.3", "scramp": "1.4.5"},
    "backup": {"obstore": "0.12"},
    "django": {"django": "5.2", "django-tasks": "0.12"},
    "dlt": {"dlt": "1.31"},
    "eventsourcing": {"eventsourcing": "9.5.6"},
}  # fmt: skip
"""As in `pyproject.toml`, which a test compares. A checkout that is not installed has no metadata to read them from."""

_accepted: Final[set[str]] = set()
"""The packages whose versions were checked."""


class Extra:
    """A `with` block around the imports of a feature. It raises `error` if one fails, or if a package is too old.

    `packages` are those of the extra that the feature uses, by default all.
    """

    def __init__(
        self, feature: str, extra: str, *packages: str, error: Callable[[str], Exception] = UnsupportedError
    ) -> None:
        self._feature, self._extra, self._error = feature, extra, error
        self._packages = packages or tuple(MIN_VERSIONS[extra])

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if _accepted.issuperset(self._packages) if error is None else not isinstance(error, Exception):
            return
        cause = self._too_old() or error  # an old package may fail in any way while it is imported
        if not isinstance(cause, ImportError):
            return
        failure = self._error(  # kafkalite is not on PyPI, so the command installs from a checkout
            f"{self._feature} requires the '{self._extra}' extra ({cause}): run pip install '.[{self._extra}]' in your "
            "kafkalite checkout"
        )
        if isinstance(failure, ImportError):
            failure.name = cause.name
        if self._extra == "wire" and current_thread() is not main_thread():  # the server's client gets only a code
            rarely.error("%s", failure)
        raise failure from error

    def _too_old(self) -> ImportError | None:
        for package in self._packages:
            minimum = MIN_VERSIONS[self._extra][package]
            for version in _versions(package):
                if (release := _release(version)) and (*release, 0, 0) < _release(minimum):
                    return ImportError(f"{package} {version} is too old, {minimum} or later is needed", name=package)
            _accepted.add(package)
        return None


def _versions(package: str) -> list[str]:
    """Return the versions of the imported module and of the installed package, as far as they are known."""
    from importlib import metadata  # noqa: PLC0415  (slow to import)

    module = getattr(sys.modules.get(package.replace("-", "_")), "__dict__", {})  # `__getattr__` may warn
    installed = [one.version for one in metadata.distributions(name=package)]
    return [str(version) for version in (module.get("__version__"), *installed[:1]) if version]


def _release(version: str) -> tuple[int, ...]:
    """Return the leading numbers of a version: 2.0.0 for `2.0.0rc1`."""
    numbers = version.removesuffix(version.lstrip("0123456789."))
    return tuple(int(one) for one in numbers.split(".") if one)
