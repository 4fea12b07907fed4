"""The deployment files and alert rules: each passes its own tool, and their commands run, outside containers."""

import configparser
import json
import re
import shlex
import subprocess
import sys
import urllib.request
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from tests.kit import workload
from tests.kit.manual_clock import until
from tests.kit.ports import reserve_port
from tests.kit.probes import get, scrape
from tests.kit.procs import Child, python
from tests.project.docs_kit import DOCS, blocks

ROOT = Path(__file__).parents[3]
DEPLOY = ROOT / "examples" / "deploy"
RULES = ROOT / "examples" / "prometheus"


def output_of(*command: str | Path) -> str:
    done = subprocess.run(command, capture_output=True, text=True, check=False, timeout=120)
    assert done.returncode == 0, done.stdout + done.stderr
    return done.stdout + done.stderr


class Machine:
    """Moves the files' paths, ports and host names to a directory and to the loopback interface."""

    def __init__(self, directory: Path) -> None:
        self.kafka = reserve_port(3)
        self.http = self.kafka + 1
        self.web = self.kafka + 2
        self._changes = {
            "/opt/kafkalite/bin/": "", "/etc/kafkalite": directory, "/var/lib/kafkalite": directory,
            "kafkalite:9092": f"127.0.0.1:{self.kafka}", "9092": self.kafka, "9308": self.http, "8000": self.web,
        }  # fmt: skip
        (directory / "kafkalite.toml").write_text(self.moved((DEPLOY / "kafkalite.toml").read_text()))

    def moved(self, text: str) -> str:
        return re.sub("|".join(self._changes), lambda match: str(self._changes[match[0]]), text)

    def start(self, command: list[str], variables: dict[str, str]) -> Child:
        program, *arguments = map(self.moved, command)
        python = [sys.executable] if program == "python" else [sys.executable, "-m", program]
        return Child([*python, *arguments], env={key: self.moved(text) for key, text in variables.items()}, cwd=DEPLOY)


def image(stage: str) -> tuple[dict[str, str], dict[str, list[str]]]:
    """Return the variables of a stage of the Dockerfile, and its CMD and HEALTHCHECK."""
    text = (DEPLOY / "Dockerfile").read_text().replace("\\\n", "")
    stages = dict(re.findall(r"^FROM \S+ AS (\w+)$(.*?)(?=^FROM|\Z)", text, re.DOTALL | re.MULTILINE))
    variables = " ".join(re.findall(r"^ENV (.*)", stages["base"] + stages[stage], re.MULTILINE))
    commands = re.findall(r"^(CMD|HEALTHCHECK) [^\[]*(\[.*)", stages[stage], re.MULTILINE)
    return dict(re.findall(r"(KAFKALITE_\w+)=(\S+)", variables)), {name: json.loads(words) for name, words in commands}


@pytest.mark.needs("dockerfile-utils")
def test_the_dockerfile_is_valid_and_copies_what_exists() -> None:
    assert output_of("dockerfile-utils", "lint", DEPLOY / "Dockerfile") == ""
    copies = re.findall(r"^COPY (?!--from)(.*) \S+$", (DEPLOY / "Dockerfile").read_text(), re.MULTILINE)
    included = re.findall(r"^!(.*)", (DEPLOY / "Dockerfile.dockerignore").read_text(), re.MULTILINE)
    for source in " ".join(copies).split():
        assert (ROOT / source).exists()
        assert source.startswith(tuple(included))


def compose_services(*options: str) -> dict[str, Any]:
    configuration = output_of("docker-compose", "-f", DEPLOY / "compose.yaml", *options, "config", "--format", "json")
    return dict(json.loads(configuration)["services"])


def start_service(machine: Machine, service: dict[str, Any]) -> Child:
    variables, commands = image(service["build"]["target"])
    return machine.start(service.get("command") or commands["CMD"], variables | service.get("environment", {}))


def succeeds(machine: Machine, command: list[str]) -> bool:
    with machine.start(command, {}) as check:
        return check.wait() == 0


