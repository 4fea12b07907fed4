"""Options that several verbs share, as decorators, and functions that open the store and its topics.

    @click.command(cls=Verb, epilog=examples("kafkalite consume shop.klite orders"))
    @store_argument
    @click.argument("topic", shell_complete=complete_topic)
    @start_option
    def consume(store: str, topic: str, *, start: Place) -> None: ...

    with open_store(store, write=True) as opened: ...

The store is passed on as the given text, because a separator at its end means a directory. Verbs create a store only if
their help says so.
"""

import functools
from collections.abc import Callable
from difflib import get_close_matches
from typing import Any, Final, TextIO, TypeVar

import rich_click as click
from click import get_current_context
from click.core import ParameterSource
from click.shell_completion import CompletionItem

import kafkalite
from kafkalite.cli.app import CommandFailedError
from kafkalite.cli.position import PlaceType
from kafkalite.cli.verb import ARGUMENT, ENVIRONMENT, OPTION, store_of

SHOWN_TOPICS: Final = 10
_CONNECTION: Final = f"{__name__}.connection"
F = TypeVar("F", bound=Callable[..., Any])


def store_argument(command: F, *, may_be_cluster: bool = False) -> F:
    """Give a verb `store: str`: its first argument, `--store`, or the environment's; see `kafkalite.cli.verb`.

    The command must be a `Verb`. Declare its other arguments below this decorator.
    """

    @functools.wraps(command)
    def with_store(*args: Any, store_named: str | None, store: str | None = None, **kwargs: Any) -> Any:
        source = get_current_context().get_parameter_source(OPTION)
        if store and store_named and store != store_named and source is ParameterSource.COMMANDLINE:
            raise click.UsageError(f"two stores are given, {store!r} and --store {store_named!r}: leave one out")
        return command(*args, store=_given(store or store_named, may_be_cluster=may_be_cluster), **kwargs)

    argument = click.argument(ARGUMENT, required=False, type=click.Path())
    option = click.option(
        "-s", "--store", OPTION, type=click.Path(), metavar="PATH", envvar=ENVIRONMENT, show_envvar=True,
        help="The store, if it is not the first argument.",
    )  # fmt: skip
    return argument(option(with_store))  # type: ignore[return-value]


def store_or_cluster_argument(command: F) -> F:
    """As `store_argument`, for a verb that works on `kafka://HOST:PORT` too. `connect` uses its `--command-config`."""
    return command_config_option(store_argument(command, may_be_cluster=True))


def command_config_option(command: F) -> F:
    """Add `--command-config`, whose settings `connect` uses for a kafka:// URL."""
    return click.option(
        "--command-config", type=click.File(), callback=_keep_connection, expose_value=False, metavar="FILE",
        envvar="KAFKALITE_COMMAND_CONFIG", show_envvar=True,
        help="The login and other settings for kafka://HOST:PORT, one NAME=VALUE per line.",
    )(command)  # fmt: skip


def _keep_connection(ctx: click.Context, parameter: click.Parameter, file: TextIO | None) -> None:
    ctx.meta[_CONNECTION] = read_settings(ctx, parameter, file)


def is_cluster(store: str) -> bool:
    """Whether this is the address of a Kafka cluster."""
    return store.startswith("kafka://")


def _given(store: str | None, *, may_be_cluster: bool) -> str:
    if not store:
        raise click.UsageError(
            f"no store is named: give its path as the first argument, such as shop.klite or shop/, or set {ENVIRONMENT}"
        )
    if store == ":memory:":
        raise click.UsageError(
            "':memory:' is a store inside one process: name a file; below /dev/shm it is in memory too"
        )
    if is_cluster(store) and not may_be_cluster:
        raise click.UsageError(
            f"{store!r} is a network address, and this command works on a store's files: run it on the server's host, "
            "with the store's path"
        )
    return store


