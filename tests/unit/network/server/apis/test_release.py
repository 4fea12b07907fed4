"""A client and a server that cannot work together both name the releases, and the side to upgrade."""

from collections.abc import Iterator

import pytest

import kafkalite
from kafkalite.errors import UnsupportedError
from kafkalite.network.client import connection
from kafkalite.network.protocol.apis.admin import ADMIN
from kafkalite.network.protocol.apis.commit import COMMIT, CommitRequest
from kafkalite.network.protocol.apis.release import RELEASE, NeededVersion, ReleaseRequest
from kafkalite.network.server.server import Server
from kafkalite.version import __version__
from tests.kit.wire_client import WireClient

pytestmark = pytest.mark.real_time


@pytest.fixture
def server() -> Iterator[Server]:
    with kafkalite.serve(":memory:", port=0) as running:
        yield running


@pytest.mark.parametrize(
    ("needed", "side"),
    [
        (ADMIN._replace(last=ADMIN.last + 1), "server"),
        (ADMIN._replace(key=RELEASE.key + 100), "server"),
        (ADMIN._replace(last=ADMIN.first - 1), "client"),
    ],
    ids=["later version", "later API", "earlier version"],
)
def test_both_sides_say_which_one_to_upgrade(
    server: Server, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture, needed: object, side: str
) -> None:
    monkeypatch.setattr(connection, "EXTENSIONS", [COMMIT, needed])
    monkeypatch.setattr(connection, "__version__", "7.7.7")

    with pytest.raises(UnsupportedError, match=f"{__version__}.*7.7.7: upgrade the {side}"):
        kafkalite.connect(f"kafka://{server.bootstrap}")

    assert "7.7.7" in caplog.text
    assert f"{__version__}: upgrade the {side}" in caplog.text


def test_a_server_that_cannot_name_its_release_is_the_first_one(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "EXTENSIONS", [ADMIN._replace(last=ADMIN.last + 1)])
    server._broker.api_versions = [api for api in server._broker.api_versions if api.api_key != RELEASE.key]

    with pytest.raises(UnsupportedError, match=r"runs kafkalite 0\.1\.0.*upgrade the server"):
        kafkalite.connect(f"kafka://{server.bootstrap}")


@pytest.mark.parametrize(("version", "side"), [(COMMIT.first - 1, "client"), (COMMIT.last + 1, "server")])
def test_the_server_reports_a_client_that_has_not_checked_the_versions(
    server: Server, caplog: pytest.LogCaptureFixture, version: int, side: str
) -> None:
    with WireClient(server.host, server.port) as client, pytest.raises(ConnectionError):
        client.call(COMMIT, CommitRequest(commits=()), version)

    assert f"{__version__}: upgrade the {side}" in caplog.text


def test_a_compatible_client_causes_no_warning(server: Server, caplog: pytest.LogCaptureFixture) -> None:
    request = ReleaseRequest(release="7.7.7", needed=[NeededVersion(api_key=COMMIT.key, version=COMMIT.last)])

    with WireClient(server.host, server.port) as client:
        response = client.call(RELEASE, request)

    assert response.release == __version__
    assert not caplog.messages
