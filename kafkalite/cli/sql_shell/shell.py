"""The interactive shell of `kafkalite sql`."""

import contextlib
import os
import sys
from collections.abc import Iterable
from functools import partial
from pathlib import Path
from time import monotonic
from typing import Final

from prompt_toolkit import PromptSession
from prompt_toolkit.filters import is_searching
from prompt_toolkit.history import FileHistory, History, InMemoryHistory
from prompt_toolkit.key_binding import KeyBindings, KeyPressEvent
from prompt_toolkit.output import create_output

import kafkalite
from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError
from kafkalite.cli.options import connection_config, open_store
from kafkalite.cli.sql_shell.completion import SqlCompleter, SqlLexer
from kafkalite.cli.sql_shell.session import Printed, SqlSession, Terminated
from kafkalite.cli.sql_shell.text import code_tokens, split, statements, tokenize

PROMPT: Final = "sql> "
CONTINUATION: Final = "...> "
MAX_ROWS: Final = 40
"""The default of `.maxrows`, as in DuckDB's shell."""
QUIT_COMMANDS: Final = (".quit", ".exit", "quit", "exit", "\\q")
HELP_COMMANDS: Final = (".help", "help", "\\?", "?")
HELP: Final = """\
End a statement with a semicolon.

  SHOW TABLES;       list the topics
  DESCRIBE orders;   list the columns of a topic
  SHOW QUERIES;      list the persistent queries
  SELECT * FROM orders EMIT CHANGES;
                     print rows as they arrive
  COPY (SELECT …) TO 'result.parquet';
                     export to .parquet or .csv

  .tables            list the topics
  .maxrows N         print at most N rows; 0 prints all
  .help              print this text
  .quit              quit

  Tab                complete a keyword, topic or column
  Up, Down, Ctrl-R   browse or search the history
  Alt-Enter          insert a line break
  Ctrl-C             cancel the line or the running query
  Ctrl-D             quit"""


class Shell:
    """Prompts for statements and executes them, until Ctrl-D."""

    def __init__(self, session: SqlSession) -> None:
        self._session = session
        self._max_rows = MAX_ROWS if sys.stdout.isatty() else None
        open_store(session.store).close()  # This reports a missing store, with a hint.
        config = connection_config(session.store)  # click's context is not available in other threads
        self._completer = SqlCompleter(
            partial(kafkalite.connect, session.store, create=False, read_only=True, config=config)
        )

        # If the results are redirected, the prompt goes to the terminal on standard error.
        prompts_on_stderr = not sys.stdout.isatty() and sys.stderr.isatty()
        self._prompt: PromptSession[str] = PromptSession(
            PROMPT,
            multiline=True,
            prompt_continuation=CONTINUATION,
            lexer=SqlLexer(),
            completer=self._completer,
            complete_while_typing=False,
            history=_history(),
            key_bindings=_key_bindings(),
            enable_suspend=True,
            output=create_output(sys.stderr) if prompts_on_stderr else None,
        )

    def run(self) -> None:
        """Run the shell. Errors and Ctrl-C return to the prompt."""
        output.print_message("End a statement with a semicolon.", "Tab completes, .help shows help, Ctrl-D quits.")
        with contextlib.closing(self._completer), contextlib.suppress(EOFError):
            while True:
                try:
                    self._completer.clear_cache()
                    self._handle(self._prompt.prompt())
                except Terminated, BrokenPipeError:
                    raise
                except KeyboardInterrupt:
                    pass
                except (kafkalite.KafkaliteError, CommandFailedError, OSError) as error:
                    first_line, *other_lines = f"error: {error}".split("\n")
                    output.print_message(first_line, *(f"  | {line}" for line in other_lines))

    def _handle(self, text: str) -> None:
        """Run the submitted SQL statements or shell command. Quitting raises `EOFError`, as Ctrl-D does."""
        match _command(text):
            case None:
                for statement in statements([text]):
                    self._execute(statement)
            case [name] if name in QUIT_COMMANDS:
                raise EOFError
            case [name] if name in HELP_COMMANDS:
                output.print_message(*HELP.split("\n"))
            case [".tables"]:
                self._execute("SHOW TABLES")
            case [".maxrows", number] if number.isdecimal():
                self._max_rows = min(int(number), sys.maxsize) or None
            case _:
                raise CommandFailedError(f"{text.strip()!r} is not a valid command: .help lists the commands")

    def _execute(self, statement: str) -> None:
        start = monotonic()
        try:
            printed = self._session.execute(statement, self._max_rows)
        except KeyboardInterrupt:
            output.print_message("", f"canceled after {output.format_duration(monotonic() - start)}")
            raise
        if printed is not None:
            output.print_message(*_summary(printed, monotonic() - start).splitlines())


def _summary(printed: Printed, seconds: float) -> str:
    summary = f"{output.plural(printed.rows, 'row')} ({output.format_duration(seconds)})"
    if printed.is_truncated:
        return f"first {summary}\nThere are more rows: .maxrows 0 prints all, and COPY exports them."
    return summary


def _command(text: str) -> list[str] | None:
    """Return the words of a shell command, or None if the text is SQL."""
    words = text.strip().rstrip(";").lower().split()
    if not words:
        return None
    is_command = words[0].startswith((".", "\\")) or " ".join(words) in QUIT_COMMANDS + HELP_COMMANDS
    return words if is_command else None


def _is_complete(text: str) -> bool:
    """Return whether Enter submits the text: it is a shell command, or nothing unfinished follows its statements."""
    if _command(text) is not None:
        return True
    _, rest = split(text)
    is_in_comment = any(token.text.startswith("/*") and not token.text.endswith("*/") for token in tokenize(rest))
    return not code_tokens(rest) and not is_in_comment


def _key_bindings() -> KeyBindings:
    """Make Enter submit only complete text, and Alt-Enter always insert a line break."""
    bindings = KeyBindings()

    @bindings.add("enter", filter=~is_searching)
    def _(event: KeyPressEvent) -> None:
        buffer = event.current_buffer
        if buffer.complete_state and buffer.complete_state.current_completion:
            buffer.complete_state = None  # accepts the selected completion
        elif _is_complete(buffer.text):
            buffer.validate_and_handle()
        else:
            buffer.newline(copy_margin=False)

    @bindings.add("escape", "enter", filter=~is_searching)
    def _(event: KeyPressEvent) -> None:
        event.current_buffer.newline(copy_margin=False)

    return bindings


class _SavedHistory(FileHistory):
    """A history file whose errors, such as a full disk, do not prevent a statement from running."""

    def load_history_strings(self) -> Iterable[str]:
        with contextlib.suppress(OSError):
            return super().load_history_strings()
        return ()

    def store_string(self, string: str) -> None:
        with contextlib.suppress(OSError, UnicodeError):
            super().store_string(string)


def _history() -> History:
    """Return the history in the XDG state directory. Only its owner can read it, since statements contain data."""
    try:
        state = Path(os.environ.get("XDG_STATE_HOME", ""))
        if not state.is_absolute():
            state = Path.home() / ".local" / "state"
        path = state / "kafkalite" / "sql_history"
        path.parent.mkdir(0o700, parents=True, exist_ok=True)
        path.touch(0o600)
    except (OSError, RuntimeError) as error:  # RuntimeError: there is no home directory
        output.print_message(
            f"warning: the history will not be saved ({error}): set XDG_STATE_HOME to a writable directory"
        )
        return InMemoryHistory()
    return _SavedHistory(path)
