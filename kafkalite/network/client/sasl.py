"""The client's side of SASL: PLAIN (RFC 4616) and SCRAM (RFC 5802). As in Kafka, passwords are not normalized."""

import hashlib
import hmac
import secrets
from base64 import b64decode, b64encode
from collections.abc import Callable
from typing import Final

from kafkalite.errors import AuthenticationError

HASHES: Final = {"SCRAM-SHA-256": "sha256", "SCRAM-SHA-512": "sha512"}
MIN_ITERATIONS: Final = 4096
MAX_ITERATIONS: Final = 1_000_000


def log_in(mechanism: str, name: str, password: str, exchange: Callable[[bytes], bytes]) -> None:
    """Authenticate. `exchange` sends a message and returns the broker's. Raises `AuthenticationError`."""
    if mechanism == "PLAIN":
        exchange(f"\0{name}\0{password}".encode())
        return

    algorithm = HASHES[mechanism]
    nonce = secrets.token_hex(16).encode()
    escaped_name = name.replace("=", "=3D").replace(",", "=2C")
    first = b"n=%s,r=%s" % (escaped_name.encode(), nonce)
    challenge = exchange(b"n,," + first)

    try:
        fields = {field[:1]: field[2:] for field in challenge.split(b",")}
        joint_nonce = fields[b"r"]
        salt = b64decode(fields[b"s"])
        iterations = int(fields[b"i"])
    except (KeyError, ValueError) as error:
        raise AuthenticationError("the broker's SCRAM challenge is malformed: check the address") from error
    if not joint_nonce.startswith(nonce) or not MIN_ITERATIONS <= iterations <= MAX_ITERATIONS:
        raise AuthenticationError(
            f"the broker's SCRAM challenge has a wrong nonce, or an unsafe iteration count ({iterations}): check the "
            "address"
        )

    salted = hashlib.pbkdf2_hmac(algorithm, password.encode(), salt, iterations)
    client_key = hmac.digest(salted, b"Client Key", algorithm)
    server_key = hmac.digest(salted, b"Server Key", algorithm)
    final = b"c=biws,r=" + joint_nonce  # "biws" is the header "n,," in Base64: there is no channel binding.
    transcript = b",".join((first, challenge, final))
    signature = hmac.digest(hashlib.new(algorithm, client_key).digest(), transcript, algorithm)
    proof = bytes(key_byte ^ signature_byte for key_byte, signature_byte in zip(client_key, signature, strict=True))
    verifier = exchange(final + b",p=" + b64encode(proof)).split(b",")[0]

    server_signature = hmac.digest(server_key, transcript, algorithm)
    if not hmac.compare_digest(verifier, b"v=" + b64encode(server_signature)):
        raise AuthenticationError("the broker could not prove that it knows the password: check the address")
