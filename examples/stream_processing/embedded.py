"""Quix Streams in the same process as a store, with no broker to run. Copy this file into your project."""

import secrets
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress

from quixstreams import Application
from quixstreams.kafka import ConnectionConfig

import kafkalite


def delete_user(store: kafkalite.Store, user: str) -> None:
    """Delete a user, unless a process that started at the same time was faster."""
    with suppress(kafkalite.errors.ConfigError):
        store.admin.delete_user(user)


@contextmanager
def application(store: kafkalite.Store, group: str) -> Iterator[Application]:
    """Serve the store, and yield an exactly-once application. Raises `StoreBusyError` if it is already served."""
    user = f"embedded-quix-{secrets.token_hex(4)}"
    password = secrets.token_urlsafe()

    with ExitStack() as stack:
        # Add the user before the port opens, because every local account can reach the port.
        store.admin.add_user(user, password)
        stack.callback(delete_user, store, user)
        server = stack.enter_context(kafkalite.serve(store, port=0, super_users=f"User:{user}"))

        # Delete the users that killed processes have left behind.
        for other_user in store.admin.users():
            if other_user.startswith("embedded-quix-") and other_user != user:
                delete_user(store, other_user)

        login = {
            "bootstrap.servers": server.bootstrap,
            "security.protocol": "sasl_plaintext",
            "sasl.mechanism": "SCRAM-SHA-512",
            "sasl.username": user,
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
