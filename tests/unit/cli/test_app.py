"""Behavior that all commands share: one-line errors, exit statuses and help."""

import re
import shlex
import threading
from collections.abc import Callable, Iterator

import pytest
import rich_click as click
from click.testing import CliRunner, Result

import kafkalite
from kafkalite.cli import cli
from kafkalite.cli.app import COMMANDS, SUMMARIES, CommandFailedError, RootCommand, examples, fail
from kafkalite.errors import ClosedError, ConfigError, StoreNotFoundError
from tests.kit.table import for_each


def run(fail: Callable[[], object], *arguments: str) -> Result:
    """Run a root command with one nested subcommand that does `fail`."""

    @click.group(cls=RootCommand)
    def root() -> None:
        """Root."""

    @root.group()
    def noun() -> None:
        """Noun."""

    @noun.command(epilog=examples("kafkalite noun subcommand", "kafkalite noun subcommand --loud"))
    def subcommand() -> None:
        """Verb."""
        fail()

    return CliRunner().invoke(root, arguments or ("noun", "subcommand"))


def raising(error: BaseException) -> Callable[[], object]:
    def fail() -> None:
        raise error

    return fail


@pytest.mark.parametrize(
    ("error", "line"),
    [
        (
            StoreNotFoundError("no store at /nowhere; check the path"),
            "no store at /nowhere; check the path",
        ),
        (kafkalite.KafkaliteError("two\n  lines"), "two lines"),
        (ClosedError(), "ClosedError"),
        (CommandFailedError("3 of 4 segments are damaged"), "3 of 4 segments are damaged"),
        (ConfigError("[red] is no markup"), "[red] is no markup"),
        (ConfigError("long " * 60 + "end"), "long " * 60 + "end"),
    ],
)
def test_operating_error_is_one_line_and_status_1(error: Exception, line: str) -> None:
    result = run(raising(error))
    assert result.exit_code == 1
    assert result.stdout == ""
    assert result.stderr == f"kafkalite: {line}\n"


def test_ctrl_c_is_status_130_without_output() -> None:
    result = run(raising(KeyboardInterrupt()))
    assert result.exit_code == 130
    assert result.output == ""


def test_ctrl_c_inside_a_wait_of_threading_is_status_130(monkeypatch: pytest.MonkeyPatch) -> None:
    """For example while a progress bar starts its thread."""
    event = threading.Event()
    monkeypatch.setattr(event._cond, "_acquire_restore", lambda _: raising(KeyboardInterrupt())())  # type: ignore[attr-defined]
    result = run(lambda: event.wait(0))
    assert result.exit_code == 130
    assert result.output == ""


def test_a_bug_keeps_its_traceback() -> None:
    result = run(raising(ZeroDivisionError()))
    assert isinstance(result.exception, ZeroDivisionError)


def test_usage_error_is_status_2() -> None:
    assert run(lambda: None, "noun", "verp").exit_code == 2
    assert CliRunner().invoke(cli, ["topic", "add", "orders", "--partitions", "0"]).exit_code == 2


def test_success_is_status_0() -> None:
    assert run(lambda: None).exit_code == 0


def test_each_example_has_its_own_line() -> None:
    lines = [line.strip() for line in run(lambda: None, "noun", "subcommand", "--help").output.splitlines()]
    start = lines.index("Examples:")
    assert lines[start + 1 : start + 3] == ["$ kafkalite noun subcommand", "$ kafkalite noun subcommand --loud"]


@pytest.mark.parametrize("flag", ["-h", "--help"])
def test_help_lists_every_command_with_its_summary(flag: str) -> None:
    result = CliRunner().invoke(cli, [flag])
    assert result.exit_code == 0
    listed = [line.strip("│ ").split(maxsplit=1) for line in result.output.splitlines()]
    words = {line[0]: line[1] for line in listed if len(line) > 1}
    assert set(COMMANDS) <= set(words)
    assert all(words[subcommand][0].isupper() for subcommand in COMMANDS)


