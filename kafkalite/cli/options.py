"""Options that several commands share, as decorators, and functions that open the store and its topics.

    @click.command(cls=StoreCommand, epilog=examples("kafkalite consume shop.klite orders"))
    @store_argument
    @click.argument("topic", shell_complete=complete_topic)
    @start_option
    def consume(store: str, topic: str, *, start: PositionSpec) -> None: ...

    with open_store(store, write=True) as opened: ...

The store is passed on as a string, because a trailing separator means a directory. Commands create a store only if
their help says so.
"""

import functools
import re
from collections.abc import Callable
from importlib import import_module
from typing import Any, BinaryIO, Final

import rich_click as click
from click import get_current_context
from click.core import ParameterSource
from click.shell_completion import CompletionItem

import kafkalite
from kafkalite.cli.app import CommandFailedError
from kafkalite.cli.command import ARGUMENT, ENVIRONMENT, OPTION, store_of
from kafkalite.cli.position import PositionType
from kafkalite.config import without_login
from kafkalite.errors import StoreNotFoundError, UnknownTopicError

MAX_SHOWN_TOPICS: Final = 10
_CONNECTION: Final = f"{__name__}.connection"


class NonEmptyPath(click.Path):
    """The path of a certificate or a secret. An empty one, as from an unset shell variable, is a usage error."""

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        """Return the path as click does, unless it is empty."""
        if value == "":
            self.fail("the path is empty: pass the name of a file, or omit the option", param, ctx)
        return super().convert(value, param, ctx)


def store_argument[F: Callable[..., Any]](command: F, *, allows_url: bool = False, allows_memory: bool = False) -> F:
    """Add `store: str`, from the first argument, `--store` or the environment; see `kafkalite.cli.command`.

    The command must be a `StoreCommand`. Declare its other arguments below this decorator.
    """

    @functools.wraps(command)
    def with_store(*args: Any, store_named: str | None, store: str | None = None, **kwargs: Any) -> Any:
        source = get_current_context().get_parameter_source(OPTION)
        if store and store_named and store != store_named and source is ParameterSource.COMMANDLINE:
            first, second = (
                without_login(location) if ":" in location else location for location in (store, store_named)
            )
            raise click.UsageError(f"two stores were specified, {first!r} and --store {second!r}: omit one")
        location = _checked_store(store or store_named, allows_url, allows_memory)
        return command(*args, store=location, **kwargs)

    argument = click.argument(ARGUMENT, required=False, type=click.Path())
    option = click.option(
        "-s",
        "--store",
        OPTION,
        type=click.Path(),
        metavar="PATH",
        envvar=ENVIRONMENT,
        show_envvar=True,
        help="The store, if it is not the first argument.",
    )
    return argument(option(with_store))  # type: ignore[return-value]


def store_or_url_argument[F: Callable[..., Any]](command: F) -> F:
    """Like `store_argument`, but also accept `kafka://HOST:PORT`, and add `--command-config`."""
    return command_config_option(store_argument(command, allows_url=True))


def command_config_option[F: Callable[..., Any]](command: F) -> F:
    """Add `--command-config`, whose settings `connect` uses for a kafka:// URL."""
    return click.option(
        "--command-config",
        type=click.File("rb"),
        callback=_keep_connection,
        expose_value=False,
        metavar="FILE",
        envvar="KAFKALITE_COMMAND_CONFIG",
        show_envvar=True,
        help="The login and other settings for kafka://HOST:PORT, one NAME=VALUE per line.",
    )(command)


def _keep_connection(ctx: click.Context, parameter: click.Parameter, file: BinaryIO | None) -> None:
    ctx.meta[_CONNECTION] = read_settings(ctx, parameter, file)


def is_url(store: str) -> bool:
    """Return whether this is a kafka:// URL."""
    return store.startswith("kafka://")


