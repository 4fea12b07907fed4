"""The command line in other processes, on every platform."""

import os
import socket
import subprocess
import sys
from pathlib import Path

from confluent_kafka import Consumer, Producer

import kafkalite
from tests.kit.lag import backlog
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_port
from tests.kit.procs import Child


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return not probe.connect_ex(("127.0.0.1", port))


def test_confluent_kafka_shares_a_served_store_with_a_local_process(path: Path) -> None:
    port = reserve_port()
    values = [b"%d" % number for number in range(2000)]
    address = {"bootstrap.servers": f"127.0.0.1:{port}"}
    with (
        kafkalite.connect(path) as store,
        Child([sys.executable, "-m", "kafkalite", "serve", str(path), "--port", str(port)]) as server,
    ):
        topic = store.topic("t", partitions=3)
        until(lambda: is_listening(port))

        producer = Producer(address | {"transactional.id": "writer"})
        producer.init_transactions(60)
        for batch, end in (([b"aborted"], producer.abort_transaction), (values[:1000], producer.commit_transaction)):
            producer.begin_transaction()
            for value in batch:
                producer.produce("t", value)
            producer.flush(60)
            end(60)
        del producer, end
        topic.append_many(values[1000:])

        consumer = Consumer(address | {"group.id": "g", "auto.offset.reset": "earliest"})
        consumer.subscribe(["t"])
        received: list[bytes | None] = []
        until(
            lambda: received.extend(message.value() for message in consumer.consume(500, 0.2)) or len(received) >= 2000
        )
        consumer.close()
        server.kill()

        assert sorted(received) == sorted(record.value for record in topic.read()) == sorted(values)
        assert backlog(store.admin.groups("g")[0]) == 0
        assert store.check().ok


def test_the_command_line_writes_the_same_bytes_everywhere(tmp_path: Path) -> None:
    def run(*words: str, given: str = "") -> bytes:
        command = [sys.executable, "-m", "kafkalite", *words]
        return subprocess.run(command, input=given.encode(), capture_output=True, cwd=tmp_path, check=True).stdout

    (tmp_path / "together").touch()  # `t*` must not become this name
    run("topic", "create", "é 仓.klite", "t")
    run("produce", "é 仓.klite", "t", given=f"Zürich 東京{os.linesep}")
    assert run("consume", "é 仓.klite", "t") == "Zürich 東京\n".encode()
    assert run("sql", "é 仓.klite", "--csv", given="SELECT '東京' AS é") == "é\n東京\n".encode()
    assert b"\nt " in run("topic", "list", "é 仓.klite", "--match", "t*")
