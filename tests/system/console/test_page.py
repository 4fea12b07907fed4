"""The page itself, in Chromium: every screen works, and the browser has nothing to complain about.

The pictures of `docs/how-to/console.md` come from here: `REWRITE=1` writes them anew.
"""

import os
import random
import subprocess
import sys
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import pytest

import kafkalite
from tests.kit.apache_kafka import apache_kafka

pytest.importorskip("playwright", reason="the page needs a browser")

from playwright.sync_api import Browser, Page, expect, sync_playwright

pytestmark = [pytest.mark.full, pytest.mark.needs("chromium")]

IMAGES = Path(__file__).parents[3] / "docs" / "images"
ITEMS = {"tea": 3, "cup": 9, "pot": 42, "kettle": 65, "honey": 7}
PEOPLE = ("alice", "bob", "carol", "dave", "erin")
MARKUP = "<img src=x onerror=document.title='broken'><script>document.title='broken'</script>"


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with sync_playwright() as playwright:
        found = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        yield found
        found.close()


@pytest.fixture
def shop(tmp_path: Path) -> Iterator[Path]:
    """A shop with a day of orders, and groups that read them; sound at the end."""
    path, draw = tmp_path / "shop.klite", random.Random(7)
    now = int(time.time() * 1000)
    with kafkalite.connect(path) as store:
        orders = store.topic("orders", partitions=3, value=kafkalite.JSON)
        times = sorted(now - int(draw.triangular(0, 86_400_000, 20_000_000)) for _ in range(20_000))
        orders.append_many([order(draw) for _ in times], keys=[customer(draw) for _ in times], timestamps_ms=times)
        store.topic("customers", cleanup_policy="compact", value=kafkalite.JSON).append_many(
            [{"name": name.title(), "city": "Lisbon"} for name in PEOPLE], keys=[name.encode() for name in PEOPLE]
        )
        store.topic("page-views", partitions=6, retention_ms=604_800_000).append_many([b"/tea"] * 5000)
        for name, count in ("billing", 19_900), ("shipping", 17_000), ("statistics", 12_000):
            with store.consumer_group(name, ["orders"]) as group:
                for _ in group.records(max_records=count):
                    pass
    yield path
    with kafkalite.connect(path) as store:
        assert store.check().ok


def order(draw: random.Random) -> dict[str, Any]:
    item = draw.choice(list(ITEMS))
    number = draw.randrange(1, 5)
    return {"item": item, "number": number, "amount": ITEMS[item] * number, "paid": draw.random() < 0.8}


def customer(draw: random.Random) -> bytes:
    return draw.choice(PEOPLE).encode()


@contextmanager
def busy(path: Path) -> Iterator[None]:
    """Orders come in, and a group reads them."""
    ending = threading.Event()

    def write() -> None:
        draw = random.Random(8)
        with kafkalite.connect(path) as store:
            orders = store.topic("orders", value=kafkalite.JSON)
            while not ending.wait(0.1):
                count = draw.randrange(5, 25)
                orders.append_many([order(draw) for _ in range(count)], keys=[customer(draw) for _ in range(count)])

    def read() -> None:
        with kafkalite.connect(path) as store, store.consumer_group("billing", ["orders"]) as group:
            while not ending.is_set():
                group.poll(timeout=0.2)

    threads = [threading.Thread(target=each) for each in (write, read)]
    for thread in threads:
        thread.start()
    try:
        yield
    finally:
        ending.set()
        for thread in threads:
            thread.join()


@contextmanager
def console(target: Path | str, *options: str) -> Iterator[str]:
    """The address of a console, which ends well."""
    place, name = (target.parent, target.name) if isinstance(target, Path) else (None, target)
    command = [sys.executable, "-m", "kafkalite", "console", "--store", name, "--no-browser", *options]
    with subprocess.Popen(command, cwd=place, stderr=subprocess.PIPE, text=True) as child:
        assert child.stderr is not None
        try:
            yield child.stderr.readline().split()[-1]
        finally:
            child.terminate()
            said = child.stderr.read()
    assert (child.returncode, said.splitlines()[-1]) == (0, "stopped"), said
    assert "Traceback" not in said


