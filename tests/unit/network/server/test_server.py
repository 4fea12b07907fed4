"""The server's lifecycle: its address, the SERVER lock, and shutdown."""

import contextlib
import errno
import socket
import sys
import threading
from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.errors import ConfigError, UnsupportedError
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.apis.metadata import METADATA, MetadataRequest
from kafkalite.network.protocol.apis.produce import PRODUCE
from kafkalite.network.server.groups.classic_events import ClassicResponse
from kafkalite.network.server.groups.classic_groups import ClassicGroups
from tests.conftest import OpenStore
from tests.kit.manual_clock import until
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request, is_open, produce_request, sent


def test_a_path_is_opened_and_closed_again(tmp_path: Path) -> None:
    path = tmp_path / "shop.klite"
    with kafkalite.serve(path, port=0) as server, WireClient(server.host, server.port) as client:
        client.call(METADATA, MetadataRequest(topics=None))
        assert server.connection_count == 1
        assert server.request_count == 1
    assert not is_open(server)
    server.close()
    with kafkalite.connect(path, create=False) as store:
        assert store.check().ok


def test_small_responses_are_not_delayed(tmp_path: Path) -> None:
    """Without this, the second response waits 40 ms for the client's system to acknowledge the first one."""
    with kafkalite.serve(tmp_path / "shop.klite", port=0) as server, WireClient(server.host, server.port) as client:
        client.call(METADATA, MetadataRequest(topics=None))
        (stream,) = server._listener._streams.values()
        accepted = stream.transport.get_extra_info("socket")
        assert accepted.getsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY)


def test_waiting_clients_are_accepted_together(tmp_path: Path) -> None:
    """A busy event loop has few iterations. With one client in each, the last ones would time out."""
    with kafkalite.serve(tmp_path / "shop.klite", port=0) as server, contextlib.ExitStack() as clients:
        counts = []

        def count() -> None:
            counts.append(server.connection_count)
            if counts[-1] < 30:
                server._loop.call_soon(count)

        def connect_while_the_loop_is_busy() -> None:
            for _ in range(30):
                clients.enter_context(socket.create_connection((server.host, server.port)))
            count()

        server._loop.call_soon_threadsafe(connect_while_the_loop_is_busy)
        until(lambda: 30 in counts)
        assert len(set(counts)) < 10


def test_closing_the_store_closes_its_server(tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        server = kafkalite.serve(store, port=0)
        assert is_open(server)
    assert not is_open(server)


def test_the_server_listens_on_loopback_by_default(tmp_path: Path) -> None:
    with pytest.raises(ConfigError, match="insecure"):
        kafkalite.serve(tmp_path / "shop.klite", "0.0.0.0", 0)
    with kafkalite.serve(
        tmp_path / "shop.klite", "0.0.0.0", 0, insecure=True, advertised_listeners="PLAINTEXT://example.com:9093"
    ) as server:
        assert server.bootstrap == f"127.0.0.1:{server.port}"
        with WireClient("127.0.0.1", server.port) as client:
            (broker,) = client.call(METADATA, MetadataRequest(topics=None)).brokers
            assert broker.host == "example.com"
            assert broker.port == 9093
    with pytest.raises(ConfigError, match="host:port"):
        kafkalite.serve(tmp_path / "shop.klite", port=0, advertised_listeners="example.com")


def test_an_address_in_use_is_an_error(tmp_path: Path) -> None:
    with (
        kafkalite.serve(tmp_path / "a.klite", port=0) as server,
        pytest.raises(OSError, match=rf"Errno {errno.EADDRINUSE}\]"),
    ):
        kafkalite.serve(tmp_path / "b.klite", port=server.port)
    with kafkalite.connect(tmp_path / "b.klite"):
        pass


def test_shutdown_answers_received_requests_and_cancels_waits(store: kafkalite.Store) -> None:
    topic = store.topic("orders")
    with kafkalite.serve(store, port=0) as server:
        waiting, writing = (WireClient(server.host, server.port) for _ in range(2))
        store.topic("quiet")
        waiting.send(FETCH, fetch_request("quiet", 0, max_wait_ms=60_000), BY_NAME)
        for _ in range(20):
            writing.send(PRODUCE, produce_request("orders", sent(b"one")), BY_NAME)
        writing.receive(PRODUCE, BY_NAME)  # the others have come by now, or will not be answered
    with waiting, pytest.raises(ConnectionResetError):
        waiting.receive_frame()
    answered = 1
    with writing, contextlib.suppress(ConnectionResetError):
        while writing.receive(PRODUCE, BY_NAME).responses[0].partition_responses[0].error_code == 0:
            answered += 1
    assert 1 <= answered <= topic.end_offsets()[0]


def test_the_server_lock_is_held_until_the_groups_are_written(
    store: kafkalite.Store, monkeypatch: pytest.MonkeyPatch
) -> None:
    writing = threading.Event()
    may_end = threading.Event()
    was_server = []

    def write(_: ClassicGroups, _step: object) -> list[ClassicResponse]:
        thread = threading.current_thread()

        def join() -> None:
            may_end.set()
            threading.Thread.join(thread)

        monkeypatch.setattr(thread, "join", join)  # the write lasts until the server waits for it
        writing.set()
        assert may_end.wait(60)
        was_server.append(engine_of(store).locks.server.is_held)
        return []

    monkeypatch.setattr(ClassicGroups, "tick", write)
    with kafkalite.serve(store, port=0):
        assert writing.wait(60)
    may_end.set()
    assert was_server
    assert all(was_server)


def test_without_the_extra_nothing_is_served(open_store: OpenStore, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(sys.modules, "crc32c", None)
    with pytest.raises(UnsupportedError, match=r"pip install '\.\[wire\]'"):
        kafkalite.serve(open_store(":memory:"), port=0)
