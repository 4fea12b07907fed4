"""Authentication of a connection's client by SASL. SaslHandshake names a mechanism, SaslAuthenticate has its messages.

    PLAIN                         the name and the password; only over TLS, or on this machine
    SCRAM-SHA-256, SCRAM-SHA-512  proofs that both sides know the password, which is not sent (RFC 5802)

Both use the same credentials (`storage.users`). A connection has one attempt. Neither the answers nor their timing tell
a client whether a user of some name exists.

With `connections_max_reauth_ms` a login expires. Clients then log in again, on the same connection (KIP-368).
"""

import hashlib
import hmac
import string
from functools import partial
from ipaddress import ip_address
from typing import Any, Final

from kafkalite.aio.threads import LOGINS
from kafkalite.errors import AuthenticationError, UnsupportedError, missing_extra
from kafkalite.server.authorizer import Client
from kafkalite.server.broker import Broker
from kafkalite.server.request_stream import RequestStream
from kafkalite.storage import users
from kafkalite.storage.engine import Engine
from kafkalite.storage.users import Credential
from kafkalite.system import clock, disk

ANONYMOUS: Final = "ANONYMOUS"
PLAIN: Final = "PLAIN"
MODELS: Final = 32
"""How many users an unknown name may resemble."""
BASE_36: Final = (string.digits + string.ascii_lowercase).encode()
"""The characters of the salts that Kafka's Java tools make."""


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

    async def check(self, what: str, *, may_expire: bool = True) -> None:
        """Raise `AuthenticationError` unless the client has a valid login, or needs none; `what` names its request."""
        if self._stream.user is None and not self._broker.authorizer.had_users:
            await self._broker.until_readable()
        is_expired = may_expire and self._end_ms and clock.boot_ms() >= self._end_ms
        if is_expired or (self._stream.user is None and self._broker.authorizer.requires_login()):
            raise AuthenticationError(
                f"it sent {what} before it logged in: set sasl.username and sasl.password in the client"
            )

    def begin(self, mechanism: str) -> bool:
        """Start with a mechanism, if the client may use it."""
        self._mechanism = mechanism if mechanism in self.mechanisms else ""
        self._scram, self.lifetime_ms = None, 0
        return bool(self._mechanism)

    async def answer(self, message: bytes) -> bytes:
        """Answer a message of the mechanism. After the last one the client may use the server.

        Raises `AuthenticationError`; the client must then connect again.
        """
        await self._broker.until_readable()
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
        check = partial(is_password, self._broker.engine, self._name, password)
        with self._stream.patience():
            is_right = await self._broker.threads.call_unless_canceled(check, LOGINS)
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
        return _credentials(self._broker.engine, name)[mechanism]

    def _succeed(self, message: bytes) -> bytes:
        self.client, self._mechanism = Client(f"User:{self._name}", self._host), ""
        self._stream.log_in(self._name)
        self.lifetime_ms = self._broker.settings["connections_max_reauth_ms"]
        self._end_ms = clock.boot_ms() + self.lifetime_ms if self.lifetime_ms else 0
        return message


def is_password(engine: Engine, name: str, password: str) -> bool:
    """Whether a user has this password. The check takes as long for an unknown name."""
    mechanism, credential = next(iter(_credentials(engine, name).items()))
    return credential.fits(password.encode(), mechanism)


def _credentials(engine: Engine, name: str) -> dict[str, Credential]:
    """A credential for each mechanism, the user's own first. The others are decoys that no password matches.

    SCRAM shows the salt and the iterations to anybody. So an unknown name takes their form from a real user, and its
    salts come from a key in the store: like real ones, they survive a restart and are equal on all brokers.
    """
    models = engine.read(lambda snapshot: users.first_credentials(snapshot, MODELS))
    key = next(iter(models[0].values())).server_key if models else disk.random_bytes(32)
    seed = hmac.digest(key, b"decoy:" + name.encode(), "sha256")
    model = models[int.from_bytes(seed) % len(models)] if models else {}
    own = users.credentials(engine, name)
    decoys = {one: _decoy(seed, one, (own or model).get(one)) for one in (*model, *users.MECHANISMS)}
    return own | {mechanism: decoy for mechanism, decoy in decoys.items() if mechanism not in own}


def _decoy(seed: bytes, mechanism: str, model: Credential | None) -> Credential:
    salt = hashlib.shake_256(seed + mechanism.encode()).digest(users.SALT_SIZE if model is None else len(model.salt))
    if model is not None and not model.salt.strip(BASE_36):
        salt = bytes(BASE_36[byte % len(BASE_36)] for byte in salt)
    size = hashlib.new(users.MECHANISMS[mechanism]).digest_size
    iterations = users.ITERATIONS if model is None else model.iterations
    return Credential(salt, disk.random_bytes(size), disk.random_bytes(size), iterations)
