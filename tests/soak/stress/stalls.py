"""Exactly-once processing and linearizable lookups, while stalls outlast the callers' timeouts.

A server runs in a process of its own. Its disk, the process or its connections stall again and again, and then complete
what they were doing. Meanwhile, against a model:

    a producer      a Kafka client commits and aborts transactions of numbered events
    two copiers     copy the events exactly once, one over kafka:// and one on the file
    two queries     count and sum them by window, likewise
    a mirror        copies numbers from another store to the server
    a register      one thread overwrites a key with growing numbers, and another looks it up
"""

import contextlib
import json
import random
import socket
import subprocess
import threading
import time
from collections import Counter, defaultdict
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from functools import partialmethod
from pathlib import Path
from typing import Any, Final
from unittest.mock import patch

from confluent_kafka import KafkaException, Producer

import kafkalite
from kafkalite.errors import StoreBusyError
from kafkalite.mirror import mirror
from kafkalite.network.client import connection
from kafkalite.sql.catalog import Catalog
from kafkalite.sql.persistent import QueryExecution
from kafkalite.system import disk
from tests.kit import procs
from tests.kit.forks import until

TIMEOUT_S: Final = 0.2
"""The timeout of every commit. Each stall is longer."""
KINDS: Final = ("flush", "index commit", "process", "network")
WINDOW_MS: Final = 60_000
EVENT_MS: Final = 1700
QUERY: Final = """
    CREATE TABLE {} AS SELECT WINDOWSTART AS start, count(*) AS n, sum(id) AS total
    FROM events WINDOW TUMBLING (SIZE 1 MINUTE, GRACE PERIOD 0 SECONDS) GROUP BY window_start EMIT FINAL
"""
UNAVAILABLE: Final = kafkalite.OutcomeUnknownError, kafkalite.KafkaTimeoutError, StoreBusyError


def serve(path: str, advertised: str) -> None:
    """The server's process. It stalls at a step of the disk once the file `stall` names that step."""
    order = Path(path).with_name("stall")

    def stall(step: str) -> None:
        with contextlib.suppress(FileNotFoundError):
            stalled_step, seconds = json.loads(order.read_text())
            if step == stalled_step:
                time.sleep(seconds)
                order.unlink()

    with kafkalite.serve(path, port=0, advertised_listeners=advertised) as server:
        disk.on_fault_point = stall
        print(server.port, flush=True)
        threading.Event().wait()


class Network:
    """A proxy. `stall` delays what clients send on their current connections, even if they close them."""

    def __init__(self) -> None:
        self.listening = socket.create_server(("127.0.0.1", 0))
        self.bootstrap = f"127.0.0.1:{self.listening.getsockname()[1]}"
        self._stall = 0.0, 0.0

    def stall(self, seconds: float) -> None:
        self._stall = time.monotonic(), time.monotonic() + seconds
        time.sleep(seconds)

    def accept(self, port: int) -> None:
        with contextlib.suppress(OSError):
            while True:
                client = self.listening.accept()[0]
                threading.Thread(target=self._relay, args=(client, port), daemon=True).start()

    def _relay(self, client: socket.socket, port: int) -> None:
        with contextlib.suppress(OSError), client, socket.create_connection(("127.0.0.1", port)) as server:
            responses = threading.Thread(target=self._forward, args=(server, client, float("inf")), daemon=True)
            responses.start()
            self._forward(client, server, time.monotonic())
            responses.join()

    def _forward(self, source: socket.socket, target: socket.socket, opened: float) -> None:
        with contextlib.suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(1 << 16):
                start, end = self._stall
                time.sleep(max(0, end - time.monotonic()) if opened < start else 0)
                target.sendall(data)
        with contextlib.suppress(OSError):
            target.shutdown(socket.SHUT_WR)


