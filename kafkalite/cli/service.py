"""What the long-running commands share: their configuration, their log, and the port for probes and metrics."""

import contextlib
import logging
import os
import warnings
from collections.abc import Callable, Iterator, Mapping
from typing import TYPE_CHECKING, Any, Final

import rich_click as click
from click import get_current_context
from rich.console import Console
from rich.live import Live
from rich.logging import RichHandler

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.configuration import FILE_OPTION, SECTIONS, Configuration
from kafkalite.cli.options import require_extra
from kafkalite.runtime.extras import Extra
from kafkalite.runtime.log import end_repeated
from kafkalite.system import health, log_lines

if TYPE_CHECKING:
    from kafkalite.network.server.monitoring import BrokerState
    from kafkalite.network.server.security.tls import TlsProvider
    from kafkalite.sql import QueryRunner

FILE_VARIABLE: Final = "KAFKALITE_CONFIG_FILE"
FORMAT_VARIABLE: Final = "KAFKALITE_LOG_FORMAT"
_SCREEN: Final = f"{__name__}.screen"

http_port_option = click.option(
    "--http-port",
    type=click.IntRange(0, 65535),
    metavar="PORT",
    help="Also serve /healthz, /readyz and /metrics on this port, with the address and certificate of the Kafka port.",
)


class ServiceCommand(StoreCommand):
    """A command that also takes its options from the environment and a TOML file, and that prints the log."""

    def __init__(self, *args: Any, log_level: str = "info", section: str = "", **kwargs: Any) -> None:
        super().__init__(*args, **kwargs)
        self.section = section or next(name for name in SECTIONS if name.rpartition(".")[2] == self.name)
        variables = f"KAFKALITE_{self.section.replace('.', '_').upper()}_OPTION"

        click.option(
            "--log-level",
            type=click.Choice(["debug", "info", "warning", "error"], case_sensitive=False),
            default=log_level,
            show_default=True,
            envvar="KAFKALITE_LOG_LEVEL",
            show_envvar=True,
            metavar="LEVEL",
            help="The lowest level to log: debug, info, warning or error.",
        )(self)
        click.option(
            "--log-format",
            type=click.Choice(["text", "json"]),
            default="text",
            show_default=True,
            envvar=FORMAT_VARIABLE,
            show_envvar=True,
            expose_value=False,
            help="With json, each line on standard error is a JSON object.",
        )(self)
        click.option(
            "--config-file",
            FILE_OPTION,
            type=click.Path(),
            metavar="FILE",
            envvar=FILE_VARIABLE,
            show_envvar=True,
            expose_value=False,
            help=f"Read this command's options from the section `{self.section}` of a TOML file. Environment variables "
            f"named {variables}, where OPTION is the name of an option, override the file.",
        )(self)

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Parse the command line, with defaults from the environment and the file."""
        if ctx.resilient_parsing or not set(ctx.help_option_names).isdisjoint(args):
            return super().parse_args(ctx, args)

        configuration = Configuration(self.section, self.params)
        options: dict[str, Any] = {}
        try:
            options, _ = self.parse_options(ctx, args)
            path = options.get(FILE_OPTION) or os.environ.get(FILE_VARIABLE)
            if path:
                configuration.read_file(path)
            configuration.read_environment()
        finally:
            # The log format also applies to an error above, which the root command prints.
            explicit_format = options.get("log_format") or os.environ.get(FORMAT_VARIABLE)
            log_format = explicit_format or configuration.values.get("log_format")
            if log_format == "json":
                ctx.find_root().with_resource(log_lines.json_stderr())

        ctx.default_map = configuration.values
        # The configured settings come first, so that `-c` on the command line overrides them.
        setting_args = [f"--config={name}={text}" for name, text in configuration.settings.items()]
        return super().parse_args(ctx, [*setting_args, *args])

    def invoke(self, ctx: click.Context) -> Any:
        """Run the command, print its log, and watch its background services."""
        with showing_log(ctx.params.pop("log_level").upper()), health.watching():
            return super().invoke(ctx)


def live_display() -> contextlib.AbstractContextManager[Live | None]:
    """Return a display that stays below the log's lines. It yields None without a terminal."""
    screen = get_current_context().meta[_SCREEN]
    if not screen.is_terminal:
        return contextlib.nullcontext()
    return Live(console=screen, transient=True, auto_refresh=False)


@contextlib.contextmanager
def showing_log(level: str = "INFO") -> Iterator[None]:
    """Print the log and warnings on standard error during the block, unless an outer block already does."""
    meta = get_current_context().meta
    if _SCREEN in meta:
        yield
        return

    screen = Console(stderr=True)
    handler = log_lines.handler()
    if screen.is_terminal and not log_lines.is_json():
        handler = RichHandler(console=screen, show_path=False, log_time_format="%X")
        handler.setFormatter(log_lines.TextFormatter("%(message)s"))

    root = logging.root
    previous_level = root.level
    previous_showwarning = warnings.showwarning
    meta[_SCREEN] = screen
    root.addHandler(handler)
    root.setLevel(level)
    warnings.showwarning = lambda message, *_, **__: root.warning("%s", message)
    try:
        yield
    finally:
        end_repeated()
        warnings.showwarning = previous_showwarning
        root.setLevel(previous_level)
        root.removeHandler(handler)
        del meta[_SCREEN]


def super_users_of(settings: Mapping[str, str]) -> str:
    """Return the server setting `super.users`, which also applies to the HTTP ports."""
    return settings.get("super.users", "")


@contextlib.contextmanager
def monitoring(
    host: str,
    port: int | None,
    tls: "TlsProvider | None",
    state: "Callable[[], BrokerState]",
    settings: Mapping[str, str],
) -> Iterator[str | None]:
    """Serve probes and metrics during the block, if there is a port. Yield the URL of the metrics."""
    if port is None:
        yield None
        return
    with Extra("--http-port", "metrics", error=CommandFailedError):
        from kafkalite.metrics import StoreCollector  # noqa: PLC0415  (it needs the extra)
        from kafkalite.network.server.http.monitoring_port import MonitoringPort  # noqa: PLC0415  (as above)

    try:
        server = MonitoringPort((host, port), tls, state, StoreCollector, super_users_of(settings))
    except OSError as error:
        raise CommandFailedError(f"cannot listen on {host}:{port}: {error}; choose another --http-port") from error
    with contextlib.closing(server):
        output.print_message(f"/healthz, /readyz and /metrics are at {server.url}")
        yield f"{server.url}/metrics"


def query_runner_class() -> "type[QueryRunner]":
    """Import `QueryRunner`. Raises `CommandFailedError` if the extra is missing."""
    require_extra("kafkalite.sql")
    from kafkalite.sql import QueryRunner  # noqa: PLC0415  (it needs the extra)

    return QueryRunner
