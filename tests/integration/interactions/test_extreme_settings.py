"""Every numeric setting works at both ends of its range, in real time: the system refuses very long timeouts."""

import asyncio
import contextlib
import logging
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from kafkalite import aio, config, errors
from kafkalite.network.server.server import serve
from kafkalite.system import background
from tests.kit.wire_client import WireClient
from tests.unit.network.server.kit import fetch, produce, sent

SCOPES: tuple[config.Scope, ...] = ("store", "topic", "producer", "group", "server")
EXTREMES = [
    pytest.param(scope, {row.name: value}, id=f"{scope}-{row.name}={value}")
    for scope in SCOPES
    for row in config.SETTINGS[scope].values()
    if row.type in (int, float)
    for value in row.valid
]
TOO_TIGHT = (
    errors.RecordTooLargeError,
    errors.KafkaTimeoutError,
    errors.FencedMemberError,
    errors.InvalidTimestampError,
)
"""What a setting's smallest value rightly causes."""


@pytest.mark.parametrize(("scope", "setting"), EXTREMES)
def test_a_setting_works_at_its_extreme(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, scope: config.Scope, setting: dict[str, Any]
) -> None:
    caplog.set_level(logging.ERROR, "kafkalite")
    scoped_settings: dict[str, dict[str, Any]] = {
        candidate: setting if candidate == scope else {} for candidate in SCOPES
    }
    allowed = contextlib.suppress(*(TOO_TIGHT if min(setting.values()) <= 1 else ()))
    if setting.get("min_insync_replicas", 1) > 1:
        allowed = contextlib.suppress(errors.TopicSettingsError)
    ((name, value),) = setting.items()
    if scope == "server" and name.startswith("group_"):  # a minimum must not exceed its maximum
        setting = dict.fromkeys((name.replace("_min_", "_max_"), name.replace("_max_", "_min_")), value)

    async def send_async() -> None:
        async with aio.connect(tmp_path / "s.klite") as store:
            producer = store.producer(**scoped_settings["producer"])
            sending = asyncio.ensure_future(producer.send("t", b"v", key=b"k"))
            await asyncio.sleep(0)
            async with producer:
                with contextlib.suppress(errors.DeliveryError):  # The send itself raises the cause.
                    await producer.flush()
                await sending

    with kafkalite.connect(tmp_path / "s.klite", durability="interval", **scoped_settings["store"]) as store:
        topic = store.topic("t", cleanup_policy="compact,delete", config=scoped_settings["topic"])
        settings = scoped_settings["producer"] | {"transactional_id": "id"}
        with allowed, store.producer(**settings) as producer, producer.transaction() as transaction:
            transaction.send_many(topic, [b"v", None], keys=[b"k", b"k"])
        with allowed, store.producer(**scoped_settings["producer"]) as producer:
            producer.send(topic, b"v", key=b"other").result()
        with allowed:
            asyncio.run(send_async())
        with allowed, store.consumer_group("g", topic, **scoped_settings["group"]) as group:
            list(group.records(until="end"))
        if scope == "server":
            idle = contextlib.suppress(*([ConnectionError] if setting == {"connections_max_idle_ms": 1} else []))
            with idle, serve(store, port=0, **setting) as server, WireClient(server.host, server.port) as client:
                assert produce(client, "t", sent(b"v", keys=[b"k"])).error_code == 0
                assert fetch(client, "t", 0).error_code == 0
        assert store.compact().problems == ()
        assert store.admin.groups()
        assert store.check().ok
        assert background._background.finish(60), "the background thread has died"
    assert not caplog.records
