"""The users and ACLs of a kafkalite server, for the schema registry and the metrics port."""

import contextlib
from typing import Final

from kafkalite.backend.credentials import MECHANISMS, check_password, check_user_name
from kafkalite.backend.protocols import AccessPolicy, RemoteAccess
from kafkalite.errors import AuthenticationError, ConfigError
from kafkalite.network.client.connection import ClusterConnection, Retries
from kafkalite.network.client.native import extensions

LOGIN_SECONDS: Final = 15.0


class ServerAccess:
    """The `RemoteAccess` of a kafkalite server. Only the leader is asked: a follower may not know of a revocation."""

    def __init__(self, connection: ClusterConnection) -> None:
        self._connection = connection

    def policy(self, known_epoch: int = -1) -> AccessPolicy:
        return extensions.call(self._connection, RemoteAccess.policy, known_epoch)

    def is_password(self, name: str, password: str) -> bool:
        """Return whether this is the user's password, by logging in to the leader with it."""
        # These checks test only the form of the name and the password.
        try:
            check_user_name(name)
            check_password(name, password)
        except ConfigError:
            return False
        return any(self._can_log_in(mechanism, name, password) for mechanism in MECHANISMS)  # a user may have only one

    def _can_log_in(self, mechanism: str, name: str, password: str) -> bool:
        with contextlib.closing(self._connection.as_user(mechanism, name, password)) as connection:
            try:
                Retries(connection, LOGIN_SECONDS).run(connection.open_leader).close()
            except AuthenticationError:
                return False
        return True