def json_option(command: F) -> F:
    """Give a verb `as_json: bool` from `--json`: one JSON object a line instead of tables."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON, one object a line.")(command)


def start_option(command: F) -> F:
    """Give a verb `start: Place` from `-o/--offset`; "earliest" when it is left out."""
    return click.option(
        "-o", "--offset", "start", type=PlaceType(), default="earliest", show_default=True, metavar="WHERE",
        help="Where to start: earliest, latest, an offset (42), the last ten (-10), after the first ten (+10), "
        "a time (@2013-01-01T05:00, UTC), or a time before now (@-1h).",
    )(command)  # fmt: skip


def until_option(command: F) -> F:
    """Give a verb `until: Place | None` from `--until`, exclusive; None when it is left out."""
    return click.option(
        "--until", type=PlaceType(), metavar="WHERE", help="Where to end, exclusive; written like --offset."
    )(command)


def settings_option(command: F) -> F:
    """Give a verb `settings: dict[str, str]` from repeated `-c/--config NAME=VALUE`, dotted names as in Kafka."""
    return click.option(
        "-c", "--config", "settings", multiple=True, callback=_pairs, metavar="NAME=VALUE",
        help="A setting, by Kafka's dotted name. May be repeated.",
    )(command)  # fmt: skip


def read_settings(_: click.Context, __: click.Parameter, file: TextIO | None) -> dict[str, str] | None:
    """The settings in a file of lines NAME=VALUE, as Kafka's tools take them; `#` begins a comment line."""
    if file is None:
        return None
    with file:
        lines = [line.strip() for line in file]
    found = {}
    for number, line in enumerate(lines, start=1):
        name, separator, value = line.partition("=")
        if line and not line.startswith("#"):
            if not separator:
                raise click.BadParameter(f"line {number} is not NAME=VALUE")  # not shown: it may be a password
            found[name.strip()] = value.strip()
    return found


def _pairs(_: click.Context, __: click.Parameter, values: tuple[str, ...]) -> dict[str, str]:
    found = {}
    for value in values:
        name, separator, text = value.partition("=")
        if not separator or not name:
            raise click.BadParameter(f"{value!r} is not NAME=VALUE")
        found[name.strip().replace("_", ".")] = text.strip()
    return found


def connect(store: str, **options: Any) -> kafkalite.Store:
    """`kafkalite.connect`; a cluster gets the settings of `--command-config`."""
    return kafkalite.connect(store, config=connection_config(store), **options)


def connection_config(store: str) -> dict[str, str] | None:
    """Return the settings of `--command-config` for a cluster, and None for a local store."""
    return get_current_context().meta.get(_CONNECTION) if is_cluster(store) else None


def open_store(store: str, *, write: bool = False) -> kafkalite.Store:
    """Open an existing store, read-only unless `write`. Raises what `kafkalite.connect` does, with advice for the
    shell.
    """
    try:
        return connect(store, create=False, read_only=not write)
    except kafkalite.StoreNotFoundError as error:
        raise CommandFailedError(
            f"there is no store at {store}: check the path, or make one with `kafkalite topic create {store} TOPIC`"
        ) from error


def get_topic(opened: kafkalite.Store, name: str) -> kafkalite.Topic[bytes, bytes | None]:
    """Return an existing topic; raises `CommandFailedError`, which suggests a similar name."""
    try:
        return opened.topic(name, create=False)
    except kafkalite.UnknownTopicError as error:
        store, names = opened.location, opened.topics()
        near = get_close_matches(name, names, n=1)
        hint = f"did you mean {near[0]!r}?" if near else f"there are {', '.join(names[:SHOWN_TOPICS])}"
        hint = hint if names else f"it has none; `kafkalite topic create {store} {name}` makes one"
        hint += " …" if not near and len(names) > SHOWN_TOPICS else ""
        raise CommandFailedError(f"there is no topic {name!r} in {store}: {hint}") from error


def complete_topic(ctx: click.Context, _: click.Parameter, incomplete: str) -> list[CompletionItem]:
    """Names of the store's topics, for shell completion; none if there is no readable store."""
    store = store_of(ctx)
    if not store or is_cluster(store):  # a key press must not wait for a network
        return []
    try:
        with open_store(store) as opened:
            return [CompletionItem(name) for name in opened.topics() if name.startswith(incomplete)]
    except (kafkalite.KafkaliteError, CommandFailedError):
        return []
