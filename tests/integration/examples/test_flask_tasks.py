"""The Flask example behaves like its huey version, and its code is not longer."""

import ast
import hashlib
import shutil
import sys
from pathlib import Path

import pytest

from tests.kit import procs
from tests.kit.forks import until

EXAMPLE = Path(__file__).parents[3] / "examples" / "flask_tasks"
WORKERS = {"kafkalite": "kafkalite tasks run with_kafkalite:app", "huey": "huey.bin.huey_consumer with_huey.app"}
CLIENT = """
client = web.test_client()
print(client.get("/digests/" + client.post("/notes", data={"text": "tea"}).json["digest"]).text)
"""


@pytest.mark.full
@pytest.mark.parametrize("name", WORKERS)
def test_a_note_is_saved_and_has_a_digest(tmp_path: Path, name: str) -> None:
    shutil.copy(EXAMPLE / f"with_{name}.py", tmp_path)
    with procs.python(f"import with_{name}", cwd=tmp_path) as first:  # two processes cannot create huey's file at once
        first.succeed()
    with (
        procs.Child([sys.executable, "-m", *WORKERS[name].split()], cwd=tmp_path),
        procs.python(f"from with_{name} import web{CLIENT}", cwd=tmp_path) as client,
    ):
        assert client.succeed() == [hashlib.scrypt(b"tea", salt=b"example", n=2**14, r=8, p=1).hex()]
        until((tmp_path / "latest.txt").exists, "the note")


def test_it_takes_no_more_lines_than_with_huey() -> None:
    ours, theirs = (ast.unparse(ast.parse((EXAMPLE / f"with_{name}.py").read_text())).count("\n") for name in WORKERS)
    assert ours <= theirs
