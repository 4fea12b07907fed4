"""`kafkalite metrics`: serve the metrics of a store to Prometheus."""

from time import sleep
from typing import Final

import rich_click as click

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.options import open_store, store_argument
from kafkalite.cli.verb import Verb
from kafkalite.errors import missing_extra

PORT: Final = 9308
"""The port of kafka_exporter, so that existing scrape configurations work."""
A_DAY: Final = 86400


@click.command(cls=Verb, epilog=examples("kafkalite metrics shop.klite", "kafkalite metrics data/ --port 9309"))
@store_argument
@click.option("--host", default="127.0.0.1", show_default=True, metavar="ADDRESS", help="Where to listen.")
@click.option("--port", type=click.IntRange(0, 65535), default=PORT, show_default=True, help="0 takes a free one.")
def metrics(store: str, *, host: str, port: int) -> None:
    """Serve the metrics of a store to Prometheus, until Ctrl-C.

    They have the names that kafka_exporter and the JMX exporter use for Kafka. Each scrape reads the store. Other
    processes may continue to use it.
    """
    try:
        from prometheus_client import CollectorRegistry, start_http_server  # noqa: PLC0415  (it needs the extra)

        from kafkalite.metrics import StoreCollector  # noqa: PLC0415  (as above)
    except ModuleNotFoundError as error:
        raise CommandFailedError(missing_extra("the Prometheus exporter", "metrics", error)) from error
    with open_store(store) as opened:
        registry = CollectorRegistry()
        registry.register(StoreCollector(opened))
        try:
            server, _ = start_http_server(port, host, registry)
        except OSError as error:
            raise CommandFailedError(f"cannot listen on {host}:{port}: {error}; choose another --port") from error
        try:
            output.note(f"http://{host}:{server.server_port}/metrics")
            while True:
                sleep(A_DAY)
        finally:
            server.shutdown()
            server.server_close()