def require_extra(module: str) -> None:
    """Import a package of kafkalite, or fail with its message, which names the extra that it needs."""
    try:
        import_module(module)
    except ModuleNotFoundError as error:
        raise CommandFailedError(str(error)) from error


def _checked_store(store: str | None, allows_url: bool, allows_memory: bool) -> str:
    """Return the store's location. Raises `click.UsageError` if it is missing, or this command cannot use it."""
    if not store:
        raise click.UsageError(
            f"no store was specified: pass its path as the first argument, such as shop.klite, or set {ENVIRONMENT}"
        )
    if store == ":memory:" and not allows_memory:
        raise click.UsageError("':memory:' is a store inside one process: pass a file, for example in /dev/shm")
    # A URL with a login is refused first, so that no other message can quote the password.
    if is_url(store) and without_login(store) != store:
        raise click.UsageError(
            f"{without_login(store)!r} is not the address of a cluster: use kafka://HOST:PORT, and put the login in "
            "the file of --command-config"
        )
    if is_url(store) and not allows_url:
        raise click.UsageError(
            f"{store!r} is a network address, and this command works on a store's files: run it on the server's host, "
            "with the store's path"
        )
    return store


def json_option[F: Callable[..., Any]](command: F) -> F:
    """Add `as_json: bool` from `--json`: one JSON object per line instead of tables."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, one object per line.")(command)


def encoding_option[F: Callable[..., Any]](command: F) -> F:
    """Add `encoding: str | None` from `--encoding`, for `input_files.open_input`."""
    return click.option(
        "--encoding",
        callback=_check_encoding,
        metavar="NAME",
        help="The input's encoding, such as cp1252 or utf-16, if it is not UTF-8.",
    )(command)


def _check_encoding(_: click.Context, __: click.Parameter, name: str | None) -> str | None:
    if name is not None:
        try:
            "a".encode(name)  # Unlike `codecs.lookup`, this refuses codecs such as base64.
        except LookupError, ValueError:
            raise click.BadParameter(f"{name!r} is not a text encoding: use a name such as cp1252 or utf-16") from None
    return name


partitions_option = functools.partial(
    click.option, "-p", "--partition", "partitions", type=click.IntRange(min=0), multiple=True, metavar="N"
)


def start_option[F: Callable[..., Any]](command: F) -> F:
    """Add `start: PositionSpec` from `-o/--offset`. The default is "earliest"."""
    return click.option(
        "-o",
        "--offset",
        "start",
        type=PositionType(),
        default="earliest",
        show_default=True,
        metavar="WHERE",
        help="Where to start: earliest, latest, an offset (42), the last ten (-10), after the first ten (+10), "
        "a time (@2013-01-01T05:00, UTC), or a time before now (@-1h).",
    )(command)


def until_option[F: Callable[..., Any]](command: F) -> F:
    """Add `until: PositionSpec | None` from `--until`, which is exclusive."""
    return click.option(
        "--until",
        type=PositionType(),
        metavar="WHERE",
        help="Where to stop (exclusive), in the format of --offset. A time selects every earlier timestamp.",
    )(command)


def settings_option[F: Callable[..., Any]](command: F) -> F:
    """Add `settings: dict[str, str]` from repeated `-c/--config NAME=VALUE`, with Kafka's dotted names."""
    return click.option(
        "-c",
        "--config",
        "settings",
        multiple=True,
        callback=_parse_settings,
        metavar="NAME=VALUE",
        help="A setting and its value. Write the name with dots, as Kafka does. May be repeated.",
    )(command)