class Stalls:
    """One run. `counts` has the stalls by kind, and the errors that the clients got."""

    def __init__(self, seed: int, folder: Path) -> None:
        self.counts = Counter[str]()
        self._seed = seed
        self._path = folder / "shop.klite"
        self._is_stalling = self._is_running = True
        self._committed: list[int] = []
        self._written = self._acknowledged = self._mirrored = 0

    def run(self, is_enough: Callable[[], bool]) -> None:
        """Inject stalls until `is_enough()`. Then let everything catch up, and compare it with the model."""
        network = Network()
        with contextlib.ExitStack() as stack:
            stack.callback(network.listening.close)
            stack.callback(network.listening.shutdown, socket.SHUT_RDWR)
            stack.enter_context(patch.object(connection, "MIN_TIMEOUT", TIMEOUT_S))
            stack.enter_context(patch.object(mirror, "RETRY_SECONDS", 0.0))

            local = stack.enter_context(kafkalite.connect(self._path))
            self._create(local)
            server = stack.enter_context(procs.function(f"{__name__}:serve", str(self._path), network.bootstrap))
            until(lambda: server.lines, "the server")
            threading.Thread(target=network.accept, args=(int(server.lines[0]),), daemon=True).start()
            stores = {"local": local, "remote": stack.enter_context(kafkalite.connect(f"kafka://{network.bootstrap}"))}
            pool = stack.enter_context(ThreadPoolExecutor(8))
            stack.callback(self._stop)

            impatient = partialmethod(kafkalite.Store.producer, max_block_ms=int(TIMEOUT_S * 1000))
            stack.enter_context(patch.object(kafkalite.Store, "producer", impatient))
            writers = [pool.submit(self._produce, network.bootstrap), pool.submit(self._write, stores["remote"])]
            writers.append(pool.submit(self._mirror, stores["remote"].location))
            readers = [pool.submit(self._look_up, stores["remote"])]
            for name, store in stores.items():
                readers += [pool.submit(self._copy, store, name), pool.submit(self._query, store, name)]

            choices = random.Random(self._seed)
            while not is_enough() and not any(future.done() for future in writers + readers):
                time.sleep(choices.uniform(0, 2 * TIMEOUT_S))
                self._stall(choices.choice(KINDS), choices.uniform(1.2, 3) * TIMEOUT_S, server.pid, network)

            self._is_stalling = False
            for future in writers:
                future.result()
            until(lambda: any(future.done() for future in readers) or self._has_caught_up(local), "the readers", 300)
            self._stop()
            for future in readers:
                future.result()

            self._compare(local)

    def _stop(self) -> None:
        self._is_stalling = self._is_running = False

    def _create(self, store: kafkalite.Store) -> None:
        store.topic("events", value=kafkalite.JSON).append({"id": 0}, timestamp_ms=1)
        self._committed.append(0)
        store.topic("register", key=str, value=int, key_index=True).append(0, key="k")
        for name in ("local", "remote"):
            store.topic(f"{name}_copy")
            store.sql(QUERY.format(f"{name}_windows"))

    def _stall(self, kind: str, seconds: float, pid: int, network: Network) -> None:
        if kind == "process":
            # If the server stops inside LMDB's lock of the reader table, a thread here waits for it with the GIL held.
            subprocess.run(["/bin/sh", "-c", f"kill -STOP {pid}; sleep {seconds:.3f}; kill -CONT {pid}"], check=True)
        elif kind == "network":
            network.stall(seconds)
        else:
            order = self._path.with_name("stall")
            order.with_suffix(".new").write_text(json.dumps([kind, seconds]))
            order.with_suffix(".new").rename(order)
            until(lambda: not order.exists(), f"a stall in {kind}")
        self.counts["stalls"] += 1
        self.counts[f"stalls of {kind}"] += 1

    def _try(self, name: str, work: Callable[[], object]) -> bool:
        try:
            work()
        except UNAVAILABLE as error:
            self.counts[f"{name}: {type(error).__name__}"] += 1
            return False
        return True

    # The clients

    def _produce(self, bootstrap: str) -> None:
        producer = Producer({"bootstrap.servers": bootstrap, "transactional.id": "events", "log_level": 0})
        choices = random.Random(self._seed + 1)
        number = 1
        self._repeat(producer.init_transactions)
        is_last = False
        while not is_last:
            is_last = not self._is_stalling
            ids = range(number, number := number + choices.randint(1, 9))
            producer.begin_transaction()
            for event_id in ids:
                producer.produce("events", json.dumps({"id": event_id}), timestamp=event_id * EVENT_MS)
            producer.flush()
            is_committed = is_last or choices.random() < 0.8
            self._repeat(producer.commit_transaction if is_committed else producer.abort_transaction)
            self._committed += ids if is_committed else []
            time.sleep(0.02)

    def _repeat(self, call: Callable[[float], object]) -> None:
        while True:
            try:
                call(TIMEOUT_S)
            except KafkaException as error:
                if not error.args[0].retriable():
                    raise
                self.counts["producer: timeout"] += 1
            else:
                return

    def _copy(self, store: kafkalite.Store, name: str) -> None:
        def copy_some() -> None:
            with producer.transaction(group) as transaction:
                transaction.send_many(target, [record.value for record in group.poll(timeout=0.1, max_records=3)])

        target = store.topic(f"{name}_copy")
        with store.producer() as producer, store.consumer_group(name, "events", enable_auto_commit=False) as group:
            while self._is_running:
                self._try(f"{name} copier", copy_some)

    def _query(self, store: kafkalite.Store, name: str) -> None:
        def run() -> None:
            with QueryExecution(store, Catalog(store).queries[f"{name}_windows"], ()) as query:
                while self._is_running:
                    query.step()

        while self._is_running:
            self._try(f"{name} query", run)

    def _mirror(self, url: str) -> None:
        def append_more(_: mirror.Status) -> None:
            if not self._is_stalling:
                mirroring.stop()
            numbers.append(self._mirrored)
            self._mirrored += 1

        with kafkalite.connect(self._path.with_name("source.klite"), durability="none") as source:
            numbers = source.topic("numbers", value=int)
            mirroring = mirror.Mirror(source.location, url, progress=append_more)
            mirroring.run()
            until(lambda: self._try("mirror", lambda: mirror.Mirror(source.location, url).run("end")), "the mirror")

    def _write(self, store: kafkalite.Store) -> None:
        def write() -> None:
            self._written += 1
            with producer.transaction() as transaction:
                transaction.send(register, self._written, key="k")
            self._acknowledged = self._written

        register = store.topic("register", key=str, value=int)
        with store.producer() as producer:
            while self._is_stalling:
                self._try("register", write)
                time.sleep(0.01)

    def _look_up(self, store: kafkalite.Store) -> None:
        register = store.topic("register", key=str, value=int)
        seen = 0
        while self._is_running:
            oldest = max(seen, self._acknowledged)
            record: Any = register.get("k")
            seen = record.value
            assert oldest <= seen <= self._written
            self.counts["lookups"] += 1
            time.sleep(0.01)

    # The model

    def _closed_windows(self) -> list[dict[str, int]]:
        ids = defaultdict(list)
        for event_id in self._committed:
            ids[event_id * EVENT_MS // WINDOW_MS * WINDOW_MS].append(event_id)
        return [{"start": start, "n": len(window_ids), "total": sum(window_ids)} for start, window_ids in ids.items()][
            :-1
        ]

    def _has_caught_up(self, store: kafkalite.Store) -> bool:
        time.sleep(0.2)
        copies = [list(store.topic(f"{name}_copy", value=kafkalite.JSON).tail(1)) for name in ("local", "remote")]
        is_copied = all(last and last[0].value["id"] == self._committed[-1] for last in copies)
        return is_copied and not any(row["lag"] for row in store.sql("SHOW QUERIES"))

    def _compare(self, store: kafkalite.Store) -> None:
        def values(name: str) -> list[Any]:
            return [record.value for record in store.topic(name, value=kafkalite.JSON).read()]

        for name in ("events", "local_copy", "remote_copy"):
            assert [event["id"] for event in values(name)] == self._committed, name
        for name in ("local_windows", "remote_windows"):
            rows = [{column: row[column] for column in ("start", "n", "total")} for row in values(name)]
            assert sorted(rows, key=lambda row: row["start"]) == self._closed_windows(), name
        assert [record.value for record in store.topic("numbers", value=int).read()] == list(range(self._mirrored))
        register = [record.value for record in store.topic("register", key=str, value=int).read()]
        assert register == sorted(set(register))
        self.counts.update(events=len(self._committed), mirrored=self._mirrored, windows=len(self._closed_windows()))