@contextmanager
def page_of(browser: Browser, address: str, **options: Any) -> Iterator[Page]:
    """A page whose console stays empty."""
    context = browser.new_context(**({"viewport": {"width": 1000, "height": 680}} | options))
    page = context.new_page()
    complaints: list[str] = []
    page.on("console", lambda message: complaints.append(message.text))
    page.on("pageerror", lambda error: complaints.append(str(error)))
    page.set_default_timeout(15_000)
    page.goto(address)
    yield page
    assert complaints == []
    context.close()


def picture(page: Page, name: str, tmp_path: Path) -> None:
    """Save what the page shows; of the long lists of messages only the upper part."""
    folder = IMAGES if os.environ.get("REWRITE") else tmp_path
    folder.mkdir(exist_ok=True)
    size = page.viewport_size
    assert size is not None
    height = 500 if "messages" in name else size["height"]
    part: Any = {"x": 0, "y": 0, "width": size["width"], "height": height}
    page.screenshot(path=folder / f"console-{name}.png", clip=part)


def rows(page: Page) -> int:
    return page.locator("tbody tr").count()


def test_every_screen(browser: Browser, shop: Path, tmp_path: Path) -> None:
    with busy(shop), console(shop) as address, page_of(browser, address, color_scheme="light") as page:
        page.get_by_role("link", name="orders").wait_for()
        assert "token" not in page.url
        page.wait_for_timeout(15_000)  # for the charts
        picture(page, "topics", tmp_path)

        page.get_by_role("link", name="orders").click()
        page.get_by_text("100 shown").wait_for()
        page.get_by_label("Key", exact=True).fill("alice")
        page.get_by_label("Text", exact=True).fill("kettle")
        page.keyboard.press("Enter")
        page.get_by_role("button", name="Search").wait_for()
        picture(page, "messages", tmp_path)
        assert rows(page) == 100
        page.locator("tbody tr").first.focus()
        page.keyboard.press("ArrowDown")
        page.keyboard.press("Enter")
        page.get_by_role("dialog").get_by_text('"item": "kettle"').wait_for()
        page.keyboard.press("Escape")
        page.get_by_role("button", name="Follow live").click()
        page.get_by_text("new records shown").wait_for()
        page.get_by_role("button", name="Stop following").click()

        page.get_by_role("link", name="Groups").focus()
        page.keyboard.press("Enter")
        page.get_by_role("link", name="billing").click()
        page.get_by_text("Members of billing").wait_for()
        picture(page, "groups", tmp_path)

        page.get_by_role("link", name="Cleaner").click()
        page.get_by_text("7 days").wait_for()
        assert page.get_by_role("button", name="Clean now").count() == 0

        page.get_by_role("link", name="SQL").click()
        page.get_by_label("Query").fill(
            "SELECT time_bucket(INTERVAL 30 MINUTE, _timestamp) AS time, sum(amount) AS amount\n"
            "FROM orders WHERE _timestamp < now() - INTERVAL 30 MINUTE GROUP BY time ORDER BY time"
        )
        page.keyboard.press("Control+Enter")
        page.get_by_text("rows.").wait_for()
        page.locator("canvas").wait_for()
        picture(page, "sql", tmp_path)
        page.get_by_role("button", name="Live").click()
        page.get_by_role("button", name="Run").click()
        page.locator("tbody tr").nth(3).wait_for()
        page.get_by_role("button", name="Stop").click()
        page.get_by_text("Stopped.").wait_for()
        page.get_by_label("Query").fill("SELECT nothing FROM orders")
        page.keyboard.press("Control+Enter")
        page.get_by_role("alert").get_by_text("nothing").wait_for()


def test_a_live_table_updates_and_removes_rows(browser: Browser, tmp_path: Path) -> None:
    path = tmp_path / "shop.klite"
    with kafkalite.connect(path) as store:
        orders = store.topic("orders", value=kafkalite.JSON)
        orders.append({"item": "tea"})
        with console(path) as address, page_of(browser, address) as page:
            page.get_by_role("link", name="SQL").click()
            page.get_by_label("Query").fill(
                "SELECT item, count(*) AS n FROM orders GROUP BY item HAVING count(*) < 3 EMIT CHANGES"
            )
            page.keyboard.press("Control+Enter")
            cells = page.locator("td.value, td.number")
            expect(cells).to_have_text(["tea", "1"], timeout=60_000)
            for item, shown in ("pot", "tea 1 pot 1"), ("tea", "tea 2 pot 1"), ("tea", "pot 1"):
                orders.append({"item": item})
                expect(cells).to_have_text(shown.split(), timeout=60_000)


