"""The examples in `examples/test_broker` start a broker, use it and stop it. The guide quotes one."""

import os
import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

import kafkalite

ROOT = Path(__file__).parents[3]
EXAMPLES = ROOT / "examples" / "test_broker"
SERVED = re.compile(r"(/\S+) is served at")
PRODUCE = 'echo tea | kafkalite produce "kafka://$KAFKA_BROKERS" orders --create && exit 7'


@pytest.mark.timeout(900)
@pytest.mark.parametrize(
    ("folder", "command", "status", "printed"),
    [
        pytest.param("java", ["mvn", "-B", "test"], 0, "Tests run: 1,", marks=pytest.mark.needs("javac", "mvn")),
        pytest.param("go", ["go", "test", "-v", "-count=1"], 0, "PASS: TestAnOrder", marks=pytest.mark.needs("go")),
        (".", ["bash", "with-broker.sh", "sh", "-c", PRODUCE], 7, "stopping"),
    ],
    ids=["junit", "go", "ci"],
)  # fmt: skip
def test_an_example_runs_and_leaves_no_broker(
    tmp_path: Path, folder: str, command: list[str], status: int, printed: str
) -> None:
    shutil.copytree(EXAMPLES, tmp_path, dirs_exist_ok=True)
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    done = subprocess.run(
        command, cwd=tmp_path / folder, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True, check=False,
        env=os.environ | {"PATH": path, "PYTHONPATH": str(Path(kafkalite.__file__).parents[1])},
    )  # fmt: skip
    assert done.returncode == status, done.stdout
    assert printed in done.stdout, done.stdout
    (store,) = SERVED.findall(done.stdout)
    assert not Path(store).exists()


def test_the_guide_quotes_the_script() -> None:
    page = (ROOT / "docs/how-to/broker-for-tests.md").read_text()
    (quoted,) = re.findall(r"```bash\b[^\n]*\n(.*?)```", page, re.DOTALL)
    assert "".join(quoted.split()) in "".join((EXAMPLES / "with-broker.sh").read_text().split())
