"""The root command of `kafkalite`, with error reporting and exit statuses for all commands.

Exit status: 0 success, 1 failure, 2 usage error, 130 interrupted, 141 when the output pipe is closed
(`kafkalite consume … | head`), as shells report SIGINT and SIGPIPE. An operational error (`KafkaliteError`, a command's
`CommandFailedError`, an `OSError`) is one line on standard error, without a traceback: its message already
names the object, the value and the fix. Any other exception is a bug and keeps its traceback. Ctrl-C and a closed
pipe print nothing.

`LazyGroup` has a table of commands and their modules. It imports a module when its command is used, so no command waits
for the imports of another. The root's help and the completion of a command's name import no command at all.

rich omits color and progress where the output is not a terminal, and respects NO_COLOR.
"""

import contextlib
import errno
import sys
from collections.abc import Iterator, Mapping
from importlib import import_module
from typing import Any, NoReturn

import rich_click as click
from click.exceptions import Exit
from click.shell_completion import CompletionItem

from kafkalite import KafkaliteError, __version__
from kafkalite.cli import output
from kafkalite.cli.command import StoreCommand, looks_like_store
from kafkalite.config import without_login
from kafkalite.runtime.extras import HAS_NETWORK, NETWORK_IS_MISSING
from kafkalite.runtime.log import CRITICAL, ERROR, printable, progress_display
from kafkalite.system import background, streams

FAILED = 1
INTERRUPTED = 130
BROKEN_PIPE = 141
NETWORK_COMMANDS = ("serve", "cluster")
"""The commands that cannot be imported if the network layer was deleted."""
CELERY_COMMANDS = ("worker", "beat")
"""The commands with which Celery runs tasks and schedules."""


class CommandFailedError(Exception):
    """A command failed. The message is printed verbatim."""


