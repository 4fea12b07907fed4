"""The package keeps the import rules; and the checker finds each kind of violation in small packages."""

from dataclasses import replace
from itertools import pairwise
from pathlib import Path

import pytest

from tests.project.layers import ALLOWED, EXCEPTIONS, LAYERS, RULES, Rules, violations

PACKAGE = Path(__file__).parents[2] / "kafkalite"

UPWARDS = "in no lower layer"
SMALL = Rules(
    layers=("errors", "disk clock", "records", "storage cache", "store", "kafkalite", "cli demo"),
    applications="cli demo",
    allowed={
        "lmdb": {"storage": "the index"},
        "os": {"disk": "files"},
        "open": {"disk": "files"},
        "time": {"clock": "time"},
    },
)


def small_package(tmp_path: Path, **modules: str) -> Path:
    """A package of these modules; `__` in a name stands for a folder."""
    for name, source in modules.items():
        path = tmp_path / (name.replace("__", "/") + ".py")
        path.parent.mkdir(parents=True, exist_ok=True)
        (path.parent / "__init__.py").touch()
        path.write_text(source)
    (tmp_path / "__init__.py").touch()
    return tmp_path


def breaks(tmp_path: Path, **modules: str) -> list[str]:
    """Violations about a small package, those about unused permissions left out."""
    return [line for line in violations(small_package(tmp_path, **modules), SMALL) if "does not need" not in line]


@pytest.mark.gate
def test_the_rules_are_kept() -> None:
    assert violations(PACKAGE) == []


def test_every_package_is_in_one_layer() -> None:
    packages = " ".join(LAYERS).split()
    assert len(packages) == len(set(packages))


def test_every_permission_gives_its_reason() -> None:
    assert all([*EXCEPTIONS.values(), *(why for users in ALLOWED.values() for why in users.values())])


@pytest.mark.parametrize(
    ("module", "source", "violation"),
    [
        pytest.param("records__a", "from kafkalite.storage import b", UPWARDS, id="upwards"),
        pytest.param("records__a", "def f():\n    import kafkalite.storage.b", UPWARDS, id="in_a_function"),
        pytest.param("records__a", "from ..storage.b import x", UPWARDS, id="relative"),
        pytest.param("errors", "from kafkalite import store", UPWARDS, id="submodule_of_the_root"),
        pytest.param("storage__c", "from kafkalite import connect", UPWARDS, id="root_from_below"),
        pytest.param("storage__c", "import kafkalite", UPWARDS, id="plain_root_from_below"),
        pytest.param("cache__c", "from kafkalite.storage import b", UPWARDS, id="same_layer"),
        pytest.param("demo__c", "from kafkalite.cli import x", "only the public API", id="other_application"),
        pytest.param("cli__c", "from kafkalite.storage.b import x", "only the public API", id="behind_the_api"),
        pytest.param("store", "from kafkalite.storage.b import _x", "private to storage", id="private_name"),
        pytest.param("records__a", "import lmdb", "may not use lmdb", id="library_of_another_package"),
        pytest.param("errors", "import lmdb.tool", "may not use lmdb", id="library_on_the_ground"),
        pytest.param("storage__c", "import os\nos.pwrite(1, b'', 0)", "os.pwrite", id="os"),
        pytest.param("storage__c", "from os import pwrite", "os.pwrite", id="from_os"),
        pytest.param("storage__c", "open('x')", "open", id="open"),
        pytest.param("storage__c", "def f(path): path.write_bytes(b'')", ".write_bytes", id="path_method"),
        pytest.param("storage__c", "def f(place): place.path.unlink()", ".unlink", id="path_method_of_field"),
        pytest.param("storage__c", "import time", "may not use time", id="time"),
        pytest.param("storage__c", "import numpy", "for nobody", id="library_of_no_package"),
        pytest.param("storage__c", "from time import sleep", "time.sleep", id="from_time"),
        pytest.param("storage__c", "def f(datetime): datetime.now()", "datetime.now", id="time_by_datetime"),
        pytest.param("attic", "x = 1", "has no layer", id="package_without_a_layer"),
    ],
)
def test_canary(tmp_path: Path, module: str, source: str, violation: str) -> None:
    others = {"clock": "", "storage__b": "x = _x = 1", "store": "", "cli__d": "x = 1"}
    reported = breaks(tmp_path, **(others | {module: source}))
    assert len(reported) == 1
    assert reported[0].startswith(module.replace("__", "."))
    assert violation in reported[0]


