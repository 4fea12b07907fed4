"""Many concurrent connections."""

import resource
import selectors
import statistics
import sys
from pathlib import Path

import kafkalite
from kafkalite.network.protocol.apis.api_versions import API_VERSIONS, ApiVersionsRequest
from kafkalite.network.protocol.apis.fetch import FETCH
from kafkalite.network.protocol.apis.produce import PRODUCE
from tests.kit import budget
from tests.kit.apache_kafka import running
from tests.kit.ports import reserve_port
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import BY_NAME, fetch_request, produce_request, sent

IDLE = 1000
BUSY = 100
SAMPLES = 12
SAMPLE_S = 0.5
MIN_POLLS = 200
"""For each sample. A poll returns at least one answer, so the shares can be compared on a slow machine too."""
MAX_GROWTH_MB = 4


class _Busy:
    """A client that appends a record and fetches one, again and again."""

    def __init__(self, client: WireClient) -> None:
        self.client = client
        self.answers = 0
        produced = client.encoded(PRODUCE, produce_request("orders", sent(b"one")), BY_NAME)
        self._requests = produced, client.encoded(FETCH, fetch_request("orders", 0, max_bytes=1), BY_NAME)

    def ask(self) -> None:
        self.client.socket.sendall(self._requests[self.answers % 2])

    def answer(self) -> None:
        self.client.receive_frame()
        self.answers += 1


def test_busy_clients_beside_many_idle_ones_get_equal_shares_in_the_same_memory(
    tmp_path: Path,
) -> None:
    most = resource.getrlimit(resource.RLIMIT_NOFILE)[1]
    resource.setrlimit(resource.RLIMIT_NOFILE, (most, most))  # for the server, too
    path = tmp_path / "shop.klite"
    port = reserve_port()
    with kafkalite.connect(path, durability="interval") as store:
        store.topic("orders")
    command = [sys.executable, "-m", "kafkalite", "serve", str(path), "--port", str(port), "-c", "max.connections=2000"]

    with running(command, port, tmp_path / "server.log") as server, selectors.DefaultSelector() as selector:
        idle = [WireClient("127.0.0.1", port) for _ in range(IDLE)]
        for client in idle:
            client.call(API_VERSIONS, ApiVersionsRequest(), 0)
        busy = [_Busy(WireClient("127.0.0.1", port)) for _ in range(BUSY)]
        for connection in busy:
            selector.register(connection.client.socket, selectors.EVENT_READ, connection)
            connection.ask()

        memory = []
        for _ in range(SAMPLES):
            for _ in budget.rounds(SAMPLE_S, at_least=MIN_POLLS):
                for key, _ in selector.select(1):
                    key.data.answer()
                    key.data.ask()
            memory.append(server.memory_mb())

        # The idle connections still work.
        for client in idle:
            client.call(API_VERSIONS, ApiVersionsRequest(), 0)
        for client in [*idle, *(connection.client for connection in busy)]:
            client.socket.close()

    answers = [connection.answers for connection in busy]
    print(f"{sum(answers)} answers, {min(answers)} to {max(answers)} for each client; MB: {memory}")
    assert min(answers) > 0.5 * max(answers)
    third = SAMPLES // 3
    assert statistics.median(memory[-third:]) < statistics.median(memory[:third]) + MAX_GROWTH_MB
    with kafkalite.connect(path) as store:
        assert store.check().ok
