"""Invalid input: each error names the argument, its value, and the fix."""

import contextlib
import os
import socket
import sqlite3
import struct
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import KafkaliteError, Store
from kafkalite.errors import ConfigError, NotAStoreError, StoreLocationError, StorePermissionError, StoreVersionError
from kafkalite.formats.records.checksum import hash64
from kafkalite.storage.journal import superblock
from kafkalite.system import disk

OpenStore = Callable[..., Store]


# Settings


SCOPES: dict[str, Callable[..., Any]] = {
    "store": lambda store, **options: kafkalite.connect(store.path, **options),
    "store alter": lambda store, **options: store.alter(**options),
    "topic": lambda store, **options: store.topic("t", **options),
    "topic alter": lambda store, **options: store.topic("altered").alter(**options),
    "producer": lambda store, **options: store.producer(**options),
}
TYPOS = {
    "store": ("flush_intervall_ms", "flush_interval_ms"),
    "store alter": ("segment_byte", "segment_bytes"),
    "topic": ("retenton_ms", "retention_ms"),
    "topic alter": ("max_mesage_bytes", "max_message_bytes"),
    "producer": ("linger", "linger_ms"),
}


@pytest.mark.parametrize("scope", SCOPES)
def test_config_must_be_a_mapping_of_names(store: Store, scope: str) -> None:
    for config in ("x", {1: 1}):
        with pytest.raises(ConfigError, match="config= is not valid"):
            SCOPES[scope](store, config=config)


@pytest.mark.parametrize("scope", SCOPES)
def test_unknown_setting_gets_a_suggestion_in_both_forms(store: Store, scope: str) -> None:
    wrong, right = TYPOS[scope]
    for options, shown in (({wrong: 1}, wrong), ({"config": {wrong.replace("_", "."): 1}}, wrong.replace("_", "."))):
        with pytest.raises(ConfigError) as caught:
            SCOPES[scope](store, **options)
        assert f"unknown {scope.split(maxsplit=1)[0]} setting {shown!r}: did you mean {right!r}?" in str(caught.value)
    assert "t" not in store.topics()


VALID = {
    "store": ("flush_interval_ms", 1000),
    "store alter": ("flush_interval_ms", 5),
    "topic": ("retention_ms", 5),
    "topic alter": ("retention_ms", 5),
    "producer": ("linger_ms", 5),
}


@pytest.mark.parametrize("scope", SCOPES)
def test_a_setting_given_in_both_forms_is_refused(store: Store, scope: str) -> None:
    name, value = VALID[scope]
    with pytest.raises(ConfigError, match=f"{name.replace('_', '.')}.*given twice"):
        SCOPES[scope](store, **{name: value, "config": {name.replace("_", "."): value}})


@pytest.mark.parametrize("scope", SCOPES)
@pytest.mark.parametrize("value", [None, [], {}, True, b"5", "soon", -2, 2**70])
def test_a_wrong_value_is_named_with_its_setting(store: Store, scope: str, value: Any) -> None:
    name, _ = VALID[scope]
    with pytest.raises(ConfigError) as caught:
        SCOPES[scope](store, **{name: value})
    assert f"{name}={value!r}" in str(caught.value) or f"{name}={float(value)!r}" in str(caught.value)
    assert any(advice in str(caught.value) for advice in (": pass ", ": use "))


@pytest.mark.parametrize("durability", ["always", "", 5, True, b"commit"])
def test_invalid_durability_is_rejected_and_nothing_is_created(tmp_path: Path, durability: Any) -> None:
    with pytest.raises(ConfigError, match="durability="):
        kafkalite.connect(tmp_path / "s.klite", durability=durability)
    assert list(tmp_path.iterdir()) == []


# Paths


def sound(path: Path) -> bytes:
    """A sound store with one record, closed; gives the bytes of the file."""
    with kafkalite.connect(path) as store:
        store.topic("t").append(b"v")
        assert store.check().ok
    return path.read_bytes()


def _text(path: Path) -> None:
    path.write_bytes(b"not a store, and long enough to be one: " * 1000)


def _short(path: Path) -> None:
    path.write_bytes(b"x")


def _sqlite(path: Path) -> None:
    with sqlite3.connect(path) as database:
        database.execute("create table t (a)")
    database.close()


def _fifo(path: Path) -> None:
    os.mkfifo(path)


def _socket(path: Path) -> None:
    with socket.socket(socket.AF_UNIX) as server, contextlib.chdir(path.parent):
        server.bind(path.name)  # an absolute path may be too long for a socket


def _directory(path: Path) -> None:
    path.mkdir()
    (path / "thesis.tex").write_text("years of work")


