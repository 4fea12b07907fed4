"""Quix Streams in the same process as a store, with no broker to run. Copy this file into your project."""

import secrets
from collections.abc import Iterator
from contextlib import contextmanager

from quixstreams import Application
from quixstreams.kafka import ConnectionConfig

import kafkalite


@contextmanager
def application(store: kafkalite.Store, group: str) -> Iterator[Application]:
    """Serve the store, and yield an exactly-once application. Raises `StoreBusyError` if it is already served."""
    with kafkalite.serve(store, port=0) as server:
        # Every local user can reach the port. Serve first, so that a second process cannot change the password.
        password = secrets.token_urlsafe()
        store.admin.add_user("quix", password)
        login = {
            "bootstrap.servers": server.bootstrap,
            "security.protocol": "sasl_plaintext",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": "quix",
            "sasl.password": password,
        }
        yield Application(
            ConnectionConfig.from_librdkafka_dict(login),
            consumer_group=group,
            auto_offset_reset="earliest",
            processing_guarantee="exactly-once",
            commit_every=1000,
            # A new store at the same path must not inherit the old one's state.
            state_dir=f"{store.path}-state/{store.admin.cluster_id}",
            # A restart waits for a killed process's session, and aborts its transaction, which has the same id.
            consumer_extra_config={"session.timeout.ms": 10_000},
            producer_extra_config={"transactional.id": group},
        )
