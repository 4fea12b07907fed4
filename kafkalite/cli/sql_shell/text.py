"""What the command line needs to know about SQL text: its tokens, where statements end, and COPY.

DuckDB's tokenizer is not used, because the shell also works on text that is still being typed.
"""

import os
import re
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Final, NamedTuple

from kafkalite.cli.app import CommandFailedError

_TOKEN: Final = re.compile(
    r"""(?P<comment>--[^\n]*|/\*)
    |(?P<string>[eE]'(?:[^'\\]|\\.|'')*+'?|'(?:[^']|'')*+'?|(?P<tag>\$(?:[^\W\d]\w*)?\$).*?(?:(?P=tag)|\Z))
    |(?P<quoted>"(?:[^"]|"")*+"?)
    |(?P<number>\d[\d_]*(?:\.\d*)?(?:[eE][+-]?\d+)?)
    |(?P<word>\w[\w$]*)
    |(?P<symbol>\S)""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_MARK: Final = re.compile(r"/\*|\*/")
FILE_FORMATS: Final = ("parquet", "csv")
COPY_SYNTAX: Final = "COPY (SELECT …) TO 'FILE.parquet' or 'FILE.csv'"


class ShellToken(NamedTuple):
    """A comment, string, quoted name, number, word or symbol. An unterminated one extends to the end of the text."""

    kind: str
    text: str
    start: int

    @property
    def end(self) -> int:
        """The position after the token."""
        return self.start + len(self.text)

    @property
    def name(self) -> str:
        """The text without the quotes of a name."""
        return self.text[1:].removesuffix('"').replace('""', '"') if self.kind == "quoted" else self.text


def tokenize(text: str) -> Iterator[ShellToken]:
    """Yield all tokens, including comments."""
    end = 0
    while match := _TOKEN.search(text, end):
        end = _comment_end(text, match.start()) if match[0] == "/*" else match.end()
        yield ShellToken(str(match.lastgroup), text[match.start() : end], match.start())


def _comment_end(text: str, start: int) -> int:
    depth = 0
    for mark in _COMMENT_MARK.finditer(text, start):
        depth += 1 if mark[0] == "/*" else -1
        if depth == 0:
            return mark.end()
    return len(text)


def code_tokens(text: str) -> list[ShellToken]:
    """Return the tokens without comments."""
    return [token for token in tokenize(text) if token.kind != "comment"]


def split(text: str) -> tuple[list[str], str]:
    """Return the statements that end in a semicolon, without it and without empty ones, and the remaining text."""
    parts = []
    start = 0
    for token in tokenize(text):
        if token.text == ";":
            parts.append(text[start : token.start].strip())
            start = token.end
    return [part for part in parts if code_tokens(part)], text[start:]


def statements(lines: Iterable[str]) -> Iterator[str]:
    """Yield each statement of a script as soon as it is complete. The last one needs no semicolon."""
    rest = ""
    for line in lines:
        rest += line
        if ";" in line:
            complete, rest = split(rest)
            yield from complete
    if code_tokens(rest):
        yield rest.strip()


def first_keyword(statement: str) -> str:
    """Return the first token after any comments, in uppercase."""
    return next((token.text.upper() for token in tokenize(statement) if token.kind != "comment"), "")


def is_write(statement: str) -> bool:
    """Return whether a statement needs a writable store."""
    return first_keyword(statement) in ("CREATE", "DROP", "INSERT")


def is_declaration(statement: str) -> bool:
    """Return whether a statement creates a stream or table without reading one, so that it works on a new store."""
    words = [token.text.upper() for token in code_tokens(statement)]
    if words[1:3] == ["OR", "REPLACE"]:
        del words[1:3]
    return words[:2] in (["CREATE", "STREAM"], ["CREATE", "TABLE"]) and "FROM" not in words


class Export(NamedTuple):
    """A query, and the file for its result."""

    query: str
    path: Path
    file_format: str


def format_of(path: str) -> str | None:
    """Return the format that a file's extension stands for."""
    extension = Path(path).suffix[1:].lower()
    return extension if extension in FILE_FORMATS else None


def parse_copy(statement: str) -> Export:
    """Parse `COPY {(query) | topic} TO 'file' [[WITH] (option, …)]`. Raises `CommandFailedError`."""
    tokens = code_tokens(statement)[1:]
    # The source is a query in parentheses, or the single token of a topic's name.
    source_end = _closing_parenthesis(tokens) if tokens and tokens[0].text == "(" else 0
    rest = tokens[source_end + 1 :]
    if rest and rest[0].text.upper() == "FROM":
        raise CommandFailedError("COPY … FROM is not supported: load a file with `kafkalite produce`")
    if len(rest) < 2 or rest[0].text.upper() != "TO" or not re.fullmatch(r"'(?:[^']|'')+'", rest[1].text):
        raise CommandFailedError(f"this form of COPY is not supported: write {COPY_SYNTAX}")

    if source_end:
        query = statement[tokens[0].end : tokens[source_end].start]
    else:
        # A query that names `_is_tombstone` includes the tombstones.
        query = f"FROM {tokens[0].text} SELECT * EXCLUDE (_is_tombstone)"

    path = rest[1].text[1:-1].replace("''", "'")
    file_format = _format_option(rest[2:]) or format_of(path)
    if file_format is None:
        raise CommandFailedError(
            f"cannot determine the format of {path!r}: use the extension .parquet or .csv, or add (FORMAT csv)"
        )
    return Export(query, Path(os.path.expanduser(path)), file_format)  # noqa: PTH111  (Path's raises for unknown users)


def _closing_parenthesis(tokens: list[ShellToken]) -> int:
    """Return the index of the token that closes the first one, or the number of tokens if none does."""
    depth = 0
    for index, token in enumerate(tokens):
        if token.text == "(":
            depth += 1
        elif token.text == ")":
            depth -= 1
        if depth == 0:
            return index
    return len(tokens)


def _format_option(tokens: list[ShellToken]) -> str | None:
    """Return the FORMAT among the options of COPY. Other options are accepted if they describe what is written."""
    text = " ".join(token.text for token in tokens)
    options = re.sub(r"(?i)^(?:WITH )?\( (.*) \)$", r"\1", text)
    if not options:
        return None

    file_format = None
    for option in options.split(" , "):
        name, _, value = option.lower().replace("'", "").partition(" ")
        if name == "format" and value in FILE_FORMATS:
            file_format = value
        elif (name, value) not in (("header", ""), ("header", "true"), ("delimiter", ",")):
            raise CommandFailedError(
                f"the option {option} of COPY is not supported: omit it, or use FORMAT parquet or FORMAT csv"
            )
    return file_format
