"""In a forked child, a backup works or raises `ForkedError`. Each parent is a new interpreter."""

from pathlib import Path

import pytest

from tests.integration.backup.s3_kit import URL
from tests.kit import procs

pytestmark = [pytest.mark.full, pytest.mark.needs("fork"), pytest.mark.usefixtures("s3")]

PROGRAM = """
import os, sys, traceback, warnings
import kafkalite
from kafkalite.errors import ForkedError

warnings.simplefilter("ignore", DeprecationWarning)
url = sys.argv[1]
store = kafkalite.connect("shop.klite")

def uploader():
    from kafkalite.backup import Uploader
    return Uploader(store, url)

def restore(path="child.klite"):
    from kafkalite.backup import restore
    restore(url, path)

def append_during(uploader):
    with uploader:
        store.topic("orders").append(b"tea")

def in_child(action):
    if not os.fork():
        try:
            action()
            print("works", flush=True)
        except ForkedError:
            print("refused", flush=True)
        except BaseException:
            traceback.print_exc(file=sys.stdout)
            sys.stdout.flush()
        finally:
            os._exit(0)
    os.wait()
"""


def outcomes(code: str, directory: Path, url: str = URL) -> list[str]:
    with procs.python(PROGRAM + code, url, cwd=directory) as parent:
        return [line.strip() for line in parent.succeed()]


def test_a_child_uses_an_uploader_that_its_parent_has_only_created(tmp_path: Path) -> None:
    code = """
inherited = uploader()
in_child(lambda: append_during(inherited))
in_child(restore)
print(*[record.value for record in kafkalite.connect("child.klite").topic("orders").read()])
"""
    assert outcomes(code, tmp_path) == ["works", "works", "b'tea'"]


@pytest.mark.parametrize("scheme", ["s3", "file"])
def test_a_child_is_refused_after_its_parent_has_used_the_bucket(tmp_path: Path, scheme: str) -> None:
    code = """
uploader().sync()
in_child(lambda: uploader().start())
in_child(lambda: uploader().sync())
in_child(restore)
restore("parent.klite")
"""
    url = URL if scheme == "s3" else (tmp_path / "bucket").as_uri()
    assert outcomes(code, tmp_path, url) == ["refused"] * 3


def test_a_child_is_refused_after_the_application_has_used_obstore(tmp_path: Path) -> None:
    code = """
from obstore.store import MemoryStore
MemoryStore().put("picture", b"cat")
assert "kafkalite.backup" not in sys.modules
in_child(lambda: uploader().start())
in_child(restore)
"""
    assert outcomes(code, tmp_path) == ["refused"] * 2


def test_a_child_cannot_use_its_parents_running_uploader(tmp_path: Path) -> None:
    code = """
with uploader() as running, running._stepping:
    for action in (running.start, running.sync, running.release, running.close):
        in_child(action)
"""
    assert outcomes(code, tmp_path) == ["refused", "refused", "refused", "works"]