def read_settings(_: click.Context, __: click.Parameter, file: BinaryIO | None) -> dict[str, str] | None:
    """Parse a file of NAME=VALUE lines, as Kafka's tools do. `#` starts a comment line."""
    if file is None:
        return None
    from kafkalite.cli.input_files import InputError, InputFile  # noqa: PLC0415  (slow to import)

    try:
        with file:
            lines = [line.strip() for line in InputFile("the file", file, has_option=False).text()]
    except InputError as error:
        raise click.BadParameter(str(error)) from None

    settings = {}
    for number, line in enumerate(lines, start=1):
        if not line or line.startswith("#"):
            continue
        pair = re.fullmatch(r"([\w.-]+)\s*=\s*(.*)", line)
        if pair is None or _has_login(*pair.groups()):
            # The line is not shown, because it may contain a password.
            raise click.BadParameter(f"line {number} is not NAME=VALUE")
        name, value = pair.groups()
        if not re.search(r"[\w-][._].", name):
            # The name is not shown, because it may be the end of a password in base64.
            raise click.BadParameter(
                f"line {number} is not a connection setting, such as client.id: remove it. "
                "Pass a producer's settings, such as acks, to `kafkalite produce` with -c"
            )
        settings[name] = value
    return settings


def _has_login(name: str, value: str) -> bool:
    """Return whether a value continues with a password's setting, which an error about the value would show."""
    return not name.endswith(("password", "config")) and re.search(r"password\s*=", value) is not None


def _parse_settings(_: click.Context, __: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    settings = {}
    for value in values:
        name, separator, text = value.partition("=")
        if not separator or not name:
            # Only the first word is shown, because the rest may be a password.
            shown = re.sub(r"(?s)([: ]).+", r"\1…", value)
            raise click.BadParameter(f"{shown!r} is not NAME=VALUE")
        settings[name.strip().replace("_", ".")] = text.strip()
    return settings


def connect(store: str, **options: Any) -> kafkalite.Store:
    """Call `kafkalite.connect`, with the settings of `--command-config` for a URL."""
    return kafkalite.connect(store, config=connection_config(store), **options)


def connection_config(store: str) -> dict[str, str] | None:
    """Return the settings of `--command-config` for a cluster, and None for a local store."""
    return get_current_context().meta.get(_CONNECTION) if is_url(store) else None


def open_store(store: str, *, write: bool = False) -> kafkalite.Store:
    """Open an existing store, read-only unless `write`. Raises the errors of `kafkalite.connect`."""
    try:
        return connect(store, create=False, read_only=not write)
    except StoreNotFoundError as error:
        raise CommandFailedError(
            f"there is no store at {store}: check the path, or create one with `kafkalite topic create {store} TOPIC`"
        ) from error


def get_topic(opened: kafkalite.Store, name: str) -> kafkalite.Topic[bytes, bytes | None]:
    """Return an existing topic; raises `CommandFailedError`, which suggests a similar name."""
    try:
        return opened.topic(name, create=False)
    except UnknownTopicError as error:
        raise CommandFailedError(
            f"there is no topic {name!r} in {opened.location}: {_topic_hint(opened, name)}"
        ) from error


def _topic_hint(opened: kafkalite.Store, missing_name: str) -> str:
    names = opened.topics()
    if not names:
        return f"it has none; `kafkalite topic create {opened.location} {missing_name}` creates one"

    from difflib import get_close_matches  # noqa: PLC0415  (only a mistake needs it)

    similar_names = get_close_matches(missing_name, names, n=1)
    if similar_names:
        return f"did you mean {similar_names[0]!r}?"

    hint = f"the topics are {', '.join(names[:MAX_SHOWN_TOPICS])}"
    if len(names) > MAX_SHOWN_TOPICS:
        hint += " …"
    return hint


def complete_names(
    names_of: Callable[[kafkalite.Store], list[str]], ctx: click.Context, _: click.Parameter, incomplete: str
) -> list[CompletionItem]:
    """Return names for shell completion, if there is a readable local store."""
    store = store_of(ctx)
    if not store or is_url(store):  # A key press must not wait for the network.
        return []
    try:
        with open_store(store) as opened:
            return [CompletionItem(name) for name in names_of(opened) if name.startswith(incomplete)]
    except kafkalite.KafkaliteError, CommandFailedError:
        return []


complete_topic = functools.partial(complete_names, kafkalite.Store.topics)
