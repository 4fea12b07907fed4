"""Authentication of a connection's client by SASL. SaslHandshake names a mechanism, SaslAuthenticate has its messages.

    PLAIN                         the name and the password; only over TLS, or on this machine
    SCRAM-SHA-256, SCRAM-SHA-512  proofs that both sides know the password, which is not sent (RFC 5802)

Both use the same credentials (`storage.users`). A connection has one attempt. Neither the answers nor their timing tell
a client whether a user of some name exists.

With `connections_max_reauth_ms` a login expires. Clients then log in again, on the same connection (KIP-368).
"""

import hashlib
import hmac
from ipaddress import ip_address
from typing import Any, Final

from kafkalite import clock, disk
from kafkalite.aio.threads import CHORES
from kafkalite.errors import AuthenticationError, UnsupportedError, missing_extra
from kafkalite.server.authorizer import Client
from kafkalite.server.broker import Broker
from kafkalite.server.request_stream import RequestStream
from kafkalite.storage import users
from kafkalite.storage.engine import Engine
from kafkalite.storage.users import Credential

ANONYMOUS: Final = "ANONYMOUS"
PLAIN: Final = "PLAIN"
_SECRET: Final = disk.random_bytes(32)
"""Makes a salt for each unknown name: always the same one, as for a real user."""


class Authentication:
    """SASL on one connection."""

    def __init__(self, broker: Broker, stream: RequestStream) -> None:
        self._broker = broker
        self._stream = stream
        peer = stream.transport.get_extra_info("peername") or ("",)  # none if it has disconnected already
        self._host: str = peer[0]
        self.client = Client(f"User:{ANONYMOUS}", self._host)
        """The client; its user name once it has proved it."""
        address = stream.transport.get_extra_info("sockname")[0]
        is_private = stream.transport.get_extra_info("sslcontext") is not None or ip_address(address).is_loopback
        self.mechanisms = [PLAIN, *users.MECHANISMS] if is_private else [*users.MECHANISMS]
        """The mechanisms that the client may use; none after a failure."""
        self._mechanism = ""
        self._scram: Any = None
        self._name = ""
        self.lifetime_ms = 0
        """How long the client's last login lasts; 0 if it does not expire, or there was none."""
        self._end_ms = 0

    def is_valid(self) -> bool:
        """Whether the client may use the server now: it has logged in, or need not."""
        return self._stream.is_trusted and (not self._end_ms or clock.boot_ms() < self._end_ms)

    def begin(self, mechanism: str) -> bool:
        """Start with a mechanism, if the client may use it."""
        self._mechanism = mechanism if mechanism in self.mechanisms else ""
        self._scram, self.lifetime_ms = None, 0
        return bool(self._mechanism)

    async def answer(self, message: bytes) -> bytes:
        """Answer a message of the mechanism. After the last one the client may use the server.

        Raises `AuthenticationError`; the client must then connect again.
        """
        await self._broker.host.until_may_look()
        try:
            if not self._mechanism:
                raise ValueError("no mechanism was chosen")
            return await self._check_password(message) if self._mechanism == PLAIN else self._answer_scram(message)
        except ValueError:
            self.mechanisms, self._mechanism = [], ""
            raise AuthenticationError(
                "the user name or the password is wrong: check sasl.username and sasl.password; on the server, "
                "`kafkalite user list` shows the names"
            ) from None

    async def _check_password(self, message: bytes) -> bytes:
        """PLAIN: an optional name to act for, the user's name and the password."""
        acts_for, self._name, password = message.decode().split("\0")
        engine = self._broker.engine
        is_right = await self._broker.host.threads.call(lambda: is_password(engine, self._name, password), CHORES)
        if not is_right or acts_for not in ("", self._name):
            raise ValueError("the password is wrong")
        return self._succeed(b"")

    def _answer_scram(self, message: bytes) -> bytes:
        try:
            from scramp import ScramException, ScramMechanism  # noqa: PLC0415  (of an extra, and slow to import)
        except ImportError as error:
            raise UnsupportedError(missing_extra("SCRAM authentication", "wire", error)) from error
        try:
            if self._scram is None:
                self._scram = ScramMechanism(self._mechanism).make_server(
                    lambda name: self._credential(name, self._mechanism)
                )
                self._scram.set_client_first(message.decode())
                return bytes(self._scram.get_server_first().encode())
            self._scram.set_client_final(message.decode())
            return self._succeed(self._scram.get_server_final().encode())
        except ScramException:
            raise ValueError("the proof is wrong") from None

    def _credential(self, name: str, mechanism: str) -> Credential:
        """A user's credential. For an unknown name, one that no password matches."""
        self._name = name
        return _credential(self._broker.engine, name, mechanism)

    def _succeed(self, message: bytes) -> bytes:
        self.client, self._mechanism = Client(f"User:{self._name}", self._host), ""
        self._stream.is_trusted = True
        self.lifetime_ms = self._broker.settings["connections_max_reauth_ms"]
        self._end_ms = clock.boot_ms() + self.lifetime_ms if self.lifetime_ms else 0
        return message


def is_password(engine: Engine, name: str, password: str) -> bool:
    """Whether a user has this password. The check takes as long for an unknown name."""
    mechanism = next(iter(users.credentials(engine, name)), "SCRAM-SHA-256")
    return _credential(engine, name, mechanism).fits(password.encode(), mechanism)


def _credential(engine: Engine, name: str, mechanism: str) -> Credential:
    found = users.credentials(engine, name).get(mechanism)
    if found is not None:
        return found
    salt = hmac.digest(_SECRET, name.encode(), "sha256")[: users.SALT_SIZE]
    size = hashlib.new(users.MECHANISMS[mechanism]).digest_size
    return Credential(salt, disk.random_bytes(size), disk.random_bytes(size), users.ITERATIONS)
