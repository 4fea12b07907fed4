"""The streams of `examples/chat` resume, end, and stay private. A soak test follows them in Chromium."""

import json
import textwrap
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path

import httpx2
import pytest

import kafkalite
from kafkalite.tasks import Tasks
from tests.kit import chat_site
from tests.kit.forks import until
from tests.project.docs_kit import blocks

MODEL = """
import os, signal
from pathlib import Path
import kafkalite

async def generate(prompt):
    "Repeat the prompt's words, except for the commands among them."
    for word in prompt.split():
        if word == "FAIL":
            raise kafkalite.RetryAfter(0)
        if word == "DEFER":
            raise kafkalite.Defer(3600)
        if word == "DIE" and not Path(word).exists():
            Path(word).touch()
            os.kill(os.getpid(), signal.SIGKILL)
        while word.startswith("WAIT") and not Path(word).exists():
            await asyncio.sleep(0.01)
        if word.islower():
            yield word
"""
Events = list[tuple[str, str, str]]


@pytest.fixture(scope="module")
def directory(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return tmp_path_factory.mktemp("chat")


@pytest.fixture(scope="module")
def client(directory: Path) -> Iterator[httpx2.Client]:
    chat_site.copy_example(directory, MODEL)
    with (
        chat_site.running(directory) as site,
        httpx2.Client(base_url=site.url, timeout=60, headers={"Connection": "close"}) as client,
    ):
        client.get("/")
        yield client


@pytest.fixture
def tasks(directory: Path) -> Iterator[Tasks]:
    with closing(Tasks(directory / "chat.klite")) as tasks:
        yield tasks


def ask(client: httpx2.Client, prompt: str) -> str:
    return client.post("/chats", json={"prompt": prompt}).raise_for_status().json()


def follow(client: httpx2.Client, chat_id: str, last_id: str = "") -> Events:
    """Return each event's type and text, and the id that a browser would send after it."""
    response = client.get(f"/chats/{chat_id}", headers={"Last-Event-ID": last_id} if last_id else {})
    events = []
    for block in response.raise_for_status().text.split("\n\n"):
        fields = dict(line.split(": ", 1) for line in block.splitlines())
        if "data" in fields:
            events.append((*json.loads(fields["data"]).values(), last_id := fields.get("id", last_id)))
    return events


def shown(events: Events) -> str:
    text = ""
    for kind, part, _ in events:
        text = {"reset": part, "token": text + part, "end": f"{text} ({part})"}[kind]
    return text


def wait_for_token(tasks: Tasks, chat_id: str) -> kafkalite.Record[str, object]:
    records = tasks.store.topic("streams", key=str, value=kafkalite.JSON).read(until=None, timeout=60)
    return next(record for record in records if record.key.endswith(chat_id) and record.value["type"] == "token")


def test_a_stream_resumes_after_each_event_of_two_attempts(client: httpx2.Client) -> None:
    events = follow(client, chat_id := ask(client, "a b DIE c"))
    assert [text for kind, text, _ in events if kind == "token"] == [*"ababc"]
    for count in range(1, len(events)):
        assert shown(events[:count] + follow(client, chat_id, events[count - 1][2])) == "abc (done)"
    assert follow(client, chat_id, events[-1][2]) == events[-1:]
    for never_sent in int(events[-1][2]) + 1, 1 << 70:
        assert shown(events[:-1] + follow(client, chat_id, str(never_sent))) == "abc (done)"


def test_only_the_owner_reads_or_stops_a_stream(client: httpx2.Client) -> None:
    chat_id = ask(client, "a")
    for headers, status in ({"Cookie": "session=other"}, 404), ({"Cookie": "none=1"}, 422):
        assert client.get(f"/chats/{chat_id}", headers=headers).status_code == status
        assert client.post(f"/chats/{chat_id}/stop", headers=headers).status_code == status
    assert shown(follow(client, chat_id)) == "a (done)"


@pytest.mark.gate
def test_a_failed_task_ends_its_stream(client: httpx2.Client) -> None:
    assert shown(follow(client, ask(client, "a FAIL"))) == "a (failed)"


def test_a_canceled_task_ends_its_stream(client: httpx2.Client, tasks: Tasks) -> None:
    wait_for_token(tasks, chat_id := ask(client, "a DEFER"))
    until(tasks.get_result(chat_id).cancel, "the cancellation")
    assert shown(follow(client, chat_id)) == "a (failed)"


@pytest.mark.parametrize("rest", ["b", ""])
def test_a_stopped_task_writes_nothing_more(client: httpx2.Client, tasks: Tasks, directory: Path, rest: str) -> None:
    token = wait_for_token(tasks, chat_id := ask(client, f"a WAIT{rest} {rest}"))
    client.post(f"/chats/{chat_id}/stop").raise_for_status()
    (directory / f"WAIT{rest}").touch()
    tasks.get_result(chat_id).get(60)
    assert shown(follow(client, chat_id)) == "a (stopped)"
    assert len(list(tasks.store.topic("streams", key=str).read(key=token.key, start=token.offset + 1))) == 1


def test_an_expired_beginning_is_marked(client: httpx2.Client, tasks: Tasks) -> None:
    events = follow(client, chat_id := ask(client, "a b c d"))
    streams = tasks.store.topic("streams")
    streams.delete_records({0: int(events[-3][2])})  # as retention would
    assert shown(follow(client, chat_id)) == "…cd (done)"
    assert shown(events[:-4] + follow(client, chat_id, events[-5][2])) == "…cd (done)"
    assert shown(events[:-2] + follow(client, chat_id, events[-3][2])) == "abcd (done)"
    streams.delete_records(streams.end_offsets())
    assert client.get(f"/chats/{chat_id}").status_code == 404
    assert shown(follow(client, ask(client, "e"))) == "e (done)"


def test_the_guide_quotes_the_example() -> None:
    page = (chat_site.EXAMPLE / "README.md").read_text("utf-8")
    quoted = {block.language: block.text for block in blocks(page)}
    assert textwrap.indent(quoted["js"], "    ") in (chat_site.EXAMPLE / "index.html").read_text("utf-8")
