"""A password or a private key that is passed in the wrong place does not appear in the error."""

import webbrowser
from collections.abc import Callable
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest
from click.testing import CliRunner

import kafkalite
from kafkalite.cli import cli
from kafkalite.cli.commands import console
from kafkalite.errors import ConfigError
from kafkalite.network.protocol.apis.sasl_authenticate import SaslAuthenticateRequest

SECRET = "hunter2"
KEY = f"-----BEGIN PRIVATE KEY-----\n{SECRET}\n-----END PRIVATE KEY-----"
URLS = [
    *(f"{scheme}alice:{SECRET}@host:1" for scheme in ("kafka://", "kafka:/", "kafkas://", "")),
    *(f"kafka://alice:{password}@host:1" for password in (f"a/{SECRET}", f"a@{SECRET}", f"a {SECRET}", f"{SECRET}?=")),
    *(f"kafka://{host}?sasl.password={SECRET}" for host in ("host", "host:1", "host:1/")),
    f"kafka://host:1?sasl.password=a@{SECRET}",
]


def test_errors_of_the_library(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)
    configs: list[Any] = [
        {"sasl.password": SECRET.encode()},
        {"ssl.key.location": KEY},
        {f"sasl.password: {SECRET}": ""},
    ]
    with kafkalite.connect(":memory:") as store:
        takers: list[Callable[[str], object]] = [kafkalite.connect, kafkalite.repair, kafkalite.vacuum, store.backup]
        calls: list[tuple[Callable[..., object], Any]] = [(take, url) for take in takers for url in URLS]
        calls += [
            (lambda config: kafkalite.connect("kafka://host:1", config=config), misplaced) for misplaced in configs
        ]
        calls.append((lambda key: kafkalite.serve(store, port=0, tls_cert=key), KEY))
        for call, argument in calls:
            with pytest.raises(ConfigError) as raised:
                call(argument)
            assert SECRET not in str(raised.value)
    assert SECRET not in repr(SaslAuthenticateRequest(auth_bytes=SECRET.encode()))


def test_errors_of_commands(tmp_path: Path) -> None:
    (file := tmp_path / "login.properties").write_text(f"sasl.password: {SECRET}==\n{SECRET}==\n")
    (joined := tmp_path / "joined.properties").write_text(f"sasl.mechanism=PLAIN sasl.password={SECRET}\n")
    for arguments in (
        ["serve", "s.klite", "-c", f"ssl.key.password:{SECRET}"],
        ["topic", "list", "kafka://host:1", "--command-config", str(joined)],
        *([command, url] for command in ("check", "serve") for url in (URLS[0], URLS[6], URLS[-1])),
        [URLS[0]],
        ["info", "s.klite", URLS[0], URLS[-2]],
        ["topic", "list", "kafka://host:1", "--command-config", str(file)],
    ):
        result = CliRunner().invoke(cli, arguments, env={"COLUMNS": "500"})
        assert result.exit_code
        assert SECRET not in result.output


def test_the_browser_gets_the_token_from_a_file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    opened: list[str] = []
    monkeypatch.setattr(webbrowser, "get", lambda: SimpleNamespace(open=opened.append))
    console._open(f"http://127.0.0.1:1/?token={SECRET}", tmp_path)
    (page,) = tmp_path.iterdir()
    assert opened == [page.as_uri()]
    assert f'url=http://127.0.0.1:1/?token={SECRET}"' in page.read_text()
