"""Optional dependencies: one error for a package that is missing or too old, which names the extra to install."""

import sys
from collections.abc import Callable
from importlib.util import find_spec
from pathlib import Path
from threading import current_thread, main_thread
from typing import Final

from kafkalite.errors import UnsupportedError
from kafkalite.runtime.log import rarely

MIN_VERSIONS: Final = {
    "cli": {"click": "8.1", "rich-click": "1.9", "rich": "13.9", "prompt-toolkit": "3.0.43", "watchfiles": "1.0"},
    "metrics": {"prometheus-client": "0.20"},
    "kafka": {"confluent-kafka": "2.16"},
    "sql": {"duckdb": "2.0", "pyarrow": "22"},
    "registry": {
        "fastavro": "1.9",
        "jsonschema-rs": "0.66",
        "protobuf": "6.33",
        "grpcio-tools": "1.76",
        "googleapis-common-protos": "1.70",
    },
    "console": {"starlette": "1.0", "uvicorn": "0.40"},
    "wire": {"crc32c": "2.7", "cramjam": "2.9", "google-re2": "1.1", "lz4": "4.3", "scramp": "1.4.5"},
    "backup": {"obstore": "0.12"},
    "django": {"django": "5.2", "django-tasks": "0.12"},
    "dlt": {"dlt": "1.34"},
    "eventsourcing": {"eventsourcing": "9.5.6"},
    "opentelemetry": {"opentelemetry-api": "1.27"},
    "sentry": {"sentry-sdk": "2.20"},
}
"""The oldest supported version of each package, by extra.

This repeats `pyproject.toml`, because a checkout that is not installed has no metadata. A test compares the two.
"""

NETWORK_PACKAGE: Final = "kafkalite.network"
_network_spec: Final = find_spec(NETWORK_PACKAGE)
# A folder in which only `__pycache__` remains is still found, as a namespace package, which has no origin.
HAS_NETWORK: Final = _network_spec is not None and _network_spec.origin is not None
"""False in a copy of kafkalite from which the optional network layer was deleted."""
NETWORK_IS_MISSING: Final = "requires the folder kafkalite/network, which this copy lacks: install the complete package"

_accepted_packages: Final[set[str]] = set()
"""The packages whose versions have passed the check."""


class Extra:
    """A `with` block around the imports of a feature. It raises `error` if one fails, or if a package is too old.

    `packages` are those of the extra that the feature uses, by default all.
    """

    def __init__(
        self, feature: str, extra: str, *packages: str, error: Callable[[str], Exception] = UnsupportedError
    ) -> None:
        self._feature = feature
        self._extra = extra
        self._make_error = error
        self._packages = packages or tuple(MIN_VERSIONS[extra])

    def __enter__(self) -> None:
        pass

    def __exit__(self, kind: object, error: BaseException | None, traceback: object) -> None:
        if error is None and _accepted_packages.issuperset(self._packages):
            return
        if error is not None and not isinstance(error, Exception):
            # Ctrl-C or an exit says nothing about the packages.
            return

        if not HAS_NETWORK and isinstance(error, ImportError) and str(error.name).startswith(NETWORK_PACKAGE):
            raise self._make_error(f"{self._feature} {NETWORK_IS_MISSING}") from error

        # The versions are checked after any error, because an old package may fail in any way while it is imported.
        cause = self._version_error() or error
        if not isinstance(cause, ImportError):
            return

        # kafkalite is not on PyPI, so the suggested command installs from a checkout, a file or a URL.
        failure = self._make_error(
            f"{self._feature} requires the '{self._extra}' extra ({cause}): run pip install '.[{self._extra}]' in your "
            f"kafkalite checkout, or pip install 'WHEEL_FILE[{self._extra}]' if you installed a wheel, or add the "
            "extra to the Git requirement that you installed"
        )
        if isinstance(failure, ImportError):
            failure.name = cause.name
        if self._extra == "wire" and current_thread() is not main_thread():
            # In a server's thread, the client gets only an error code, so the operator needs the message in the log.
            rarely.error("%s", failure)
        raise failure from error

    def _version_error(self) -> ImportError | None:
        """Return an error for the first package that is too old, or None if none is."""
        for package in self._packages:
            minimum = MIN_VERSIONS[self._extra][package]
            for version in _versions(package):
                if _is_older(version, minimum):
                    return ImportError(f"{package} {version} is too old, {minimum} or later is needed", name=package)
            _accepted_packages.add(package)
        return None


def _versions(package: str) -> list[str]:
    """Return the versions of the imported module and of the installed package, as far as they are known."""
    module_name = package.replace("-", "_")
    # Reading `__version__` as an attribute could call the module's `__getattr__`, which may warn.
    namespace = getattr(sys.modules.get(module_name), "__dict__", {})
    versions = (namespace.get("__version__"), _installed_version(module_name))
    return [str(version) for version in versions if version]


def _installed_version(module_name: str) -> str | None:
    """Return the version in the name of a package's metadata folder. `importlib.metadata` is slow to import."""
    for directory in sys.path:
        for folder in Path(directory).glob(f"{module_name}-[0-9]*-info", case_sensitive=False):
            _name, version, *_ = folder.stem.split("-")
            return version
    return None


def _is_older(version: str, minimum: str) -> bool:
    """Return whether a version is older than the minimum. One that does not start with a number is not."""
    release = _release(version)
    if not release:
        return False
    # Without the zeros, "2" would be older than "2.0".
    return (*release, 0, 0) < _release(minimum)


def _release(version: str) -> tuple[int, ...]:
    """Return the leading numbers of a version: 2.0.0 for `2.0.0rc1`."""
    suffix = version.lstrip("0123456789.")
    numbers = version.removesuffix(suffix).split(".")
    return tuple(int(number) for number in numbers if number)
