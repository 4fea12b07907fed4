"""Options from a TOML file and from the environment, and the log of the long-running commands."""

import io
import json
import logging
import sys
import warnings
from pathlib import Path
from typing import Any

import click
import pytest

from kafkalite.cli import cli
from kafkalite.cli.configuration import SECTIONS
from kafkalite.cli.service import ServiceCommand
from kafkalite.system import log_lines
from tests.unit.cli.conftest import Run

SECRET = "hunter2"


def command_of(section: str) -> ServiceCommand:
    command: Any = cli
    for name in section.split("."):
        command = command.get_command(click.Context(command), name)
    assert isinstance(command, ServiceCommand)
    return command


@pytest.fixture
def file(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setenv("KAFKALITE_CONFIG_FILE", str(tmp_path / "kafkalite.toml"))
    (tmp_path / "kafkalite.toml").touch()
    return tmp_path / "kafkalite.toml"


def parsed(section: str, *arguments: str) -> dict[str, Any]:
    with command_of(section).make_context(section, list(arguments)) as context:
        return context.params


def test_every_section_is_a_command() -> None:
    assert tuple(command_of(section).section for section in SECTIONS) == SECTIONS


def test_flags_override_the_environment_which_overrides_the_file(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text("""
        store = "shop.klite"
        log-level = "error"
        [serve]
        log-level = "debug"
        host = "file"
        port = 1
        http-port = 1
        sql = true
        insecure = true
        [serve.config]
        num.partitions = 1
        "max.connections" = 1
        connections_max_idle_ms = 1
        auto.create.topics.enable = false
        [work]
        workers = 3
    """)

    variables = {"PORT": "2", "HTTP_PORT": "2", "INSECURE": "false", "HOST": ""}
    variables |= {"CONFIG_NUM_PARTITIONS": "2", "CONFIG_MAX_CONNECTIONS": "2"}
    variables |= {"SERVICE_HOST": "10.0.0.1", "PORT_9092_TCP_ADDR": "10.0.0.1"}  # as Kubernetes sets them
    for name, value in variables.items():
        monkeypatch.setenv(f"KAFKALITE_SERVE_{name}", value)

    parameters = parsed("serve", "--port", "3", "-c", "num.partitions=3")

    names = "store_named", "log_level", "host", "http_port", "port", "runs_sql", "insecure"
    assert [parameters[name] for name in names] == ["shop.klite", "debug", "file", 2, 3, True, False]
    assert parameters["settings"] == {
        "num.partitions": "3", "max.connections": "2", "connections.max.idle.ms": "1",
        "auto.create.topics.enable": "false",
    }  # fmt: skip
    assert parsed("serve", "other.klite")["store"] == "other.klite"


def test_arguments_and_required_and_repeated_options(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    file.write_text("""
        store = "data/"
        work = {handler = "shop:bill", group = "billing", topic = ["a", "b"], backoff = 5, job-timeout = 2}
        cluster.run = {name = "a", peers = "a=x,b=y,c=z", etcd = "http://e:2379"}
        mirror = {source = "from.klite", target = "to.klite"}
    """)

    parameters = parsed("work")
    assert parameters["handler"] == "shop:bill"
    assert parameters["topics"] == ("a", "b")
    assert parameters["job_timeout"] == 2.0
    assert parameters["backoff"].initial == 5

    monkeypatch.setenv("KAFKALITE_WORK_TOPIC", "c, d")
    parameters = parsed("work", "shop:ship")
    assert parameters["store_named"] == "data/"
    assert parameters["handler"] == "shop:ship"
    assert parameters["topics"] == ("c", "d")

    monkeypatch.setenv("KAFKALITE_CLUSTER_RUN_NAME", "b")
    parameters = parsed("cluster.run")
    assert parameters["name"] == "b"
    assert parameters["peers"] == "a=x,b=y,c=z"
    assert parameters["etcd"] == ("http://e:2379",)

    assert parsed("mirror")["target"] == "to.klite"


def test_a_new_option_needs_no_other_change(file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    options = [click.Option(["--new-size", "size"], type=int), click.Option(["--new-url"])]
    file.write_text("serve.new-size = 5")
    monkeypatch.setenv("KAFKALITE_SERVE_NEW_URL", "s3://b")
    parameters = ServiceCommand("serve", params=options).make_context("serve", []).params
    assert parameters["size"] == 5
    assert parameters["new_url"] == "s3://b"


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_errors_say_what_to_do_and_never_show_a_value(run: Run, file: Path, log_format: str) -> None:
    pem = f"-----BEGIN PRIVATE KEY-----\n{SECRET}"
    cases: list[tuple[str, dict[str, str], str]] = [
        (f'[serve]\nhttp_port = "{SECRET}"', {}, "unknown key 'http_port': did you mean http-port?"),
        (f'[server]\nhost = "{SECRET}"', {}, "did you mean serve?"),
        ("port = 1", {}, "move it below [serve]"),
        (f'serve = "{SECRET}"', {}, "must be a section"),
        (f'[cluster]\nsecret = "{SECRET}"', {}, "write [cluster.run]"),
        (f'serve.port = "{SECRET}"', {}, "0 to 65535; remove the quotes"),
        ("serve.port = true", {}, "has the wrong type"),
        ("serve.port = 70000", {}, "from 0 to 65535"),
        ('serve.insecure = "false"', {}, "true or false"),
        (f'serve.config = ["a={SECRET}"]', {}, "below [serve.config]"),
        (f'serve.config.super.users = ["{SECRET}"]', {}, "super.users of config"),
        (f'serve.config.sasl.password = "{SECRET}"', {}, "sasl.password"),
        (f"\nserve.host = {SECRET}", {}, "(at line 2, column 14)"),
        (f'command-config = "sasl.password={SECRET}"', {}, "existing file"),
        (f'log-level = "{SECRET}"', {}, "one of debug, info, warning, error"),
        ("", {"KAFKALITE_SERVE_PROT": SECRET}, "did you mean KAFKALITE_SERVE_PORT?"),
        ("", {"KAFKALITE_SERVE_INSECURE": SECRET}, "KAFKALITE_SERVE_INSECURE is not valid"),
        ("", {"KAFKALITE_SERVE_TLS_KEY": pem}, "be a path"),
        ("", {"KAFKALITE_CONFIG_FILE": f"{file}.missing"}, "read the configuration"),
    ]

    for text, variables, message in cases:
        file.write_text(text)
        with pytest.MonkeyPatch.context() as patch:
            patch.setattr("kafkalite.system.signals.terminate_like_ctrl_c", lambda **_: None)
            patch.setattr("kafkalite.system.disk.raise_open_file_limit", lambda: None)
            patch.setattr("kafkalite.cli.commands.serve._watch", lambda *_: None)  # if it starts, it exits with 0
            done = run("serve", file.with_name("shop.klite"), "--log-format", log_format, env=variables)

        shown = json.loads(done.stderr)["message"] if log_format == "json" else done.stderr.replace("│", "")
        assert done.exit_code != 0, shown
        assert message in " ".join(shown.split()), shown
        assert SECRET not in shown, shown


def test_with_json_everything_on_standard_error_is_json(run: Run, file: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def noisy(**_: object) -> None:
        logging.getLogger("app").info("below the level")
        logging.getLogger("app").warning("two\nlines at https://bob:%s@host/", SECRET, extra={"order": 7})
        print("a", "print", file=sys.stderr)
        with warnings.catch_warnings():
            warnings.simplefilter("always")
            warnings.warn("a warning", stacklevel=1)
        raise ZeroDivisionError

    monkeypatch.setattr(command_of("metrics"), "callback", noisy)
    file.write_text('log-format = "json"\nlog-level = "warning"')
    done = run("metrics")
    lines = [json.loads(line) for line in done.stderr.splitlines()]
    assert [(line["level"], line["message"]) for line in lines] == [
        ("warning", "two\nlines at https://bob:***@host/"), ("warning", "a print"), ("warning", "a warning"),
        ("critical", "ZeroDivisionError()"),
    ]  # fmt: skip
    assert done.exit_code == 1
    assert lines[0]["order"] == 7
    assert "in noisy" in lines[-1]["exception"]
    done = run("metrics", "--prot", "1", env={"KAFKALITE_LOG_FORMAT": "json"})
    assert done.exit_code == 2
    assert json.loads(done.stderr)["level"] == "error"


def test_a_broken_standard_error_does_not_fail_the_code_that_logs(monkeypatch: pytest.MonkeyPatch) -> None:
    class Broken(io.StringIO):
        def write(self, _: str) -> int:
            raise BrokenPipeError

    monkeypatch.setattr(sys, "stderr", Broken())
    with log_lines.json_stderr():
        assert log_lines.write_json(logging.ERROR, "lost")
