"""A store that was written on one platform opens on the other, closed or not."""

import shutil
import subprocess
import sys
from pathlib import Path

import pytest

pytestmark = pytest.mark.needs("wine", "micromamba")

PYTHONS = {"linux": sys.executable, "windows": str(Path(__file__).parents[3] / ".ci" / "wine")}
CONTINUE = """
import os, sys, kafkalite
name, count, ending = sys.argv[1], int(sys.argv[2]), sys.argv[3]
store = kafkalite.connect(name, segment_bytes=512 << 10)
topic = store.topic("t", key=str)
assert [record.value for record in topic.read()] == [b"%d" % n * 9000 for n in range(count)]
with store.consumer_group("g", topic) as group:
    assert sum(map(len, group.batches(until="end"))) == min(count, 100)
for n in range(count, count + 100):
    topic.append(b"%d" % n * 9000, key=f"\\u00e9{n}")
assert store.check().ok
if ending == "killed":
    os._exit(0)
store.close()
"""


@pytest.mark.parametrize(
    ("ending", "is_copied"),
    [
        ("closed", False),
        ("killed", True),
        pytest.param("closed", True, marks=pytest.mark.release),
        pytest.param("killed", False, marks=pytest.mark.release),
    ],
)
def test_each_platform_continues_the_store_of_the_other(path: Path, ending: str, is_copied: bool) -> None:
    home = path.parent / "0"
    home.mkdir()
    for turn, platform in enumerate(["linux", "windows", "linux", "windows"]):
        if is_copied and turn:
            home = shutil.copytree(home, path.parent / str(turn))
        command = [PYTHONS[platform], "-c", CONTINUE, path.name, str(100 * turn), ending]
        done = subprocess.run(command, cwd=home, capture_output=True, text=True, check=False)
        assert done.returncode == 0, f"{platform}: {done.stdout}{done.stderr}"
