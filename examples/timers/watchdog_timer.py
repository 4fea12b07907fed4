"""Raise an alert when a sensor is silent for half a second."""

import kafkalite
from kafkalite.errors import FencedMemberError, OffsetConflictError

with kafkalite.connect("plant.klite") as store:
    readings = store.topic("readings", key=str, value=int)
    timers = store.topic("timers", key=str, value=str, key_index=True, cleanup_policy="compact")
    alerts = store.topic("alerts", key=str, value=str)
    readings.append_many([70, 71, 73], key="boiler")

    def restart_timer(tx: kafkalite.Transaction, reading: kafkalite.Record[str, int]) -> None:
        """Replace the scheduled alert of the reading's sensor with a later one."""
        old_timer = tx.get(timers, reading.key)
        if old_timer is not None:
            tx.cancel(alerts, old_timer.value, missing_ok=True)

        new_alert = tx.send(alerts, f"silent after {reading.value}", key=reading.key, delay=0.5)
        tx.send(timers, new_alert.schedule_id, key=reading.key)

    with store.consumer_group("watchdog", readings, enable_auto_commit=False) as group:
        for batch in group.batches(until="end"):
            try:
                with store.transaction(group) as tx:
                    for reading in batch:
                        restart_timer(tx, reading)
            except OffsetConflictError, FencedMemberError:
                continue  # Nothing was stored, and the group delivers the batch again.

    alert = next(alerts.read(until=None))
    print(alert.key, alert.value)