def all_commands(group: click.Group, *names: str) -> Iterator[tuple[tuple[str, ...], click.Command]]:
    """Every subcommand below a group, with the words that name it."""
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        assert command is not None
        yield (*names, name), command
        if isinstance(command, click.Group):
            yield from all_commands(command, *names, name)


ALL = dict(all_commands(cli))


def test_summaries_are_the_first_paragraphs_of_the_commands_help() -> None:
    first_paragraphs = {name: str(ALL[name,].help).partition("\n\n")[0] for name in COMMANDS}

    assert first_paragraphs == SUMMARIES


@for_each(ALL)
def test_every_command_has_help_with_examples(names: tuple[str, ...]) -> None:
    result = CliRunner().invoke(cli, [*names, "--help"])
    assert result.exit_code == 0
    assert f"kafkalite {names[0]}" in result.output.partition("Examples:")[2]


def test_help_groups_the_commands_with_the_everyday_ones_first() -> None:
    output = CliRunner().invoke(cli, ["--help"]).output
    words = ["Everyday use", " produce  ", "Tasks and workers", " tasks  ", " acl  ", " vacuum  ", "--version"]
    assert sorted(words, key=output.index) == words
    assert " Commands " not in output  # the title for commands without a group


@for_each(ALL)
def test_no_option_is_broken_or_cut_at_80_columns(names: tuple[str, ...]) -> None:
    output = CliRunner().invoke(cli, [*names, "--help"], env={"COLUMNS": "80"}).output
    assert max(map(len, output.splitlines())) == 80
    first_column = " ".join(re.findall(r"(?m)^│ (\S.*?)  ", output))
    options = [
        parameter for parameter in ALL[names].params if isinstance(parameter, click.Option) and not parameter.hidden
    ]
    expected = {name for option in options for name in (*option.opts, *option.secondary_opts)}
    expected |= {
        name.lower() for option in options if not option.metavar for name in getattr(option.type, "choices", ())
    }
    assert expected <= set(re.findall(r"[\w-]+", f"{first_column} {first_column.lower()}"))


@for_each(ALL)
def test_every_option_has_help(names: tuple[str, ...]) -> None:
    options = [parameter for parameter in ALL[names].params if isinstance(parameter, click.Option)]
    assert [option.name for option in options if not option.help] == []


@for_each(ALL)
def test_examples_are_commands_that_exist_with_their_options(names: tuple[str, ...]) -> None:
    """The first words of an example are a subcommand, and its options are that subcommand's."""
    for line in (ALL[names].epilog or "").splitlines():
        for part in line.removeprefix("$ ").split(" | "):
            words = shlex.split(part, comments=True)
            if words[:1] != ["kafkalite"]:
                continue
            subcommand = max(
                (command_path for command_path in ALL if tuple(words[1 : len(command_path) + 1]) == command_path),
                key=len,
            )
            known = {flag for option in ALL[subcommand].params for flag in option.opts}
            used_options = {
                word.partition("=")[0] for word in words if re.fullmatch(r"-[a-zA-Z]|--[a-z-]+(=.*)?", word)
            }
            assert used_options <= known


@pytest.mark.parametrize(
    ("arguments", "hint"),
    [
        (("consme",), "did you mean 'consume'?"),
        (("shop.klite", "info"), "before the store"),
        (("shop.klite", "info"), "acl, backup, "),
        (("topic", "lst"), "did you mean 'list'?"),
        (("xyzzy",), "acl, backup, "),
        (("consume", "--ofset", "1"), "--offset"),
    ],
)
def test_unknown_command_or_option_is_status_2_with_a_did_you_mean(arguments: tuple[str, ...], hint: str) -> None:
    result = CliRunner().invoke(cli, arguments)
    assert result.exit_code == 2
    assert hint in " ".join(result.stderr.replace("│", " ").split())


def test_broken_pipe_is_status_141_without_output() -> None:
    result = run(raising(BrokenPipeError(32, "Broken pipe")))
    assert result.exit_code == 141
    assert result.stderr == ""


def test_reported_failures_are_status_1_without_more_output() -> None:
    result = run(fail)
    assert result.exit_code == 1
    assert result.output == ""
