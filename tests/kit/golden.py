"""Golden scripts: commands, and what the system answered, in a text file that is reviewed as a diff.

    # A topic remembers its partitions.
    topic orders partitions=2
      created

    append orders key=alice
    | 42
      orders-1@0

A line at the margin is a command, split as a shell does: its name, words, and options `name=value`. Lines that begin
with `| ` below it are its input, indented ones the answer. Comments and blank lines stay where they are; blank lines
and spaces at the end of an answer do not count, since editors remove them.

A test gives `run` a function from command to answer. With REWRITE=1 in the environment the file is written instead
of compared: then read its diff as carefully as code. `compare` does the same for a file without commands.
"""

import os
import shlex
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from difflib import unified_diff
from pathlib import Path
from typing import Final

from kafkalite.errors import KafkaliteError

INDENT: Final = "  "
INPUT_MARK: Final = "|"
COMMENT_MARK: Final = "#"


class GoldenMismatchError(AssertionError):
    """The output differs from the golden file. The message contains the diff."""


class GoldenSyntaxError(ValueError):
    """A golden script has input or an answer that follows no command."""


@dataclass(frozen=True)
class Command:
    """One command of a script, `name word … option=value …`, with its joined input lines and its line number."""

    name: str
    words: tuple[str, ...] = ()
    options: dict[str, str] = field(default_factory=dict)
    input: str = ""
    line: int = 0


def run(path: Path, execute: Callable[[Command], str]) -> None:
    """Pass each command of the script at `path` to `execute`, and compare or rewrite the answers.

    A `KafkaliteError` from `execute` becomes an answer, such as `OffsetConflictError: …`. Other errors are not caught.
    Raises `GoldenMismatchError` with the whole diff, or `GoldenSyntaxError` with the line.
    """
    script = path.read_text(encoding="utf-8")
    compare(path, "".join(_replay(script, execute, path.name)))


def compare(path: Path, text: str) -> None:
    """Compare `text` with the file, or with REWRITE=1 write it. Raises `GoldenMismatchError`."""
    if os.environ.get("REWRITE") == "1":
        path.write_text(text, encoding="utf-8")
        return

    golden = path.read_text(encoding="utf-8") if path.exists() else ""
    if text != golden:
        lines = unified_diff(golden.splitlines(), text.splitlines(), f"{path.name} (golden)", "now", lineterm="")
        raise GoldenMismatchError(
            "\n".join([f"{path} differs; if it should, run again with REWRITE=1 and read its diff", *lines])
        )


def _replay(script: str, execute: Callable[[Command], str], file_name: str) -> Iterator[str]:
    """Yield the text of the script, with the current answers in place of the recorded ones."""
    for block in _blocks(script, file_name):
        yield from block.verbatim_lines
        if block.command is not None:
            yield from _indented(_answer(execute, block.command))
            yield "\n" * block.blank_count


@dataclass(slots=True)
class _Block:
    """A comment, a blank line, or a command with its input."""

    verbatim_lines: list[str]
    command: Command | None = None
    blank_count: int = 0
    """The number of blank lines after the command's answer."""


def _blocks(script: str, file_name: str) -> Iterator[_Block]:
    """Split a script into blocks, and drop its recorded answers."""
    lines = script.splitlines()
    number = 0
    while number < len(lines):
        line = lines[number]
        number += 1
        if not line.strip() or line.startswith(COMMENT_MARK):
            yield _Block([f"{line}\n"])
            continue

        if line.startswith((INDENT, INPUT_MARK)):
            raise GoldenSyntaxError(f"{file_name}:{number}: {line!r} follows no command: put it below one")

        input_end = _end_of(lines, number, lambda text: text.startswith(INPUT_MARK))
        answer_end = _end_of(lines, input_end, lambda text: text.startswith(INDENT) or not text.strip())
        input_lines = lines[number:input_end]
        yield _Block(
            verbatim_lines=[f"{text}\n" for text in (line, *input_lines)],
            command=_parse_command(line, input_lines, number),
            blank_count=_count_trailing_blanks(lines[input_end:answer_end]),
        )
        number = answer_end


def _parse_command(line: str, input_lines: list[str], number: int) -> Command:
    name, *arguments = shlex.split(line)
    words = tuple(argument for argument in arguments if "=" not in argument)
    options = dict(argument.split("=", 1) for argument in arguments if "=" in argument)
    text = "\n".join(input_line.removeprefix(INPUT_MARK).removeprefix(" ") for input_line in input_lines)
    return Command(name, words, options, text, number)


def _answer(execute: Callable[[Command], str], command: Command) -> str:
    try:
        return execute(command)
    except KafkaliteError as error:
        return f"{type(error).__name__}: {error}"


def _indented(answer: str) -> Iterator[str]:
    for line in answer.rstrip().splitlines():
        yield f"{INDENT}{line}".rstrip() + "\n"


def _end_of(lines: list[str], start: int, belongs: Callable[[str], bool]) -> int:
    """Return the index of the first line from `start` on for which `belongs` is false, or else the number of lines."""
    end = start
    while end < len(lines) and belongs(lines[end]):
        end += 1
    return end


def _count_trailing_blanks(lines: list[str]) -> int:
    for count, line in enumerate(reversed(lines)):
        if line.strip():
            return count
    return len(lines)
