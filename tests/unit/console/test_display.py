"""Rendering bytes as text, with a detected type or one that the user chose."""

import json

import pytest

import kafkalite
from kafkalite.console.display import MAX_DECODED_BYTES, field_paths, field_texts, render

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
    assert render(data, kind, 100) == {"text": text, "type": found, "truncated": False, "error": ""}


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
    rendered = render(data, kind, 100, pretty=True)
    assert rendered["text"] == text
    assert rendered["error"][:8] == f"not {kind}: "[:8]


def test_broken_json_is_text_unless_json_was_chosen() -> None:
    assert render(b"[INFO] ready", "auto", 100, pretty=True) == {
        "text": "[INFO] ready", "type": "text", "truncated": False, "error": "",
    }  # fmt: skip
    assert "not json" in render(b"[INFO] ready", "json", 100)["error"]


def test_a_huge_value_is_cut() -> None:
    rendered = render(b'{"a": "' + b"x" * (MAX_DECODED_BYTES + 1), "auto", 50, pretty=True)
    assert len(rendered["text"]) == 50
    assert rendered["truncated"] is True
    assert rendered["type"] == "json"
    assert render("ü".encode() * 1000, "auto", 10)["text"] == "ü" * 10
    assert render(b"\xff" * MAX_DECODED_BYTES * 2, "auto", 50)["truncated"]


def test_json_is_laid_out_without_changing_large_numbers() -> None:
    rendered = render(b'{"id":12345678901234567890,"id":1.10,"e":1e999}', "auto", 100, pretty=True)
    assert rendered["text"] == '{\n  "id": 12345678901234567890,\n  "id": 1.10,\n  "e": 1e999\n}'


@pytest.mark.parametrize("text", ["ü😀", "\\u00fc", '"\n', "\ud800", "\u202e", "ü\0"])
def test_escapes_are_replaced_only_by_equal_printable_text(text: str) -> None:
    shown = render(json.dumps([text]).encode(), "auto", 100)["text"]
    assert json.loads(shown) == [text]
    assert shown.isprintable()
    assert ("😀" in shown) == ("😀" in text)


def test_fields_are_found_by_their_paths() -> None:
    value = {"a": {"b": {"c": 1.5}}, "a.b": {"d": None}, "list": [{"x": 1}]}
    for data in json.dumps(value).encode(), kafkalite.MSGPACK.serialize(value):
        assert list(field_paths(data)) == ["a", "a.b", "a.b.c", "a.b", "a.b.d", "list"]
        fields = field_texts(data, ["a.b.c", "a.b.d", "list.x"])
        assert [field and field["text"] for field in fields] == ["1.5", "null", None]
    for data in None, b"", b"[1]", b'{"a":', DEEP, b"\xff\x00":
        assert list(field_paths(data)) == []
        assert field_texts(data, ["a"]) == [None]
