"""Brokers and topic settings, compared with what the tools of Apache Kafka and of a replicated store print."""

import contextlib
import re
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from datetime import UTC, datetime
from pathlib import Path

import pytest

import kafkalite
from kafkalite import BrokerInfo
from tests.kit.apache_kafka import formatted, running
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_port
from tests.kit.replicas import replicas

TOOLS = "org.apache.kafka.tools"


@pytest.mark.full
@pytest.mark.needs("etcd")
def test_a_replicated_store_agrees_with_cluster_status(tmp_path: Path) -> None:
    with replicas(tmp_path) as hosts, kafkalite.connect(hosts.url) as store:
        addresses = hosts.url.removeprefix("kafka://").split(",")

        def expect(partitions: int, online: int) -> None:
            def agrees() -> bool:
                rows = hosts.status()
                expected = [
                    BrokerInfo(
                        number, address, row.problem != "unreachable", partitions * (row.role == "leader"), partitions,
                        partitions * row.in_sync,
                    )
                    for number, (address, row) in enumerate(zip(addresses, rows, strict=True), 1)
                ]  # fmt: skip
                return sum(row.in_sync for row in rows) == online and store.admin.brokers() == expected

            until(agrees)

        expect(0, online=3)
        store.topic("t", partitions=4).append(b"x")
        expect(4, online=3)
        hosts.kill(hosts.leader())
        expect(4, online=2)
        hosts.start()
        expect(4, online=3)
        leader = hosts.leader()
        first, second = (name for name in "abc" if name != leader)
        hosts.kill(first)
        expect(4, online=2)
        hosts.kill(second)  # etcd's record keeps it in sync, because there must be two
        expect(4, online=1)


@pytest.mark.full
def test_apache_kafka_agrees_with_its_tools(tmp_path: Path) -> None:
    ports = [reserve_port() for _ in range(3)]
    commands = formatted(
        tmp_path, ports, "default.replication.factor=2", "log.retention.hours=5", "message.max.bytes=7000"
    )

    def tool(name: str, *arguments: str) -> str:
        classes = commands[0][commands[0].index("-cp") + 1]
        command = ["java", "-cp", classes, name, "--bootstrap-server", f"127.0.0.1:{ports[0]}", "--topic", "t"]
        return subprocess.run([*command, *arguments], capture_output=True, text=True, check=True).stdout

    def described(online: int) -> list[BrokerInfo]:
        text = tool(f"{TOOLS}.TopicCommand", "--describe")
        counts = [
            Counter(",".join(re.findall(rf"{label}: (\S+)", text)).split(","))
            for label in ("Leader", "Replicas", "Isr")
        ]
        return [
            BrokerInfo(
                node,
                f"127.0.0.1:{port}" if node <= online else None,
                node <= online,
                *(per_broker[str(node)] for per_broker in counts),
            )
            for node, port in enumerate(ports, 1)
        ]

    with contextlib.ExitStack() as stack, ThreadPoolExecutor(3) as pool:
        brokers = [
            running(command, port, tmp_path / f"{port}.log") for command, port in zip(commands, ports, strict=True)
        ]
        last = stack.enter_context(contextlib.ExitStack())
        list(pool.map(contextlib.ExitStack.enter_context, (stack, stack, last), brokers))  # each waits for a quorum
        store = stack.enter_context(kafkalite.connect(f"kafka://127.0.0.1:{ports[0]}"))
        until(lambda: len(store.admin.brokers()) == 3)
        topic = store.topic("t", partitions=4, max_message_bytes=9000, config={"segment.ms": 60_000})
        topic.append(b"old", partition=0, timestamp_ms=1000)
        topic.append(b"new", partition=0, timestamp_ms=3000)
        assert store.admin.brokers() == described(online=3)

        by_name = {setting.name: setting for setting in topic.describe_settings()}
        printed = re.findall(
            r"^ +(\S+?)=(\S*) sensitive", tool("kafka.admin.ConfigCommand", "--describe", "--all"), re.MULTILINE
        )
        assert [setting[:2] for setting in by_name.values()] == sorted(printed)
        defaults = [by_name[name].default for name in ("retention.ms", "max.message.bytes", "segment.ms")]
        assert defaults == ["18000000", "7000", "604800000"]
        assert all(setting.description and "<code>" not in setting.description for setting in by_name.values())
        offset = topic.offsets_for_time(datetime.fromtimestamp(2, UTC))[0]
        assert tool(f"{TOOLS}.GetOffsetShell", "--time", "2000").split() == [f"t:0:{offset}"]

        last.close()
        until(lambda: not store.admin.brokers()[2].is_online and not store.admin.brokers()[2].in_sync_count)
        assert store.admin.brokers() == described(online=2)


@pytest.mark.full
@pytest.mark.needs("etcd")
def test_clients_start_while_the_leader_is_replaced(tmp_path: Path) -> None:
    """Some connect during the failover, and one knows only the old leader's address."""

    def append(url: str) -> None:
        with kafkalite.connect(url) as store:
            store.topic("t").append(b"x")

    with replicas(tmp_path) as hosts, ThreadPoolExecutor(8) as threads:
        addresses = dict(zip("abc", hosts.url.removeprefix("kafka://").split(","), strict=True))
        for count in range(1, 5):
            leader = hosts.leader()
            with kafkalite.connect(f"kafka://{addresses[leader]}") as earlier:
                hosts.kill(leader)
                list(threads.map(append, [hosts.url] * 8))  # each starts with a random broker
                assert len(list(earlier.topic("t").read())) == 8 * count
            hosts.start()


@pytest.mark.full
@pytest.mark.needs("etcd")
def test_records_are_deleted_after_each_failover(tmp_path: Path) -> None:
    with replicas(tmp_path) as hosts, kafkalite.connect(hosts.url) as store:
        topic = store.topic("t")
        topic.append_many([b"x"] * 10)
        for start in range(1, 5):
            hosts.kill(hosts.leader())
            topic.append(b"x")
            hosts.start()
            hosts.leader()
            topic.delete_records({0: start})
            assert topic.beginning_offsets() == {0: start}
