"""TLS: the certificates and keys that the server accepts, and its errors for the others."""

import asyncio
import gc
import ssl
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path
from unittest.mock import Mock

import pytest

import kafkalite
from kafkalite.errors import ConfigError
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.server import listener
from kafkalite.network.server.call import Call
from kafkalite.network.server.security.authentication import Authentication
from kafkalite.network.server.security.tls import server_context
from kafkalite.network.server.server import Server
from tests.kit.manual_clock import until
from tests.kit.wire_client import SIZE, WireClient
from tests.unit.network.server.security.kit import CA, issue

__all__ = ["issue"]  # fixtures

START = datetime(2000, 1, 1, tzinfo=UTC)
UNREAD_BYTES = 16 << 20


def test_certificate_and_key_may_share_a_file(issue: Callable[..., Path]) -> None:
    assert server_context(issue("both.pem"))


@pytest.mark.parametrize(
    ("dates", "reason"),
    [
        ({"not_before": START, "not_after": datetime(2001, 1, 1, tzinfo=UTC)}, "has expired"),
        ({"not_before": datetime(2090, 1, 1, tzinfo=UTC), "not_after": datetime(2091, 1, 1, tzinfo=UTC)}, "not yet"),
    ],
)
def test_a_certificate_that_clients_refuse_is_refused(
    issue: Callable[..., Path], dates: dict[str, datetime], reason: str
) -> None:
    with pytest.raises(ConfigError, match=rf"old\.pem': certificate .*{reason}"):
        server_context(issue("old.pem", **dates))


def test_files_that_do_not_fit_are_named(issue: Callable[..., Path], tmp_path: Path) -> None:
    mine = issue("mine.pem")
    other = issue("other.pem")
    with pytest.raises(ConfigError, match=r"other\.pem' does not belong .*mine\.pem"):
        server_context(mine, other)
    (tmp_path / "text.pem").write_text("no certificate")
    with pytest.raises(ConfigError, match=r"text\.pem' .*not in PEM"):
        server_context(tmp_path / "text.pem")
    with pytest.raises(FileNotFoundError, match=r"none\.pem"):
        server_context(mine, tmp_path / "none.pem")


@pytest.mark.parametrize("ending", ["disconnect", "close_notify", "invalid request"])
def test_a_connection_ends_without_an_error(
    issue: Callable[..., Path], caplog: pytest.LogCaptureFixture, ending: str
) -> None:
    """asyncio's TLS transport is unusable after a second `close`. On Python 3.11.2, even `abort` raises."""
    context = ssl.create_default_context()
    CA.configure_trust(context)
    with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0, tls_cert=issue("both.pem")) as server:
        with WireClient(server.host, server.port) as client:
            client.socket = secure = context.wrap_socket(client.socket, server_hostname="localhost")
            client.call(METADATA, MetadataRequest(topics=None))
            (stream,) = server._listener._streams.values()
            if ending == "close_notify":
                client.socket = secure.unwrap()
            elif ending == "invalid request":
                secure.sendall(SIZE.pack(8) + b"\x7f" * 8)
                until(lambda: stream.is_ended)
        until(lambda: not server._listener._streams)
        assert stream.transport.get_extra_info("sslcontext") is not None
    gc.collect()  # asyncio reports the error of a task when it is collected
    assert [record.getMessage() for record in caplog.records if record.name == "asyncio"] == []


@pytest.mark.real_time
def test_the_addresses_of_a_client_outlast_its_connection(issue: Callable[..., Path]) -> None:
    """A request may be handled after its client has disconnected. asyncio's TLS transport has no addresses by then."""
    context = ssl.create_default_context()
    CA.configure_trust(context)
    with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0, tls_cert=issue("both.pem")) as server:
        with WireClient(server.host, server.port) as client:
            client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
            client.call(METADATA, MetadataRequest(topics=None))
            (connection,) = server._listener._connections
        until(lambda: not server._listener._streams)

        authentication = Authentication(connection._broker, connection._stream)
        call = Call(connection._broker, authentication, 0, "client", Mock())

        assert call.client_host == "/127.0.0.1"
        assert call.address == ("127.0.0.1", server.port)


def secured(server: Server) -> WireClient:
    context = ssl.create_default_context()
    CA.configure_trust(context)
    client = WireClient(server.host, server.port)
    client.socket = context.wrap_socket(client.socket, server_hostname="localhost")
    return client


@pytest.fixture
def patient_server(issue: Callable[..., Path], monkeypatch: pytest.MonkeyPatch) -> Iterator[Server]:
    """A server whose `close` does not give up on a client."""
    monkeypatch.setattr(listener, "SHUTDOWN_SECONDS", 3600.0)
    monkeypatch.setattr(listener, "TRANSFER_SECONDS", 3600.0)
    monkeypatch.setattr(asyncio.constants, "SSL_SHUTDOWN_TIMEOUT", 3600.0)
    with kafkalite.connect(":memory:") as store, kafkalite.serve(store, port=0, tls_cert=issue("both.pem")) as server:
        yield server


def with_unread_response(server: Server, size: int) -> WireClient:
    """Return a client that has yet to read a response of this size, which is more than the sockets can hold."""
    client = secured(server)
    client.call(METADATA, MetadataRequest(topics=None))
    (stream,) = server._listener._streams.values()
    server._loop.call_soon_threadsafe(stream.transport.write, bytes(size))
    until(stream.is_transferring)
    return client


@pytest.mark.real_time
def test_closing_waits_for_no_idle_client(patient_server: Server) -> None:
    with WireClient(patient_server.host, patient_server.port), secured(patient_server) as idle:
        idle.call(METADATA, MetadataRequest(topics=None))

        patient_server.close()

        assert idle.socket.recv(1) == b""


@pytest.mark.real_time
def test_closing_sends_all_responses_first(patient_server: Server) -> None:
    with ThreadPoolExecutor() as threads, with_unread_response(patient_server, UNREAD_BYTES) as client:
        (stream,) = patient_server._listener._streams.values()
        patient_server._loop.call_soon_threadsafe(stream.transport.write, b"last")  # TLS holds this back.
        closing = threads.submit(patient_server.close)
        until(stream.transport.is_closing)

        received = client.receive_bytes(UNREAD_BYTES + 4)
        closing.result()

        assert received.endswith(b"last")


@pytest.mark.real_time
def test_a_replica_does_not_wait_for_a_client_that_reads_nothing(
    patient_server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(listener, "FAILOVER_SECONDS", 0.01)
    patient_server._cluster = Mock()

    with with_unread_response(patient_server, UNREAD_BYTES) as client:
        patient_server.close()

        with pytest.raises(OSError):
            client.receive_bytes(UNREAD_BYTES)
