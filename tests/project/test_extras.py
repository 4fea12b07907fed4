"""An optional dependency that is too old gives the same error as a missing one."""

import subprocess
import sys
import tomllib
import types
from pathlib import Path

import pytest
from packaging.requirements import Requirement

from kafkalite.errors import UnsupportedError
from kafkalite.runtime import extras

ROOT = Path(__file__).parents[2]
MAIN = "from kafkalite.__main__ import main; sys.argv[1:] = {}; main()"
FEATURES = {
    "cli": ("rich", MAIN.format(["--version"])),
    "metrics": ("prometheus-client", "import kafkalite.metrics"),
    "kafka": ("confluent-kafka", "kafkalite.connect('kafka://localhost:1')"),
    "sql": ("duckdb", "kafkalite.connect(':memory:').sql('SELECT 1')"),
    "registry": ("grpcio-tools", "import kafkalite.registry"),
    "console": ("starlette", MAIN.format(["console", "missing.klite"])),
    "wire": ("crc32c", "kafkalite.serve(':memory:', port=0)"),
    "backup": ("obstore", "import kafkalite.backup"),
    "django": ("django", "import kafkalite.contrib.django"),
    "dlt": ("dlt", "import kafkalite.contrib.dlt"),
    "eventsourcing": ("eventsourcing", "import kafkalite.contrib.eventsourcing"),
    "opentelemetry": ("opentelemetry-api", "import kafkalite.contrib.opentelemetry"),
    "sentry": ("sentry-sdk", "import kafkalite.contrib.sentry"),
}


def test_the_minimum_versions_are_those_of_pyproject() -> None:
    declared = tomllib.loads((ROOT / "pyproject.toml").read_text())["project"]["optional-dependencies"]
    expected = {
        extra: {
            requirement.name: bound.version
            for requirement in map(Requirement, lines)
            for bound in requirement.specifier
            if bound.operator == ">="
        }
        for extra, lines in declared.items()
        if extra not in ("all", "test", "dev", "docs")
    }
    assert expected == extras.MIN_VERSIONS
    assert expected.keys() == FEATURES.keys()


@pytest.mark.parametrize("extra", FEATURES)
def test_a_package_that_is_too_old_is_named(extra: str, tmp_path: Path) -> None:
    package, statement = FEATURES[extra]
    metadata = tmp_path / f"{package.replace('-', '_')}-0.0.1.dist-info"
    metadata.mkdir()
    (metadata / "METADATA").write_text(f"Metadata-Version: 2.1\nName: {package}\nVersion: 0.0.1\n")
    command = [sys.executable, "-c", f"import sys, kafkalite; {statement}"]
    error = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False).stderr
    assert f"requires the '{extra}' extra ({package} 0.0.1 is too old" in " ".join(error.split())


@pytest.mark.parametrize(
    ("version", "is_old"),
    [("2.9.9", True), ("2", True), ("2.16", False), ("2.16.0rc1", False), ("10.0", False), ("?", False)],
)
def test_an_old_module_explains_any_failure(version: str, is_old: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "confluent_kafka", types.SimpleNamespace(__version__=version))
    with pytest.raises(UnsupportedError if is_old else AttributeError), extras.Extra("a feature", "kafka"):
        raise AttributeError
