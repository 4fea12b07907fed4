"""A sender that never pauses commits overdue batches itself, because the background thread would starve."""

import pytest

from kafkalite.api.writing.pacing import MAX_PAUSE_SECONDS
from kafkalite.system import clock


def send_for_a_second(store, manual_clock, monkeypatch, cpu_fraction, **settings):
    """Send while no background task runs, and return the deliveries."""
    orders = store.topic("orders", key=str, partitions=8)
    deliveries = []
    monkeypatch.setattr(clock, "process_cpu_seconds", lambda: cpu_fraction * len(deliveries) / 1000)
    producer = store.producer(**settings)
    for number in range(1000):
        deliveries.append(producer.send(orders, bytes(200), key=str(number)))
        manual_clock.jump(0.001)
    return deliveries


def test_a_busy_sender_commits_overdue_batches(store, manual_clock, monkeypatch):
    deliveries = send_for_a_second(store, manual_clock, monkeypatch, 1)

    assert all(delivery.done() for delivery in deliveries[: -int(1000 * MAX_PAUSE_SECONDS)])


@pytest.mark.parametrize(("cpu_fraction", "linger_ms"), [(0.1, 5), (1, 2000)])
def test_other_senders_leave_that_to_the_background_thread(store, manual_clock, monkeypatch, cpu_fraction, linger_ms):
    deliveries = send_for_a_second(store, manual_clock, monkeypatch, cpu_fraction, linger_ms=linger_ms)

    assert not any(delivery.done() for delivery in deliveries)
