"""Runs a copy of `examples/chat` with another language model: two web workers, two task workers, and browser pages."""

import os
import re
import shutil
import socket
import sys
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.kit.manual_clock import until
from tests.kit.ports import reserve_port
from tests.kit.procs import Child, is_running

EXAMPLE = Path(__file__).parents[2] / "examples" / "chat"
PAGES_PER_USER = 5
"""A browser opens six connections to a site, and a reload needs one of them."""
HEALTH_CHECK_S = 60
"""How long uvicorn waits for a worker's response. It notices a worker that dies during a check only after that time."""
HIDE_ANSWER = "addEventListener('load', () => document.querySelector('#answer')?.toggleAttribute('hidden'))"
"""Drawing 50 pages without a GPU would take more than two cores."""


@dataclass
class Site:
    """The running example. `web` and `tasks` are the supervisors of the two kinds of workers."""

    url: str
    web: Child
    tasks: Child


def copy_example(directory: Path, model: str) -> None:
    """Copy the example, and replace its language model with `model`: source code that defines `generate`."""
    for path in (*EXAMPLE.glob("*.py"), EXAMPLE / "index.html"):
        shutil.copy(path, directory)
    with (directory / "placeholders.py").open("a", encoding="utf-8") as file:
        file.write(model)


def workers_of(parent: Child) -> list[int]:
    """Return the process ids of a supervisor's running workers, oldest first."""
    pids = re.findall(r"(?:Started server process \[|is running \(process )(\d+)", "\n".join(parent.complaints))
    return [pid for pid in map(int, pids) if is_running(pid)]


@contextmanager
def running(directory: Path) -> Iterator[Site]:
    """Start the commands of the example's README."""
    tasks_command = [sys.executable, "-m", "kafkalite", "tasks", "run", "chat:tasks", "--workers=2", "--concurrency=50"]
    web_command = [sys.executable, "-m", "uvicorn", "main:web", "--workers=2"]
    port = reserve_port()

    with (
        Child(tasks_command, cwd=directory) as tasks,
        Child([*web_command, f"--timeout-worker-healthcheck={HEALTH_CHECK_S}", f"--port={port}"], cwd=directory) as web,
    ):
        until(lambda: _count_started_workers(web) == 2, "two web workers run")
        until(lambda: reachable(port), "the port is open")
        try:
            yield Site(f"http://127.0.0.1:{port}", web, tasks)
        finally:
            print(*web.complaints[-30:], *tasks.complaints[-30:], sep=os.linesep, file=sys.stderr)


def _count_started_workers(web: Child) -> int:
    return len([line for line in web.complaints if "startup complete" in line])


def reachable(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@contextmanager
def open_pages(count: int) -> Iterator[list[Any]]:
    """Open empty pages in Chromium."""
    from playwright.sync_api import sync_playwright

    with sync_playwright() as playwright, ExitStack() as stack:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        stack.callback(browser.close)

        users = [browser.new_context(viewport={"width": 400, "height": 300}) for _ in range(0, count, PAGES_PER_USER)]
        for user in users:
            user.set_default_timeout(300_000)
            user.add_init_script(HIDE_ANSWER)
        yield [users[number // PAGES_PER_USER].new_page() for number in range(count)]


def ask(page: Any, url: str, prompt: str) -> None:
    """Submit a prompt, and wait until the page shows that the answer is being written."""
    page.goto(url)
    page.get_by_label("Prompt").fill(prompt)
    page.get_by_label("Prompt").press("Enter")
    page.get_by_label("Prompt").blur()  # Drawing a blinking caret would take CPU time.
    page.get_by_text("writing").wait_for(state="attached")


def ending(page: Any) -> str:
    """Wait for the end of a page's stream, and return its reason."""
    find_reason = "() => document.querySelector('#state').textContent.match(/done|failed|stopped/)?.[0]"
    return str(page.wait_for_function(find_reason, polling=500).json_value())
