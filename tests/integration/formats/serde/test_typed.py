"""Integration tests that extend `tests/unit/formats/serde/test_typed.py`."""

import subprocess
import sys


def run(code):
    return subprocess.run([sys.executable, "-c", code], check=True, capture_output=True, text=True).stdout.split()


def test_msgspec_is_imported_when_a_typed_serde_is_first_used():
    out = run(
        "import sys, kafkalite.formats.serde as s\n"
        "is_in = lambda: print('msgspec' in sys.modules)\n"
        "for spec in (None, bytes, str, int, s.JSON, s.MSGPACK, s.optional(s.JSON)):\n"
        "    s.resolve(spec); s.resolve_key(spec)\n"
        "repr(s.JSON), s.resolve(str).serialize('x')\n"
        "is_in()\n"
        "s.JSON.serialize([1])\n"
        "is_in()\n"
    )
    assert out == ["False", "True"]


def test_pydantic_is_imported_only_by_the_user():
    out = run(
        "import sys, kafkalite\n"
        "from tests.unit.formats.serde.shapes import Even, Order\n"
        "with kafkalite.connect(':memory:') as store:\n"
        "    store.topic('t', key=dict, value=Order | Even).append(Even(2), key={'a': 1})\n"
        "print('pydantic' in sys.modules)\n"
    )
    assert out == ["False"]
