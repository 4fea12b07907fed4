"""A user who lacks a permission is told which one, and the command in the error grants it."""

import contextlib
import os
import re
import subprocess
from collections.abc import Callable
from pathlib import Path
from typing import Any

import lmdb
import pytest

import kafkalite
from kafkalite.storage.journal.place import Place, resolve
from kafkalite.storage.opening import opener
from kafkalite.storage.repair.damaged_files import read_superblock
from kafkalite.system import disk
from tests.kit import procs

pytestmark = pytest.mark.needs("root", "nobody")

AS_NOBODY = """
import os, pwd, sys
sys.dont_write_bytecode = True
import kafkalite
from kafkalite.__main__ import main

def command(*words):
    sys.argv[1:] = words
    try:
        main()
    except SystemExit as end:
        return end.code

path, what = sys.argv[1:3]
with kafkalite.connect(":memory:") as warm:  # all that is imported late: nobody may not read where Python lies
    warm.topic("t").append(b"v")
    list(warm.topic("t").read())
import grp, logging, shlex
if what == "command":
    command("consume", path + "-missing", "t")
nobody = pwd.getpwnam("nobody")
os.setgroups([]); os.setgid(nobody.pw_gid); os.setuid(nobody.pw_uid)
try:
    if what == "command":
        print("exit", command("consume", path, "t"))
        sys.exit()
    with kafkalite.connect(path, read_only=what not in ("write", "plain")) as store:
        topic = store.topic("t", create=False)
        if what == "write":
            store.topic("new")
        print("read", [record.value for record in topic.read()])
        if what == "follow":
            for record in topic.read(start=1, until=None):
                sys.exit(print("followed", record.value))
        if what == "again":
            sys.stdin.readline()
            print("read", [record.value for record in topic.read()])
except kafkalite.KafkaliteError as error:
    print("error", type(error).__name__, error)
"""
PARTS: dict[str, Callable[[Place], Path]] = {
    "file": lambda place: place.file,
    "index": lambda place: place.index,
    "lock file": lambda place: place.index_lock,
    "run directory": lambda place: place.run,
    "page": lambda place: place.run / "page",
    "directory": lambda place: place.directory,
    "parent": lambda place: place.path.parent.parent,
    "segment": lambda place: min(place.path.glob("*.segment"), default=place.file),
}
READ = "read [b'v']"


@pytest.fixture(params=["s.klite", "s"])
def place(open_to_all: Path, request: pytest.FixtureRequest) -> Place:
    """A cleanly closed store that all users may read."""
    path = open_to_all / "above" / "parent" / request.param
    path.parent.mkdir(parents=True)
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"v")
    return resolve(path)


def nobody(place: Place, what: str = "read") -> procs.Child:
    return procs.python(AS_NOBODY, place.path, what, cwd=Path("/"))


def said(place: Place, what: str = "read") -> str:
    with nobody(place, what) as child:
        return child.succeed()[-1]


def grant(refusal: str) -> None:
    """Run the command that an error suggests."""
    assert refusal.startswith("error StorePermissionError "), refusal
    assert "user nobody" in refusal
    assert "kafkalite serve" in refusal
    subprocess.run(["sh", "-c", re.findall("`(ch.*?)`", refusal)[0]], check=True)


def test_a_store_in_use_is_followed_after_the_suggested_command(place: Place) -> None:
    with kafkalite.connect(place.path) as store:
        refusal = said(place)
        assert "has it open" in refusal
        assert f"write permission on {place.file}" in refusal
        grant(refusal)
        with nobody(place, "follow") as child:
            child.wait_for(READ)
            store.topic("t").append(b"later")
            assert child.wait_for("followed") == "followed b'later'"
    assert said(place) == said(place, "write") == "read [b'v', b'later']"


@pytest.mark.parametrize("part", ["file", "segment", "directory", "parent"])
def test_an_unreadable_part_of_a_closed_store_is_named(place: Place, part: str) -> None:
    path = PARTS[part](place)
    path.chmod(0o700 if path.is_dir() else 0o600)
    refusal = said(place)
    assert re.search(f"lacks (read|search|read and search) permission on {path}[ ,.]", refusal), refusal
    grant(refusal)
    assert said(place) == READ
    assert "write" not in refusal, "it grants no more than is needed"