def stop_without_problems(service: Child) -> None:
    service.process.terminate()
    service.succeed()
    assert [line for line in service.complaints if json.loads(line)["level"] != "info"] == []


def bill_an_order(machine: Machine) -> None:
    """Run the site and the workers, in the order in which Compose starts them, until an order is billed."""
    services = compose_services()
    _, *health_check = services["web"]["healthcheck"]["test"]
    url = f"http://127.0.0.1:{machine.web}/orders"
    order = urllib.request.Request(url, b'{"item": "tea"}', {"Content-Type": "application/json"})
    assert services["worker"]["depends_on"]["web"]["condition"] == "service_healthy"
    assert not succeeds(machine, health_check)

    with start_service(machine, services["web"]):
        until(lambda: succeeds(machine, health_check))
        with start_service(machine, services["worker"]) as worker:
            urllib.request.urlopen(order).close()
            until(lambda: any("billed tea" in line for line in worker.complaints))
            stop_without_problems(worker)


@pytest.mark.needs("docker-compose")
@pytest.mark.parametrize("name", ["web", "worker", "kafkalite"])
def test_commands_find_the_store_in_every_container(tmp_path: Path, name: str) -> None:
    kafkalite.connect(tmp_path / "shop.klite").close()
    service = compose_services("--profile", "server")[name]

    with start_service(Machine(tmp_path), service | {"command": ["kafkalite", "info"]}) as info:
        lines = info.succeed()

    assert any("shop.klite" in line for line in lines)


@pytest.mark.needs("docker-compose")
def test_all_services_mount_one_named_volume() -> None:
    for service in compose_services("--profile", "server").values():
        (volume,) = service["volumes"]
        assert volume["type"] == "volume"
        assert volume["source"] == "store"
        assert volume["target"] == "/var/lib/kafkalite"


@pytest.mark.needs("docker-compose")
def test_the_site_and_the_workers_bill_an_order_without_a_server(tmp_path: Path) -> None:
    assert set(compose_services()) == {"web", "worker"}
    bill_an_order(Machine(tmp_path))


@pytest.mark.needs("docker-compose", "promtool")
def test_the_optional_server_serves_the_same_store(tmp_path: Path) -> None:
    machine = Machine(tmp_path)
    _, commands = image("server")
    assert not succeeds(machine, commands["HEALTHCHECK"])

    with start_service(machine, compose_services("--profile", "server")["kafkalite"]) as server:
        until(lambda: succeeds(machine, commands["HEALTHCHECK"]))
        bill_an_order(machine)

        until(lambda: scrape(machine.http).get("kafka_consumergroup_current_offset_sum billing orders") == 1)
        check_exposition(get(machine.http, "/metrics")[1] + "\n")
        stop_without_problems(server)


def check_exposition(text: str) -> None:
    """promtool objects only to two names of kafka_exporter, which dashboards depend on."""
    done = subprocess.run(["promtool", "check", "metrics"], input=text, capture_output=True, text=True, check=False)
    assert sorted(done.stderr.splitlines()) == [
        f'kafka_consumergroup_{name}_sum non-histogram and non-summary metrics should not have "_sum" suffix'
        for name in ("current_offset", "lag")
    ]


@pytest.mark.needs("systemd-analyze")
def test_the_unit_is_valid_and_its_command_serves(tmp_path: Path) -> None:
    text = (DEPLOY / "kafkalite.service").read_text()
    (tmp_path / "kafkalite.service").write_text(text.replace("/opt/kafkalite/bin/kafkalite", sys.executable))
    assert "kafkalite.service" not in output_of("systemd-analyze", "verify", tmp_path / "kafkalite.service")
    unit = configparser.ConfigParser(strict=False)
    machine = Machine(tmp_path)
    unit.read_string(text)
    command = shlex.split(unit["Service"]["ExecStart"])
    with machine.start(command, {}) as server:
        until(lambda: get(machine.http, "/readyz") == (200, "ok"))
        server.process.terminate()
        server.succeed()
    with machine.start(command, {"KAFKALITE_SERVE_PROT": "1"}) as misconfigured:
        assert misconfigured.wait() == int(unit["Service"]["RestartPreventExitStatus"])


