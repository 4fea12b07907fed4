"""The web process: `POST /orders` places an order, and `GET /orders` lists the parcels.

    python -m examples.web.web BROKER PORT

It reads the `parcels` topic from the beginning, which rebuilds its state after a restart.
"""

import json
import sys
from contextlib import suppress
from http import HTTPStatus
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from threading import Thread
from uuid import uuid4

from confluent_kafka import OFFSET_BEGINNING, Consumer, KafkaException, Producer, TopicPartition

from examples.web import send


class Shop(ThreadingHTTPServer):
    """The web server, its producer, and the parcels by order."""

    def __init__(self, broker: str, port: int) -> None:
        super().__init__(("127.0.0.1", port), Page)
        self.producer = Producer({"bootstrap.servers": broker, "linger.ms": 0, "message.timeout.ms": 10_000})
        self.parcels: dict[str, str] = {}
        Thread(target=self.follow_parcels, args=(broker,), daemon=True).start()

    def follow_parcels(self, broker: str) -> None:
        """Consume the workers' parcels forever."""
        consumer = Consumer({"bootstrap.servers": broker, "group.id": "web", "enable.auto.commit": False})
        consumer.assign([TopicPartition("parcels", 0, OFFSET_BEGINNING)])
        while True:
            parcel = consumer.poll(1)
            if parcel is not None and parcel.error() is None:
                order, content = parcel.key() or b"", parcel.value() or b""
                self.parcels[order.decode()] = content.decode()


class Page(BaseHTTPRequestHandler):
    """Handles one HTTP request."""

    server: Shop

    def do_POST(self) -> None:
        """Accept an order, and respond once it is stored."""
        item = self.rfile.read(int(self.headers["Content-Length"]))
        order = uuid4().hex
        try:
            send(self.server.producer, "orders", order.encode(), item)
        except KafkaException as error:
            self.answer(HTTPStatus.SERVICE_UNAVAILABLE, {"error": str(error)})
        else:
            self.answer(HTTPStatus.ACCEPTED, {"order": order})

    def do_GET(self) -> None:
        """Show all parcels."""
        self.answer(HTTPStatus.OK, dict(self.server.parcels))

    def answer(self, status: HTTPStatus, body: dict[str, str]) -> None:
        """Send a JSON response."""
        self.send_response(status)
        self.send_header("Content-Type", "application/json")
        self.end_headers()
        self.wfile.write(json.dumps(body, indent=2).encode() + b"\n")


def main(broker: str, port: str) -> None:
    """Serve until Ctrl-C."""
    with Shop(broker, int(port)) as shop:
        print(f"the shop is open at http://127.0.0.1:{shop.server_port}/orders", flush=True)
        with suppress(KeyboardInterrupt):
            shop.serve_forever()


if __name__ == "__main__":
    main(*sys.argv[1:])
