"""A Quix Streams pipeline that sums each customer's orders exactly once, tested against a kafkalite server.

    pip install '.[wire]' quixstreams pytest
    pytest examples/ecosystem/quix_streams.py

Quix Streams pins an older confluent-kafka, so install it in a separate virtual environment.
"""

from pathlib import Path
from typing import Any

from quixstreams import Application, State

import kafkalite


def pipeline(bootstrap: str, state_dir: Path) -> Application:
    """Run the pipeline, which writes the customer's running total after each order."""
    application = Application(
        bootstrap,
        consumer_group="totals",
        auto_offset_reset="earliest",
        processing_guarantee="exactly-once",
        state_dir=state_dir,
    )

    def add(order: dict[str, Any], state: State) -> dict[str, Any]:
        total = state.get("total", 0) + order["amount"]
        state.set("total", total)
        return {"total": total}

    orders = application.dataframe(application.topic("orders", value_deserializer="json"))
    orders.apply(add, stateful=True).to_topic(application.topic("totals", value_serializer="json"))
    return application


def test_each_customer_has_a_total(tmp_path: Path) -> None:
    """1,000 orders from two customers produce 1,000 totals, and the final ones are correct."""
    with kafkalite.connect(tmp_path / "shop.klite") as store, kafkalite.serve(store, port=0) as server:
        orders = store.topic("orders", partitions=2, key=str, value=kafkalite.json(dict))
        orders.append_many([{"amount": n} for n in range(1000)], keys=["alice", "bob"] * 500)

        pipeline(server.bootstrap, tmp_path / "state").run(count=1000, timeout=60)

        totals = list(store.topic("totals", key=str, value=kafkalite.json(dict)).read())
        assert len(totals) == 1000
        last = {record.key: record.value["total"] for record in totals}
        assert last == {"alice": sum(range(0, 1000, 2)), "bob": sum(range(1, 1000, 2))}
        assert store.check().ok
