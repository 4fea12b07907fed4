"""`kafkalite console`: a page in the browser that shows a store or a cluster."""

import signal
import webbrowser

import rich_click as click

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.options import connection_config, open_store, store_or_cluster_argument
from kafkalite.cli.verb import Verb
from kafkalite.errors import missing_extra


@click.command(
    cls=Verb,
    epilog=examples(
        "kafkalite console shop.klite",
        "kafkalite console shop.klite --write --port 8080",
        "kafkalite console kafka://kafka-1:9092 --command-config login.properties",
    ),
)
@store_or_cluster_argument
@click.option(
    "-p", "--port", type=click.IntRange(0, 65535), default=0, show_default=True,
    help="The port to listen at; 0 picks a free one.",
)  # fmt: skip
@click.option("--write", is_flag=True, help="Let the page append records, clean, and run INSERT.")
@click.option("--no-browser", is_flag=True, help="Print the address, and open no browser.")
def console(store: str, *, port: int, write: bool, no_browser: bool) -> None:
    """Look into a store in the browser: topics, messages, groups, the cleaner, and SQL.

    STORE may also be a cluster: kafka://HOST:PORT.

    Only this machine reaches the page, and only with the token in the address that is printed. Ctrl-C ends it.
    """
    try:
        from kafkalite.console.server import serve  # noqa: PLC0415  (it needs the extra)
    except ModuleNotFoundError as error:
        raise CommandFailedError(missing_extra("the console", "console", error)) from error

    def announce(address: str) -> None:
        output.note(f"{store} is shown at {address}\nCtrl-C ends it")
        if not no_browser:
            _open(address)

    signal.signal(signal.SIGTERM, signal.default_int_handler)
    with open_store(store, write=write) as opened:
        try:
            serve(opened, store, port, write=write, config=connection_config(store), on_ready=announce)
        except KeyboardInterrupt:
            output.note("ended")


def _open(address: str) -> None:
    """Open a browser with windows, if there is one. One in the terminal would take it over."""
    try:
        browser = webbrowser.get()
    except webbrowser.Error:
        return
    if type(browser) is not webbrowser.GenericBrowser:
        browser.open(address)
