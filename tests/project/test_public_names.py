"""The list of public names is pinned, and importing the package is cheap.

`REWRITE=1 python -m pytest tests/project/test_public_names.py` rewrites `public_names.txt`. Removing a name from it
breaks users' programs.
"""

import inspect
from pathlib import Path

import pytest

import kafkalite
from kafkalite import errors
from tests.kit import procs
from tests.kit.golden import compare

PUBLIC_NAMES = Path(__file__).with_name("public_names.txt")
CORE = {"lmdb", "msgpack", "xxhash", "zstandard"}
UNMEASURED = {"COVERAGE_PROCESS_START": "", "COVERAGE_PROCESS_CONFIG": ""}
"""The environment of a child whose imports are counted: coverage.py would add its own."""

THIRD_PARTY = """
import sys
before = set(sys.modules)
{code}
new = [name for name in set(sys.modules) - before if getattr(sys.modules[name], "__file__", None)]
print(*sorted({{name.partition(".")[0] for name in new}} - set(sys.stdlib_module_names) - {{"kafkalite"}}))
"""
USE = """
import kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    topic = store.topic("orders", partitions=2)
    topic.append(b"1", key=b"alice")
    with store.producer() as producer:
        producer.send(topic, b"2").result()
    assert [record.value for record in topic.read()]
    assert store.check().ok
"""


def imported(code: str, *arguments: object) -> set[str]:
    """The third-party packages that are in a fresh interpreter after this code and were not before."""
    with procs.python(THIRD_PARTY.format(code=code), *arguments, env=UNMEASURED) as child:
        return set(child.succeed()[-1].split())


def described(name: str) -> str:
    """A line of the golden file: the name, and its members or parameters."""
    value = getattr(kafkalite, name)
    if inspect.isclass(value):
        ours = [base for base in value.__mro__ if base.__module__.startswith("kafkalite")]
        members = {member for base in ours for member in vars(base) if not member.startswith("_")}
        members &= set(dir(value))  # without the names of other libraries, which only raise an error
        return " ".join([name, *(f".{member}" for member in sorted(members))])
    if inspect.isfunction(value):
        return f"{name}({', '.join(inspect.signature(value).parameters)})"
    return name


def test_public_names_are_pinned() -> None:
    compare(PUBLIC_NAMES, "".join(f"{described(name)}\n" for name in sorted(kafkalite.__all__)))


def test_public_names_exist_once() -> None:
    assert len(set(kafkalite.__all__)) == len(kafkalite.__all__)
    assert [name for name in kafkalite.__all__ if not hasattr(kafkalite, name)] == []


def test_other_errors_are_only_in_the_errors_module() -> None:
    with pytest.raises(AttributeError, match=r"it is kafkalite\.errors\.ConfigError"):
        getattr(kafkalite, errors.ConfigError.__name__)


def test_import_pulls_the_core_libraries_only() -> None:
    assert imported("import kafkalite") <= CORE


def test_use_pulls_the_core_libraries_only(tmp_path: Path) -> None:
    assert imported(USE, tmp_path / "shop.klite") <= CORE


def test_import_and_use_leave_out_what_only_administrators_need(tmp_path: Path) -> None:
    code = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    store.topic("orders").append(b"1")
seldom = {"subprocess", "tempfile", "difflib"}
seldom |= {f"kafkalite.storage.{name}" for name in ("cleaner.cleaner", "copy", "repair")}
assert not seldom & set(sys.modules), seldom & set(sys.modules)
assert {"check", "repair", "vacuum"} <= set(dir(kafkalite))
"""
    with procs.python(code, tmp_path / "shop.klite", env=UNMEASURED) as child:
        child.succeed()


@pytest.mark.gate
def test_append_and_read_import_no_slow_standard_modules(tmp_path: Path) -> None:
    """Each costs more than all of the engine: half the import was theirs."""
    code = """
import sys, kafkalite
with kafkalite.connect(sys.argv[1]) as store:
    topic = store.topic("orders")
    topic.append(b"1")
    assert [record.value for record in topic.read()] == [b"1"]
dear = {"dataclasses", "inspect", "logging", "traceback", "shutil", "socket", "zstandard", "asyncio", "msgspec"}
dear |= {"hashlib", "secrets", "json", "decimal"}
assert not dear & set(sys.modules), dear & set(sys.modules)
assert "ShareGroup" in dir(kafkalite)
"""
    with procs.python(code, tmp_path / "shop.klite", env=UNMEASURED) as child:
        child.succeed()


def test_errors_are_printed_until_the_user_configures_logging() -> None:
    code = """
from kafkalite.runtime.log import log
log().getChild("workers").error("printed by Python")
import logging
assert not logging.getLogger("kafkalite").handlers
logging.basicConfig(format="seen: %(message)s")
log().error("this")
assert not logging.getLogger("kafkalite").handlers
"""
    with procs.python(code) as child:
        child.succeed()
        assert child.complaints == ["printed by Python", "seen: this"]


def test_import_starts_no_thread_and_configures_no_logging() -> None:
    code = """
import signal, threading, logging
handlers = [signal.getsignal(number) for number in signal.valid_signals()]
import kafkalite
assert threading.active_count() == 1, threading.enumerate()
assert not logging.getLogger().handlers
assert handlers == [signal.getsignal(number) for number in signal.valid_signals()]
"""
    with procs.python(code) as child:
        child.succeed()
