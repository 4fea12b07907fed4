"""Bytes as text, by a guess and by a chosen type."""

import json

import pytest

import kafkalite
from kafkalite.console.shown import MOST_DECODED, shown

DEEP = b"[" * 100_000


@pytest.mark.parametrize(
    ("data", "kind", "text", "found"),
    [
        (None, "auto", None, "null"),
        (b"", "auto", "", "text"),
        ("Grüße".encode(), "auto", "Grüße", "text"),
        (b'{"a": 1.10}', "auto", '{"a": 1.10}', "json"),
        ((-7).to_bytes(8, "big", signed=True), "auto", "-7", "int"),
        (kafkalite.MSGPACK.serialize({"a": [1]}), "auto", '{"a": [1]}', "msgpack"),
        (b"\x00\xff\x10", "auto", "00 ff 10", "hex"),
        (b"tea", "hex", "74 65 61", "hex"),
    ],
)
def test_bytes_are_text_of_their_type(data: bytes | None, kind: str, text: str | None, found: str) -> None:
    assert shown(data, kind, 100) == {"text": text, "type": found, "cut": False, "problem": ""}


@pytest.mark.parametrize(
    ("data", "kind", "text"),
    [
        (b'{"a": ', "json", '{"a": '),
        (DEEP, "json", "[" * 100),
        (b"\xff\x00", "json", "ff 00"),
        (b"tea", "int", "tea"),
        (b"\xc1", "msgpack", "c1"),
    ],
)
def test_what_is_not_of_the_chosen_type_is_shown_and_says_so(data: bytes, kind: str, text: str) -> None:
    found = shown(data, kind, 100, pretty=True)
    assert (found["text"], found["problem"][:8]) == (text, f"not {kind}: "[:8])


def test_broken_json_is_text_unless_json_was_chosen() -> None:
    assert shown(b"[INFO] ready", "auto", 100, pretty=True) == {
        "text": "[INFO] ready", "type": "text", "cut": False, "problem": "",
    }  # fmt: skip
    assert "not json" in shown(b"[INFO] ready", "json", 100)["problem"]


def test_a_huge_value_is_cut() -> None:
    found = shown(b'{"a": "' + b"x" * (MOST_DECODED + 1), "auto", 50, pretty=True)
    assert (len(found["text"]), found["cut"], found["type"]) == (50, True, "json")
    assert shown("ü".encode() * 1000, "auto", 10)["text"] == "ü" * 10
    assert shown(b"\xff" * MOST_DECODED * 2, "auto", 50)["cut"]


def test_json_is_laid_out_without_changing_large_numbers() -> None:
    found = shown(b'{"id":12345678901234567890}', "auto", 100, pretty=True)
    assert found["text"] == json.dumps({"id": 12345678901234567890}, indent=2)
