"""SASL logins and TLS certificates."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest
import trustme
from scramp import ScramClient

from kafkalite.network.protocol.apis.sasl_authenticate import (
    SASL_AUTHENTICATE,
    SaslAuthenticateRequest,
    SaslAuthenticateResponse,
)
from kafkalite.network.protocol.apis.sasl_handshake import SASL_HANDSHAKE, SaslHandshakeRequest
from tests.kit.wire_client import WireClient

PASSWORD = "Zebra, 7 = é"
FAILED = 58


def authenticate(client: WireClient, message: bytes) -> SaslAuthenticateResponse:
    response: SaslAuthenticateResponse = client.call(SASL_AUTHENTICATE, SaslAuthenticateRequest(auth_bytes=message))
    return response


def log_in(client: WireClient, mechanism: str, name: str, password: str) -> int:
    """Log in, and return the error code."""
    assert client.call(SASL_HANDSHAKE, SaslHandshakeRequest(mechanism=mechanism)).error_code == 0
    if mechanism == "PLAIN":
        return authenticate(client, f"\0{name}\0{password}".encode()).error_code
    scram = ScramClient([mechanism], name, password)
    answer = authenticate(client, scram.get_client_first().encode())
    assert answer.error_code == 0
    scram.set_server_first(answer.auth_bytes.decode())
    answer = authenticate(client, scram.get_client_final().encode())
    if not answer.error_code:
        scram.set_server_final(answer.auth_bytes.decode())
    return answer.error_code


def is_closed(client: WireClient) -> bool:
    try:
        return client.socket.recv(1) == b""
    except ConnectionResetError:
        return True


CA = trustme.CA()


@pytest.fixture
def issue(tmp_path: Path) -> Callable[..., Path]:
    """Writes a certificate and its key into one file."""

    def issue(name: str, **settings: Any) -> Path:
        issued = CA.issue_cert("localhost", **settings)
        issued.private_key_and_cert_chain_pem.write_to_path(str(tmp_path / name))
        return tmp_path / name

    return issue
