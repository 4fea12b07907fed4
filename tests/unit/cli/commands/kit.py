"""Stores, passwords and handlers for the tests of commands."""

from pathlib import Path

import pytest

import kafkalite
from kafkalite.api.store import engine_of
from kafkalite.cli.journal_walk import JournalDamage, open_journal
from kafkalite.storage.access import users


@pytest.fixture
def shop(tmp_path: Path) -> Path:
    with kafkalite.connect(tmp_path / "shop.klite") as store:
        store.topic("orders", partitions=2).append_many([b"1", b"2", b"3"])
        assert store.check().ok
    return tmp_path / "shop.klite"


def journal_file(path: Path, number: int) -> tuple[Path, int]:
    """The file that a segment lies in, and where it begins."""
    with open_journal(str(path)) as opened:
        (start,) = [region.start for region in opened.journal.segments.regions() if region.number == number]
    return (path, start) if path.is_file() else (path / f"{number:020d}.segment", start)


def flip(path: Path, at: int) -> None:
    data = bytearray(path.read_bytes())
    data[at] ^= 1
    path.write_bytes(data)


def positions(path: Path) -> list[int]:
    with open_journal(str(path)) as opened:
        return [frame.position for frame in opened.walk() if not isinstance(frame, JournalDamage)]


def password_is(path: Path, name: str, password: str) -> bool:
    with kafkalite.connect(path) as store:
        credentials = users.credentials(engine_of(store), name)
    return credentials["SCRAM-SHA-256"].matches(password.encode(), "SCRAM-SHA-256")


HANDLERS = """
import dataclasses, logging, os, pathlib, time

@dataclasses.dataclass
class Order:
    item: str

def bill(record):
    logging.info("bill %s for %s", record.key, record.value.item)

def handle(record):
    logging.info("handling %s", record.value)

def wait(record):
    logging.info("began %s", record.value)
    while not pathlib.Path("release").exists():
        time.sleep(0.01)

async def opened():
    yield "the client"
    logging.info("closed")

async def post(record, client):
    logging.info("posting with %s", client)

class Desk:
    @staticmethod
    def fail(record):
        raise ValueError("no")
"""


@pytest.fixture
def directory(tmp_path: Path) -> Path:
    (tmp_path / "handlers.py").write_text(HANDLERS)
    return tmp_path