def test_a_phone_in_the_dark(browser: Browser, shop: Path, tmp_path: Path) -> None:
    phone = {"viewport": {"width": 390, "height": 760}, "color_scheme": "dark", "device_scale_factor": 1}
    with busy(shop), console(shop) as address, page_of(browser, address, **phone) as page:
        page.get_by_role("link", name="orders").wait_for()
        for name in "Messages", "Groups", "Cleaner", "SQL", "Topics":
            page.get_by_role("link", name=name, exact=True).click()
            page.wait_for_timeout(3000)
            assert page.evaluate("document.documentElement.scrollWidth") <= 390, name
            if name in ("Topics", "Messages"):
                picture(page, f"phone-{name.lower()}", tmp_path)


def test_nothing_of_a_record_is_markup(browser: Browser, tmp_path: Path) -> None:
    path = tmp_path / "shop.klite"
    with kafkalite.connect(path) as store:
        orders = store.topic("orders", value=kafkalite.JSON)
        orders.append({MARKUP: MARKUP}, key=MARKUP.encode(), headers=[(MARKUP, MARKUP.encode())])
        store.topic("orders").append_many([b'{"broken": ', b"\xff" * 1_000_000, None])
        store.alter_offsets(MARKUP, {kafkalite.TopicPartition("orders", 0): 0})
    with console(path, "--write") as address, page_of(browser, address) as page:
        page.get_by_role("link", name="orders").click()
        page.locator("tbody tr").nth(3).click()
        page.get_by_role("dialog").get_by_text("Headers").wait_for()
        page.keyboard.press("Escape")
        page.get_by_text("Append a record").click()
        page.get_by_label("Value", exact=True).fill(MARKUP)
        page.get_by_role("button", name="Append").click()
        page.get_by_text("offset 4.").wait_for()
        page.get_by_role("link", name="Groups").click()
        page.get_by_text("Members of").wait_for()
        page.get_by_role("link", name="SQL").click()
        page.get_by_role("button", name="Run").click()
        page.get_by_text("5 rows.").wait_for()
        page.get_by_role("link", name="Cleaner").click()
        page.get_by_role("button", name="Clean now").click()
        page.get_by_text("freed.").wait_for()
        assert page.title() == "Cleaner · shop.klite"
        assert page.locator("main img, main script").count() == 0


@pytest.mark.full
def test_apache_kafka_shows_offsets_and_says_what_it_lacks(browser: Browser, tmp_path: Path) -> None:
    with apache_kafka(tmp_path, 1) as broker:
        with kafkalite.connect(f"kafka://{broker.bootstrap}") as store:
            store.topic("orders").append_many([b'{"item": "tea"}', b'{"item": "pot"}'])
        with console(f"kafka://{broker.bootstrap}") as address, page_of(browser, address) as page:
            page.get_by_text("does not report topic sizes").wait_for()
            page.get_by_text("3 offsets").wait_for()
            page.get_by_role("link", name="orders").click()
            page.get_by_text("2 shown").wait_for()
            page.get_by_role("link", name="Cleaner").click()
            page.get_by_text("does not report its cleaner").wait_for()
            page.get_by_text("Retention time").wait_for()


def test_every_page_works_on_a_server(browser: Browser, shop: Path) -> None:
    with (
        kafkalite.serve(shop, port=0) as server,
        console(f"kafka://{server.bootstrap}") as address,
        page_of(browser, address) as page,
    ):
        page.get_by_text("On disk").wait_for()
        page.get_by_role("link", name="orders").click()
        page.get_by_text("100 shown").wait_for()
        page.get_by_role("link", name="Groups").click()
        page.get_by_text("Members of").wait_for()
        page.get_by_role("link", name="Cleaner").click()
        page.get_by_text("Retention time").wait_for()
        page.get_by_role("link", name="SQL").click()
        page.get_by_role("button", name="Run").click()
        page.get_by_text("rows.").wait_for()