class LazyGroup(click.RichGroup):
    """A group that imports its commands on first use.

    `lazy_commands` maps each name to "module:object". Commands added with `add_command` are listed too.
    """

    command_class = StoreCommand

    def __init__(self, *args: Any, lazy_commands: Mapping[str, str] | None = None, **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.lazy_commands = dict(lazy_commands or {})

    def list_commands(self, ctx: click.Context) -> list[str]:
        """Return the names of all commands, sorted."""
        return sorted({*self.lazy_commands, *super().list_commands(ctx)})

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return a command, importing it on first use, or None if it does not exist."""
        if cmd_name in self.lazy_commands and cmd_name not in self.commands:
            module, _, name = self.lazy_commands[cmd_name].partition(":")
            self.add_command(getattr(import_module(module), name), cmd_name)
        return super().get_command(ctx, cmd_name)

    def resolve_command(
        self, ctx: click.Context, args: list[str]
    ) -> tuple[str | None, click.Command | None, list[str]]:
        """Resolve the first argument. For an unknown command, the usage error suggests a similar name."""
        name = args[0]
        if not name.startswith("-") and self.get_command(ctx, name) is None and not ctx.resilient_parsing:
            if name in NETWORK_COMMANDS and not HAS_NETWORK:
                raise CommandFailedError(f"kafkalite {name} {NETWORK_IS_MISSING}")

            from difflib import get_close_matches  # noqa: PLC0415  (only a mistake needs it)

            names = self.list_commands(ctx)
            similar_names = get_close_matches(name, names, n=1)
            hint = f"did you mean {similar_names[0]!r}?" if similar_names else f"the commands are: {', '.join(names)}"
            if name in CELERY_COMMANDS and ctx.command.name == "tasks":
                hint = "'kafkalite tasks run' runs background tasks and their cron schedules"
            elif name in CELERY_COMMANDS and ctx.parent is None:
                hint = (
                    "'kafkalite tasks run' runs background tasks and their cron schedules, and 'kafkalite work' passes "
                    "the records of topics to a function"
                )
            if looks_like_store(name):
                hint = f"the command comes before the store; {hint}"
            ctx.fail(f"There is no command {without_login(name)!r}; {hint}")
        return super().resolve_command(ctx, args)


class RootCommand(LazyGroup):
    """The root command. It turns the exceptions of all commands into error lines and exit statuses."""

    _is_listing = False

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        """Return a command. For a list of the commands, return a placeholder that has only its summary."""
        if self._is_listing and cmd_name in self.lazy_commands:
            return click.RichCommand(name=cmd_name, help=SUMMARIES[cmd_name])
        return super().get_command(ctx, cmd_name)

    def format_help(self, ctx: Any, formatter: Any) -> None:
        """Write the help, without importing the commands."""
        with self._listing():
            super().format_help(ctx, formatter)

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete the name of a command, without importing the commands."""
        with self._listing():
            return super().shell_complete(ctx, incomplete)

    @contextlib.contextmanager
    def _listing(self) -> Iterator[None]:
        self._is_listing = True
        try:
            yield
        finally:
            self._is_listing = False

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, and flush its output."""
        try:
            with _showing_recovery():
                result = super().invoke(ctx)
            sys.stdout.flush()  # This detects a closed pipe before the interpreter exits.
        except (KafkaliteError, CommandFailedError) as error:
            output.print_error(error)
            ctx.exit(FAILED)
        except KeyboardInterrupt:
            ctx.exit(INTERRUPTED)
        except OSError as error:  # such as a full disk, or a file without read permission
            _close_broken_output()
            if streams.is_broken_pipe(error):
                ctx.exit(BROKEN_PIPE)
            if error.errno == errno.EADDRINUSE:
                output.print_error(CommandFailedError(f"{error}: choose another port"))
            else:
                output.print_error(error)
            ctx.exit(FAILED)
        except click.ClickException as error:
            from kafkalite.system import log_lines  # noqa: PLC0415  (logging is slow to import)

            error.message = printable(log_lines.redacted(error.message))  # type: ignore[misc]  # click prints it
            if not log_lines.write_json(ERROR, error.format_message()):
                raise
            ctx.exit(error.exit_code)
        except Exception as error:
            if background.hidden_interrupt(error):
                ctx.exit(INTERRUPTED)
            if isinstance(error, Exit):
                raise

            from kafkalite.system import log_lines  # noqa: PLC0415

            if not log_lines.write_json(CRITICAL, repr(error), error):
                raise
            ctx.exit(FAILED)

        return result


@contextlib.contextmanager
def _showing_recovery() -> Iterator[None]:
    """On a terminal, show a progress bar whenever opening a store rebuilds its index."""
    if sys.stderr is None or not sys.stderr.isatty():
        yield
        return

    from kafkalite.cli.progress_bar import PhaseBar  # noqa: PLC0415  (slow to import)

    token = progress_display.set(PhaseBar())
    try:
        yield
    finally:
        progress_display.reset(token)


def _close_broken_output() -> None:
    """Close output streams that cannot be written, so that the interpreter's last flush does not fail."""
    for stream in (sys.stdout, sys.stderr):
        try:
            stream.flush()
        except OSError:
            with contextlib.suppress(OSError):
                stream.close()


def fail() -> NoReturn:
    """Exit with status 1. The caller has already printed the errors."""
    raise Exit(FAILED)


def examples(*commands: str) -> str:
    """Return a help epilog with one example per line."""
    return "\n\n".join(["Examples:", *(f"$ {command}" for command in commands)])


COMMAND_GROUPS = {
    "Everyday use": {
        "info": "Show a store: its settings, topics, disk usage, journal, and the processes that have it open.",
        "topic": "Create, list, describe, alter, repartition, trim and delete topics.",
        "produce": "Send the lines or rows of FILES, or of standard input, to a topic.",
        "consume": "Print the records of topics.",
        "sql": "Run SQL over topics.",
        "console": "Browse and administer a store in a web UI: topics, records, groups, schemas and SQL.",
    },
    "Tasks and workers": {
        "tasks": "Run background tasks, and list, show, retry and cancel them.",
        "work": "Pass the records of topics to a Python function, in worker processes that share the partitions.",
        "group": "List, describe, seek, configure and delete consumer groups and share groups.",
        "resend": "Resend the records of a dead letter topic, once you have fixed the cause of the failure.",
    },
    "Servers and Kafka": {
        "serve": "Serve a store to Kafka clients, as a single-broker cluster.",
        "user": "Add, list and delete the users who may log in to the store's server (`kafkalite serve`).",
        "acl": (
            "Add, list and delete access control lists: what each user may do on the store's server (`kafkalite "
            "serve`)."
        ),
        "mirror": "Copy topics from FROM to TO, each record exactly once, and follow new records until Ctrl-C.",
        "cluster": "Replicate a store across several hosts, so that it survives the loss of one.",
    },
    "Backup and maintenance": {
        "backup": (
            "Copy a consistent snapshot of STORE to TARGET, which must not exist. Other processes may keep writing."
        ),
        "restore": "Create a store from a continuous backup, and check it.",
        "compact": "Clean the store now: apply retention and compaction, merge small batches, and free disk space.",
        "vacuum": "Erase removed records and their keys, and shrink the store. No process may have the store open.",
        "check": "Read and verify a whole store: every record, every offset, every row of the index.",
        "repair": "Repair a store that no process has open.",
    },
    "Monitoring and tools": {
        "top": "Monitor a store until Ctrl-C: appends, flushes, the cleaner, topics, groups and their lag.",
        "metrics": "Serve the metrics of a store to Prometheus, until Ctrl-C.",
        "log": "Inspect the journal of a store, frame by frame.",
        "bench": "Measure throughput and latency of a store, as kafka-producer-perf-test prints them.",
        "completion": "Print the completion script of a shell.",
    },
}
"""The panels of `--help`, with each command's summary. A test compares these with the commands' docstrings."""
SUMMARIES = {name: summary for summaries in COMMAND_GROUPS.values() for name, summary in summaries.items()}
COMMANDS = {name: f"kafkalite.cli.commands.{name}:{name}" for name in SUMMARIES}
"""Each top-level command is the object of the same name in the module of the same name."""
if not HAS_NETWORK:
    COMMANDS = {name: target for name, target in COMMANDS.items() if name not in NETWORK_COMMANDS}

HELP_LAYOUT = {
    "commands_before_options": True,
    "options_table_column_types": ["opt_all_metavar", "help"],  # more columns would break names at 80 characters
    "delimiter_comma": ", ",
}


@click.group(
    cls=RootCommand,
    lazy_commands=COMMANDS,
    panels=[click.RichCommandPanel(title, list(summaries)) for title, summaries in COMMAND_GROUPS.items()],
    # `click.rich_config` would import rich, even for a command in a pipe.
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100, "rich_help_config": HELP_LAYOUT},
    epilog=examples("kafkalite info shop.klite", "kafkalite consume shop.klite orders -o -10"),
)
@click.version_option(__version__, message="kafkalite %(version)s")
def cli() -> None:
    """The SQLite of Kafka: topics in one file, for any number of processes.

    `kafkalite COMMAND --help` shows a command's options and examples.

    A store is the file or directory that holds your topics. Most commands take it as their first argument, as in
    `kafkalite consume shop.klite orders`. You can also pass it with `--store PATH`, or set KAFKALITE_STORE once.

    Some commands take a list of topics or groups. They treat their first argument as the store if it contains a `/` or
    ends in `.klite`. If KAFKALITE_STORE is not set, any existing path counts as the store too.
    """