# Once broken: the system's ENXIO comes out as it is.
@pytest.mark.parametrize(
    "make",
    [
        _text,
        _short,
        _sqlite,
        *(pytest.param(make, marks=pytest.mark.needs("special files")) for make in (_fifo, _socket)),
        _directory,
    ],
    ids=lambda make: make.__name__[1:],
)
@pytest.mark.parametrize("settings", [{}, {"create": False}, {"read_only": True}], ids=str)
def test_non_store_is_named_and_left_unchanged(
    tmp_path: Path, make: Callable[[Path], None], settings: dict[str, Any]
) -> None:
    path = tmp_path / "thing.klite"
    make(path)
    before = path.read_bytes() if path.is_file() else None
    with pytest.raises((NotAStoreError, StorePermissionError), match=r"thing\.klite") as caught:
        kafkalite.connect(path, **settings)
    assert isinstance(caught.value, OSError)
    assert (path.read_bytes() if path.is_file() else None) == before
    assert [entry.name for entry in tmp_path.iterdir()] == ["thing.klite"]


# Once broken: a directory `superblock-run` is made beside the superblock, and stays.
def test_a_file_of_a_store_is_not_the_store(open_store: OpenStore, tmp_path: Path) -> None:
    with open_store(tmp_path / "s") as store:
        store.topic("t").append(b"v")
    before = sorted(path.name for path in (tmp_path / "s").iterdir())
    for name in before:
        with pytest.raises(KafkaliteError):
            kafkalite.connect(tmp_path / "s" / name)
    assert sorted(path.name for path in (tmp_path / "s").iterdir()) == before
    with open_store(tmp_path / "s") as store:
        assert [record.value for record in store.topic("t").read()] == [b"v"]


# Once broken: mkdir's NotADirectoryError, FileExistsError and their like come out as they are.
@pytest.mark.parametrize("rest", ["s.klite", "deeper/s.klite", "s/"])
def test_a_path_that_leads_through_a_file_is_an_error_that_names_it(tmp_path: Path, rest: str) -> None:
    (tmp_path / "file.txt").write_text("in the way")
    with pytest.raises(KafkaliteError, match=r"file\.txt"):
        kafkalite.connect(f"{tmp_path}/file.txt/{rest}")


@pytest.mark.parametrize("wrong", [None, 5, b"path.klite", ["s.klite"], 1.5])
def test_non_path_target_is_a_type_error(wrong: Any) -> None:
    with pytest.raises(TypeError):
        kafkalite.connect(wrong)


def test_an_empty_path_is_not_the_working_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    with pytest.raises(KafkaliteError):
        kafkalite.connect("").close()
    assert list(tmp_path.iterdir()) == []


def test_a_store_of_a_newer_format_is_refused_and_left_as_it_is(tmp_path: Path) -> None:
    path = tmp_path / "s.klite"
    sound(path)
    data = newer(path)
    for settings in ({}, {"create": False}, {"read_only": True}):
        with pytest.raises(StoreVersionError, match=r"format 3, .* supports 2: upgrade") as caught:
            kafkalite.connect(path, **settings)
        assert "s.klite" in str(caught.value)  # fails: which store it is, is not said
    assert path.read_bytes() == data


def newer(path: Path) -> bytes:
    """Make a store one of a later format version, its checksums being right."""
    data = bytearray(path.read_bytes())
    for start in range(0, superblock.SIZE, superblock.HALF_SIZE):
        if data[start : start + 8] == superblock.MAGIC:
            struct.pack_into(">H", data, start + 8, superblock.FORMAT_VERSION + 1)
            end = start + superblock.HALF_SIZE - 8
            struct.pack_into(">Q", data, end, hash64(bytes(data[start:end])))
    path.write_bytes(data)
    return bytes(data)


def test_a_hard_link_is_refused_with_the_reason(tmp_path: Path) -> None:
    sound(tmp_path / "s.klite")
    (tmp_path / "second.klite").hardlink_to(tmp_path / "s.klite")
    with pytest.raises(StoreLocationError, match=r"several hard links.*find / -samefile"):
        kafkalite.connect(tmp_path / "s.klite")
    (tmp_path / "second.klite").unlink()
    sound(tmp_path / "s.klite")


@pytest.mark.parametrize("kind", ["nfs4", "cifs", "fuse.sshfs", "9p"])
def test_a_network_file_system_is_refused_by_name(tmp_path: Path, monkeypatch: pytest.MonkeyPatch, kind: str) -> None:
    monkeypatch.setattr(disk, "file_system_type", lambda _: kind)
    for path in (tmp_path / "s.klite", tmp_path / "no" / "such" / "place"):
        with pytest.raises(StoreLocationError, match=rf"\({kind}\).*local disk"):
            kafkalite.connect(path)
    assert list(tmp_path.iterdir()) == []


# Calls


def test_string_is_not_accepted_as_a_sequence_of_names(store: Store) -> None:
    store.topic("a")
    store.topic("b")
    name: Any = "ab"
    with pytest.raises(ConfigError, match=r"\['ab'\]"):
        store.read(name)


@pytest.mark.parametrize("wrong", [5, None, b"t", [5], [None]])
def test_invalid_topics_are_rejected(store: Store, wrong: Any) -> None:
    with pytest.raises((KafkaliteError, TypeError)):
        store.read(wrong)
