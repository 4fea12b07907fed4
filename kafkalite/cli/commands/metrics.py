"""`kafkalite metrics`: serve the metrics of a store to Prometheus."""

from contextlib import closing
from time import sleep
from typing import Final

import rich_click as click

from kafkalite.cli import output
from kafkalite.cli.app import CommandFailedError, examples
from kafkalite.cli.options import NonEmptyPath, open_store, store_or_url_argument
from kafkalite.cli.service import ServiceCommand
from kafkalite.runtime.extras import Extra

PORT: Final = 9308
"""The port of kafka_exporter, so that existing scrape configurations work."""
SLEEP_SECONDS: Final = 86400


@click.command(
    cls=ServiceCommand, epilog=examples("kafkalite metrics shop.klite", "kafkalite metrics data/ --port 9309")
)
@store_or_url_argument
@click.option("--host", default="127.0.0.1", show_default=True, metavar="ADDRESS", help="The address to listen on.")
@click.option(
    "--port",
    type=click.IntRange(0, 65535),
    default=PORT,
    show_default=True,
    help="The port to listen on; 0 picks a free one.",
)
@click.option(
    "--tls-cert", type=NonEmptyPath(), metavar="FILE", help="Enable TLS with the certificate in this PEM file."
)
@click.option("--tls-key", type=NonEmptyPath(), metavar="FILE", help="The private key, if it is in a separate file.")
@click.option("--insecure", is_flag=True, help="Serve a store without users even if only its owner may read it.")
def metrics(store: str, *, host: str, port: int, tls_cert: str | None, tls_key: str | None, insecure: bool) -> None:
    """Serve the metrics of a store to Prometheus, until Ctrl-C.

    They have the names that kafka_exporter and the JMX exporter use for Kafka. Each scrape reads the store. Other
    processes may continue to use it.

    The metrics reveal all topic and group names. If the store has users, a scrape therefore requires HTTP Basic
    authentication and, with ACLs, permission to describe the cluster. Remote clients then need TLS.
    """
    with Extra("the Prometheus exporter", "metrics", error=CommandFailedError):
        from prometheus_client import CollectorRegistry  # noqa: PLC0415  (it needs the extra)

        from kafkalite.metrics import StoreCollector  # noqa: PLC0415  (as above)
        from kafkalite.network.server.http.metrics_server import serve_metrics  # noqa: PLC0415  (as above)

    with open_store(store) as opened:
        registry = CollectorRegistry()
        registry.register(StoreCollector(opened))
        try:
            server = serve_metrics(opened, registry, (host, port), tls_cert, tls_key, insecure=insecure)
        except OSError as error:
            raise CommandFailedError(f"cannot listen on {host}:{port}: {error}; choose another --port") from error
        with closing(server):
            output.print_message(f"{server.url}/metrics")
            while True:
                sleep(SLEEP_SECONDS)