@pytest.mark.parametrize(
    ("module", "source"),
    [
        pytest.param("storage__c", "from kafkalite.records.a import x", id="downwards"),
        pytest.param("storage__c", "from . import b\nfrom .b import _x", id="own_package"),
        pytest.param("storage__c", "import lmdb", id="library"),
        pytest.param("storage__c", "import os\nx = os.fspath('a') + os.sep", id="os_on_values"),
        pytest.param("storage__c", "from kafkalite import disk\ndisk.unlink('x')", id="files_through_disk"),
        pytest.param("disk", "import os\nos.open('x', 0)\nopen('x')", id="disk"),
        pytest.param("clock", "import time\nfrom datetime import datetime\ndatetime.now()", id="clock"),
        pytest.param("store", "from kafkalite import disk", id="modules_of_the_root"),
        pytest.param("cli__c", "import kafkalite\nfrom kafkalite import connect", id="application"),
        pytest.param("storage__c", "import struct\nfrom . import b", id="standard_library"),
    ],
)
def test_what_is_allowed_passes(tmp_path: Path, module: str, source: str) -> None:
    others = {"disk": "", "storage__b": "_x = 1", "records__a": "x = 1"}
    assert breaks(tmp_path, **(others | {module: source})) == []


@pytest.mark.parametrize(
    "source",
    [
        pytest.param("from kafkalite.storage import a", id="module"),
        pytest.param("from kafkalite.storage.a import x", id="name"),
        pytest.param("def f():\n    from . import a", id="in_a_function"),
    ],
)
def test_modules_of_a_package_in_a_cycle_are_found(tmp_path: Path, source: str) -> None:
    modules = {"storage__a": "from . import b", "storage__b": "from . import c", "storage__c": source}
    (violation,) = breaks(tmp_path, **modules)
    _, _, cycle = violation.rpartition(": ")
    arrows = set(pairwise(cycle.split(" -> ")))
    assert arrows == {("storage.a", "storage.b"), ("storage.b", "storage.c"), ("storage.c", "storage.a")}


def test_a_cycle_through_an_import_for_types_is_allowed_only_in_the_api(tmp_path: Path) -> None:
    cycle = {"a": "from . import b", "b": "if TYPE_CHECKING:\n    from .a import X"}
    modules = {f"{package}__{name}": source for package in ("storage", "api") for name, source in cycle.items()}
    (violation,) = violations(small_package(tmp_path, **modules), Rules(("storage", "api", "kafkalite")))
    assert violation.startswith("storage.")


def test_a_package_above_storage_can_be_kept_from_it(tmp_path: Path) -> None:
    tree = small_package(tmp_path, store="from kafkalite.storage import b", storage__b="")
    (violation,) = violations(tree, replace(SMALL, allowed={}, without_storage="store"))
    assert "may not import storage.b" in violation


@pytest.mark.parametrize("module", ["api.store", "network.replication.host"])
@pytest.mark.parametrize("add_on", ["tasks", "sql", "registry", "mirror", "backup", "console", "cli", "contrib"])
def test_no_exception_lets_the_core_or_the_network_import_an_add_on(tmp_path: Path, module: str, add_on: str) -> None:
    modules = {module.replace(".", "__"): f"import kafkalite.{add_on}", add_on: ""}
    rules = replace(RULES, allowed={}, exceptions={(module, add_on): "argued"})

    reported = violations(small_package(tmp_path, **modules), rules)

    assert reported[0].endswith(f"may not import the add-on {add_on}")


def test_only_the_store_may_import_what_runs_a_query(tmp_path: Path) -> None:
    importing = "from kafkalite.sql.query import run"
    tree = small_package(tmp_path, api__store=importing, api__topic=importing, sql__query="")

    reported = violations(tree, replace(RULES, allowed={}, exceptions={}))

    assert reported == ["api.topic:1: api may not import the add-on sql"]


def test_every_cycle_is_found(tmp_path: Path) -> None:
    cycle = {"a": "from . import b", "b": "from . import a"}
    modules = {f"{package}__{name}": source for package in ("storage", "cache") for name, source in cycle.items()}
    assert len(breaks(tmp_path, **modules)) == 2


def test_an_exception_opens_a_cycle_and_is_needed_only_there(tmp_path: Path) -> None:
    rules = replace(SMALL, allowed={}, exceptions={("storage.b", "storage.a"): "argued"})
    tree = small_package(tmp_path, storage__a="from . import b", storage__b="from . import a")
    assert violations(tree, rules) == []
    (tree / "storage" / "a.py").write_text("")
    (violation,) = violations(tree, rules)
    assert violation.startswith("storage.b does not need")


def test_an_exception_that_nothing_needs_is_a_violation(tmp_path: Path) -> None:
    rules = replace(SMALL, allowed={}, exceptions={("cli", "storage"): "argued, once"})
    tree = small_package(tmp_path, cli__c="", storage__b="")
    assert violations(tree, rules) == ["cli does not need its permission for storage: take it out of the table"]


def test_an_exception_holds_for_what_it_names_only(tmp_path: Path) -> None:
    rules = replace(SMALL, allowed={}, exceptions={("cli.c", "storage"): "argued"})
    importing = "from kafkalite.storage import b"
    (violation,) = violations(small_package(tmp_path, cli__c=importing, cli__d=importing, storage__b=""), rules)
    assert violation.startswith("cli.d:1: ")
