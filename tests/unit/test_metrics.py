"""Metrics: what a scrape reports about a store, and that the dashboard and the reference use the same names."""

import json
import re
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest
from prometheus_client import CollectorRegistry

import kafkalite
from kafkalite.backup import Uploader
from kafkalite.errors import ClosedError
from kafkalite.metrics import FAMILIES, StoreCollector
from kafkalite.network.server.http import broker_metrics
from kafkalite.tasks import Tasks
from kafkalite.tasks.task_store import TaskStore
from tests.kit.cost import assert_flat, cost_of
from tests.unit.tasks.kit import declare, deliver, throw

ROOT = Path(__file__).parents[2]
DASHBOARD = ROOT / "examples" / "grafana" / "kafkalite.json"
ONLY_WITH_A_BACKUP = {"kafkalite_backup_lag_seconds", "kafkalite_backup_lag_bytes"}
ONLY_WITH_LAG = {"kafkalite_consumergroup_oldest_record_age_seconds"}
NAME = re.compile(r"\bkafka(?:lite)?_(?!exporter)\w+")


@pytest.fixture
def registry(open_store: Callable[..., kafkalite.Store], tmp_path: Path) -> CollectorRegistry:
    """Metrics of a store with 2 + 1 orders, 2 of them read by `billing`."""
    store = open_store(tmp_path / "shop.klite")
    orders = store.topic("orders", partitions=2)
    orders.append_many([b"a", b"b"], partition=0)
    orders.append(b"c", partition=1)
    store.admin.alter_offsets("billing", {kafkalite.TopicPartition("orders", 0): 2})
    TaskStore(store)
    Uploader(store, (tmp_path / "bucket").as_uri()).sync()
    collectors = CollectorRegistry()
    collectors.register(StoreCollector(store))
    return collectors


def test_scrape_reports_the_stores_contents(registry: CollectorRegistry) -> None:
    def value(name: str, **labels: str) -> float | None:
        return registry.get_sample_value(name, labels)

    first = {"topic": "orders", "partition": "0"}
    second = {"topic": "orders", "partition": "1"}
    assert value("kafka_topic_partitions", topic="orders") == 2
    assert value("kafka_topic_partition_current_offset", **first) == 2
    assert value("kafka_topic_partition_oldest_offset", **first) == 0
    assert value("kafka_server_brokertopicmetrics_messagesin_total", topic="orders") == 3
    assert value("kafka_consumergroup_members", consumergroup="billing") == 0
    assert value("kafka_consumergroup_current_offset", consumergroup="billing", **first) == 2
    assert value("kafka_consumergroup_lag", consumergroup="billing", **first) == 0
    assert value("kafka_consumergroup_lag", consumergroup="billing", **second) == -1
    assert value("kafka_consumergroup_lag_sum", consumergroup="billing", topic="orders") == 0
    sizes = [value("kafka_log_log_size", **place) or 0 for place in (first, second)]
    assert min(sizes) > 0
    assert value("kafka_server_brokertopicmetrics_bytesin_total", topic="orders") == sum(sizes)


def test_tasks_are_counted_at_a_cost_that_ignores_the_backlog(tmp_path: Path) -> None:
    with closing(Tasks(tmp_path / "jobs.klite")) as app:
        registry = CollectorRegistry()
        registry.register(StoreCollector(app.store))
        task = declare(app, lambda: throw(ValueError("no")))

        def count(status: str) -> float | None:
            return registry.get_sample_value(f"kafkalite_tasks_{status}", {"prefix": "tasks"})

        results = [task.enqueue() for _ in range(3)]
        assert count("waiting") == 3
        assert count("failed") == 0

        queue = app.task_store.topics.queue("default", "normal")
        with app.store.share_group("tasks", queue, acquire_timeout_ms=600_000) as group:
            group.poll(max_records=1)
            deliver(app, results[0])
            assert count("waiting") == 2
            assert count("failed") == 1

            small = cost_of(lambda: count("failed"))
            for _ in range(100):
                task.enqueue()
            assert count("waiting") == 102
            assert_flat(small, cost_of(lambda: count("failed")), slack=20)  # The journal has another segment.


@pytest.mark.parametrize(("failed_count", "capped"), [(2, 0), (3, 1)])
def test_a_capped_count_is_marked(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failed_count: int, capped: int
) -> None:
    monkeypatch.setattr("kafkalite.tasks.counting.MAX_COUNTED", 2)
    with closing(Tasks(tmp_path / "jobs.klite")) as app:
        registry = CollectorRegistry()
        registry.register(StoreCollector(app.store))
        task = declare(app, lambda: 1)

        for _ in range(failed_count):
            task.enqueue().cancel()

        assert registry.get_sample_value("kafkalite_tasks_failed", {"prefix": "tasks"}) == 2
        assert registry.get_sample_value("kafkalite_tasks_failed_capped", {"prefix": "tasks"}) == capped


def test_a_scrape_of_a_closed_store_fails(open_store: Callable[..., kafkalite.Store], tmp_path: Path) -> None:
    store = open_store(tmp_path / "shop.klite")
    collector = StoreCollector(store)
    store.close()
    with pytest.raises(ClosedError):
        collector.collect()


def test_the_dashboard_the_alerts_and_the_page_name_what_is_exported(registry: CollectorRegistry) -> None:
    summaries = [name for name, (kind, _) in broker_metrics.FAMILIES.items() if kind == "summary"]
    exported = {sample.name for family in registry.collect() for sample in family.samples}
    exported |= ONLY_WITH_LAG
    exported |= {*broker_metrics.FAMILIES, *(f"{name}_count" for name in summaries), *ONLY_WITH_A_BACKUP}
    dashboard = json.loads(DASHBOARD.read_text())
    shown = {target["expr"] for panel in dashboard["panels"] for target in panel["targets"]}
    assert set(NAME.findall(" ".join(shown))) <= exported
    assert set(NAME.findall(DASHBOARD.read_text())) <= exported
    assert set(NAME.findall((ROOT / "examples" / "prometheus" / "alerts.yml").read_text())) <= exported
    page = (ROOT / "docs" / "reference" / "monitoring.md").read_text().partition("\n## Metrics\n")[2]
    assert set(NAME.findall(page)) - exported == {"kafka_log_logflushstats_logflushrateandtimems"}
    assert set(NAME.findall(page)) >= {*FAMILIES, *broker_metrics.FAMILIES}
