"""`kafkalite console`: a web UI for a store or a cluster."""

import tempfile
import webbrowser
from contextlib import ExitStack, suppress
from pathlib import Path

import rich_click as click

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.command import StoreCommand
from kafkalite.cli.options import connection_config, open_store, store_or_url_argument
from kafkalite.cli.service import showing_log
from kafkalite.runtime.extras import Extra
from kafkalite.system import signals


@click.command(
    cls=StoreCommand,
    epilog=examples(
        "kafkalite console shop.klite",
        "kafkalite console shop.klite --write --port 8080",
        "kafkalite console kafka://kafka-1:9092 --command-config login.properties",
    ),
)
@store_or_url_argument
@click.option(
    "-p",
    "--port",
    type=click.IntRange(0, 65535),
    default=0,
    show_default=True,
    help="The port to listen on; 0 picks a free one.",
)
@click.option("--write", is_flag=True, help="Let the page change topics, offsets, records and queries.")
@click.option("--no-browser", is_flag=True, help="Print the URL without opening a browser.")
def console(store: str, *, port: int, write: bool, no_browser: bool) -> None:
    """Browse and administer a store in a web UI: topics, records, groups, schemas and SQL.

    STORE may also be a cluster: kafka://HOST:PORT.

    The page is reachable only from this machine, with the token in the printed URL. Press Ctrl-C to stop.
    """
    with Extra("the console", "console", error=CommandFailedError):
        from kafkalite.console.server import serve  # noqa: PLC0415  (it needs the extra)

    def announce(address: str) -> None:
        output.print_message(f"{store} is shown at {address}", "Press Ctrl-C to stop")
        if not no_browser:
            with suppress(OSError):  # Without a temporary directory, the user opens the printed address.
                private_directory = stack.enter_context(tempfile.TemporaryDirectory(prefix="kafkalite-console-"))
                _open(address, Path(private_directory))

    signals.terminate_like_ctrl_c()
    with open_store(store, write=write) as opened, ExitStack() as stack:
        try:
            with showing_log("WARNING"):
                serve(opened, store, port, write=write, config=connection_config(store), on_ready=announce)
        except KeyboardInterrupt:
            output.print_message("stopped")


def _open(address: str, private_directory: Path) -> None:
    """Open a graphical browser, if there is one. A text browser would take over the terminal.

    Every user can read the browser's arguments, so it gets a page in a private directory that redirects to the address.
    """
    try:
        browser = webbrowser.get()
    except webbrowser.Error:
        return
    if type(browser) is not webbrowser.GenericBrowser:
        page = private_directory / "console.html"
        page.touch(0o600)
        page.write_text(f'<!doctype html><meta http-equiv="refresh" content="0;url={address}">', encoding="ascii")
        browser.open(page.as_uri())