def test_an_unreadable_index_is_not_needed(place: Place) -> None:
    place.index.chmod(0o600)

    assert said(place) == READ


@pytest.mark.parametrize("mode", [0o755, 0o700])
@pytest.mark.parametrize("part", ["file", "index", "lock file", "run directory", "page"])
def test_the_one_unwritable_part_of_a_store_in_use_is_named(place: Place, part: str, mode: int) -> None:
    with kafkalite.connect(place.path) as store:
        subprocess.run(["chmod", "-R", "a+rwX", place.path.parent], check=True)
        path = PARTS[part](place)
        path.chmod(mode if path.is_dir() else mode & 0o666)
        refusal = said(place)
        if (part, mode) != ("run directory", 0o755):  # without wake-ups, a reader polls
            assert re.findall(r"permission on (\S+?)[.,]? ", refusal) == [str(path)], refusal
            grant(refusal)
        if (part, mode) == ("file", 0o700):  # only now can this user see that the store is in use
            grant(said(place))
        with nobody(place, "follow") as child:
            child.wait_for(READ)
            store.topic("t").append(b"later")
            assert child.wait_for("followed") == "followed b'later'"
        assert store.check().ok


def test_a_writable_file_in_an_unwritable_directory_is_read_but_not_written(place: Place) -> None:
    place.file.chmod(0o666)
    assert said(place) == READ
    refusal = said(place, "write")
    assert re.search(f"write permission on {place.index_directory}[.,] ", refusal)
    assert "is read-only" in refusal
    grant(refusal)
    assert said(place, "write") == READ


def test_a_store_that_needs_recovery_or_has_no_index_is_read(place: Place) -> None:
    with procs.python(
        "import kafkalite, os, sys; s = kafkalite.connect(sys.argv[1]); s.topic('new'); os._exit(0)", place.path
    ) as child:
        child.succeed()
    assert said(place) == READ
    kafkalite.connect(place.path).close()
    assert said(place) == READ
    disk.unlink(place.index)
    assert said(place) == READ


@pytest.mark.parametrize("what", ["follow", "again"])
@pytest.mark.parametrize("change", ["append", "append and close", "replace"])
def test_a_reader_of_a_closed_store_is_never_stale(place: Place, what: str, change: str) -> None:
    with nobody(place, what) as child, contextlib.ExitStack() as stack:
        child.wait_for(READ)
        if change == "replace":
            place.path.rename(place.path.with_stem("old"))
        stack.enter_context(kafkalite.connect(place.path)).topic("t").append(b"later")
        if change != "append":
            stack.close()
        if what == "again":
            child.say("continue")
        error = child.wait_for("error")
    assert error.startswith("error StoreFailedError")
    assert ("replaced" if change == "replace" else "opened for writing") in error


def test_the_command_line_shows_the_same_advice(place: Place) -> None:
    with kafkalite.connect(place.path), nobody(place, "command") as child:
        assert child.wait_for("exit") == "exit 1"
        child.wait()
        text = " ".join(" ".join(child.complaints).split())
    assert "has it open" in text
    assert "chmod" in text
    assert "Traceback" not in text


@pytest.mark.parametrize("has_index", [True, False])
def test_a_read_only_copy_is_read(place: Place, has_index: bool) -> None:
    if not has_index:
        place.index.unlink()
    subprocess.run(["sh", "-c", "cp -r parent copy && chmod -R a-w copy"], cwd=place.path.parents[1], check=True)
    copy = resolve(place.path.parents[1] / "copy" / place.path.name)
    assert said(copy) == said(copy, "plain") == READ
    assert said(copy, "command") in ("exit 0", "exit None")
    assert "for writing: Permission denied" in said(copy, "write")


def test_lmdb_never_sees_a_lock_file_of_a_private_index(place: Place, monkeypatch: pytest.MonkeyPatch) -> None:
    """py-lmdb would refuse whichever file gets its inode next, as "already open"."""
    seen = []
    open_environment = lmdb.open

    def recorded(path: bytes, **options: Any) -> lmdb.Environment:
        seen.append(os.path.lexists(path + b"-lock"))
        return open_environment(path, **options)

    monkeypatch.setattr(lmdb, "open", recorded)
    state, _ = read_superblock(place)
    assert state is not None
    with disk.opened(place.file, write=False) as fd:
        opener._private_index(place, fd, state).close()
    assert seen[-1] is False