TASK_WITH_SUBPROCESS = """
import subprocess

@app.task
def convert() -> None:
    subprocess.run("touch started; until [ -e finish ]; do sleep 0.05; done", shell=True, check=True)
"""


@pytest.mark.needs("systemd-analyze")
def test_the_unit_for_tasks_is_valid_and_lets_a_subprocess_finish(tmp_path: Path) -> None:
    pages = [(DOCS / "how-to" / name).read_text() for name in ("deployment.md", "tasks.md")]
    files = {block.title: block.text for page in pages for block in blocks(page)}
    text = files["shop-tasks.service"].replace("/srv/shop/.venv/bin/kafkalite", f"{sys.executable} -m kafkalite")
    (tmp_path / "shop-tasks.service").write_text(text)
    (tmp_path / "shop.py").write_text(files["shop.py"] + TASK_WITH_SUBPROCESS)
    unit = configparser.ConfigParser()
    unit.read_string(text)

    assert "shop-tasks.service" not in output_of("systemd-analyze", "verify", tmp_path / "shop-tasks.service")
    assert unit["Service"]["KillMode"] == "mixed"

    with (
        Child(shlex.split(unit["Service"]["ExecStart"]), cwd=tmp_path) as pool,
        python("import shop; shop.convert.enqueue().get()", cwd=tmp_path) as site,
    ):
        until((tmp_path / "started").exists)
        pool.process.terminate()
        until(lambda: any("stopping" in line.lower() for line in pool.complaints))
        (tmp_path / "finish").touch()
        pool.succeed()
        site.succeed()


def system_calls(name: str) -> set[str]:
    """Expand one of systemd's sets."""
    if not name.startswith("@"):
        return {name}
    members = re.findall(r"^ +([@\w-]+)$", output_of("systemd-analyze", "syscall-filter", name), re.MULTILINE)
    return set().union(*map(system_calls, members))


@pytest.mark.needs("systemd-analyze", "strace")
def test_the_units_filter_allows_every_system_call(path: Path, tmp_path: Path) -> None:
    allowed, denied = re.findall(r"^SystemCallFilter=~?(.*)", (DEPLOY / "kafkalite.service").read_text(), re.MULTILINE)
    output_of("strace", "-fo", tmp_path / "trace", sys.executable, "-P", workload.__file__, path, "serve")
    used = set(re.findall(r"^\d+ +(\w+)\(", (tmp_path / "trace").read_text(), re.MULTILINE))
    assert "fdatasync" in used
    assert used <= system_calls(allowed) - system_calls(denied) - system_calls("@resources")


@pytest.mark.needs("promtool")
def test_each_alert_rule_passes_its_unit_test() -> None:
    output_of("promtool", "check", "rules", RULES / "alerts.yml")
    output_of("promtool", "test", "rules", RULES / "alerts_test.yml")
    tested = set(re.findall(r"- alertname: (\w+)", (RULES / "alerts_test.yml").read_text()))
    assert tested == set(re.findall(r"alert: (\w+)", (RULES / "alerts.yml").read_text()))


@pytest.mark.needs("promtool")
def test_the_queries_of_the_dashboard_are_valid(tmp_path: Path) -> None:
    text = (ROOT / "examples" / "grafana" / "kafkalite.json").read_text().replace("$__rate_interval", "1m")
    queries = [target["expr"] for panel in json.loads(text)["panels"] for target in panel["targets"]]
    rules = [{"record": f"query{number}", "expr": query} for number, query in enumerate(queries)]
    (tmp_path / "rules.yml").write_text(json.dumps({"groups": [{"name": "dashboard", "rules": rules}]}))
    output_of("promtool", "check", "rules", tmp_path / "rules.yml")
