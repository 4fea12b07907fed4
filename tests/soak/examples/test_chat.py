"""`examples/chat` in Chromium: every page ends with the exact text, whatever is reloaded or killed."""

import os
import random
import signal
import time
from collections import Counter
from pathlib import Path

import pytest

import kafkalite
from tests.kit import budget, chat_site
from tests.kit.forks import PATIENCE_S, until
from tests.kit.procs import Child

STREAMS = budget.size(10, release=50)
ROUNDS = 3
TASK_WORKER_KILLS = 2
"""After a third crash, a task runs alone. It would wait for the other tasks of its worker, which never end here."""
RELOADS = STREAMS // 5
MODEL = r"""
import secrets
from pathlib import Path

async def generate(prompt):
    "Each attempt has another text. It continues until the test is over, and then reports that text."
    while not Path("begin").exists():
        await asyncio.sleep(0.1)
    tokens, clock = [], asyncio.get_running_loop().time
    began = clock()
    while len(tokens) < 20 or not Path("finish").exists():
        await asyncio.sleep(began + len(tokens) / 10 - clock())
        tokens.append(secrets.token_hex(2) + secrets.choice([" ", "\n\n", "\r", " é ", "<b>", "\ndata: "]))
        yield tokens[-1]
    Path(f"{prompt}.txt").write_bytes("".join(tokens).encode())
"""


def kill_older_worker(supervisor: Child) -> None:
    until(lambda: len(chat_site.workers_of(supervisor)) == 2, "two workers", chat_site.HEALTH_CHECK_S + PATIENCE_S)
    os.kill(chat_site.workers_of(supervisor)[0], signal.SIGKILL)


@pytest.mark.needs("chromium")
def test_every_page_ends_with_the_exact_text(tmp_path: Path, seed: int) -> None:
    chance = random.Random(seed)
    chat_site.copy_example(tmp_path, MODEL)
    with (
        chat_site.running(tmp_path) as site,
        chat_site.open_pages(STREAMS) as pages,
        kafkalite.connect(tmp_path / "chat.klite") as store,
    ):
        for number, page in enumerate(pages):
            chat_site.ask(page, site.url, str(number))
        streams = store.topic("streams", value=kafkalite.JSON)

        def wait_for_all_streams() -> None:
            start = streams.end_offsets()
            began = time.monotonic()
            writing = set()
            for record in streams.read(start=start, until=None, timeout=60):
                writing.add(record.key)
                if len(writing) == STREAMS or time.monotonic() > began + 600:
                    break
            assert len(writing) == STREAMS
            print(f"all streams are writing after {time.monotonic() - began:.1f} s")

        (tmp_path / "begin").touch()
        for round_number in range(ROUNDS):
            if round_number < TASK_WORKER_KILLS:
                kill_older_worker(site.tasks)
            kill_older_worker(site.web)
            wait_for_all_streams()
            for page in chance.sample(pages, RELOADS):
                page.reload()
        (tmp_path / "finish").touch()
        for number, page in enumerate(pages):
            assert chat_site.ending(page) == "done"
            assert page.text_content("#answer") == (tmp_path / f"{number}.txt").read_bytes().decode()

        events = Counter(record.value["type"] for record in streams.read())
        repeated = events["reset"] - 2 * STREAMS
        resumed = sum("GET /chats/" in line for line in site.web.lines) - STREAMS - ROUNDS * RELOADS
        print(f"{events['token']} tokens, {repeated} repeated attempts, {resumed} reconnections")
        assert repeated > 0
        assert resumed > 0
        assert events["end"] == STREAMS
        assert store.check().ok
