"""A test asserts an error's type and values, not its sentence, so that rewording a message breaks no test.

Match what the message must contain: the offending value, a name, an offset, a setting, or the call that it recommends.
If the same call can raise another error with the same type and values, add a short term that distinguishes the two.
"""

import ast
import re
from pathlib import Path

from tests.kit.table import for_each

TESTS = Path(__file__).parents[1]
WORDING_MODULES = {
    TESTS / "unit" / "contract" / "test_habits.py",  # the advice for users of other libraries
}
"""The modules whose subject is the wording itself."""

FIVE_WORDS = r"\b[A-Za-z]+(?:[,:;]? [A-Za-z]+){4}\b"
SUSPECT = re.compile(rf"match=(?:\(\s+)?.*{FIVE_WORDS}")


def pinned_sentences(source: str) -> list[str]:
    """The string literals in the `match=` arguments of `source` that have five or more consecutive words."""
    if not SUSPECT.search(source):  # parsing every test module would take seconds
        return []

    keywords = [node for node in ast.walk(ast.parse(source)) if isinstance(node, ast.keyword)]
    parts = [part for keyword in keywords if keyword.arg == "match" for part in ast.walk(keyword.value)]
    literals = [str(part.value) for part in parts if isinstance(part, ast.Constant)]
    return [literal for literal in literals if re.search(FIVE_WORDS, literal)]


@for_each(sorted(set(TESTS.rglob("*.py")) - WORDING_MODULES))
def test_no_pattern_pins_a_sentence(path: Path) -> None:
    assert pinned_sentences(path.read_text(encoding="utf-8")) == [], "match the values in the message instead"


@for_each(
    [
        ('"is closed: open it again"', ["is closed: open it again"]),
        ('rf"{name} is not a valid path"', [" is not a valid path"]),
        ('re.escape("pass a topic or its name")', ["pass a topic or its name"]),
        ('(\n    "pass a topic or its name"\n)', ["pass a topic or its name"]),
        ("\"topic 't', partition 0, offset 1 .*not committed\"", []),
    ]
)
def test_canary_a_sentence_is_seen(pattern: str, sentences: list[str]) -> None:
    assert pinned_sentences(f"pytest.raises(ValueError, match={pattern})") == sentences
