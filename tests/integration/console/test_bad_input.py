"""The page with hostile data, with very large stores, without a token, and while replicas and backups fail."""

import contextlib
import json
import subprocess
import sys
import threading
from collections.abc import Iterator
from http.server import HTTPServer, SimpleHTTPRequestHandler
from pathlib import Path
from urllib.parse import quote

import pytest

import kafkalite
from kafkalite import TopicPartition
from kafkalite.formats.records.dead_letter import letter_headers
from tests.kit import budget
from tests.kit.lag import backlog
from tests.kit.replicas import replicas

pytest.importorskip("playwright", reason="the page needs a browser")

from playwright.sync_api import Browser, Page, expect

from tests.integration.console.kit import chart_labels, click, console, enter, follow, page_of, row, run_query

pytestmark = pytest.mark.full

MARKUP = "<img src=x onerror=alert(1)><b>/#?%"
MAX_ELEMENTS = 15_000
MAX_RESPONSE_BYTES = 2 << 20


def visit(page: Page, fragment: str) -> None:
    page.evaluate("(fragment) => { location.hash = fragment; }", fragment)


def test_names_and_values_stay_text(browser: Browser, tmp_path: Path) -> None:
    value = json.dumps({MARKUP: MARKUP, "__proto__": 1}).encode()
    schema = {"subject": MARKUP, "version": 1, "id": 1, "schema": MARKUP, "schemaType": MARKUP}

    with kafkalite.connect(path := tmp_path / "shop.klite") as store:
        headers = [(MARKUP, MARKUP.encode()), *letter_headers(("orders", 0), 0, MARKUP, 1, MARKUP)]
        store.topic("constructor").append(value, key=MARKUP.encode(), headers=headers)
        store.topic("constructor").append(value, key=MARKUP.encode(), delay=3600)
        store.admin.alter_offsets(MARKUP, {TopicPartition("constructor", 0): 0})
        key = json.dumps({"keytype": "SCHEMA", "subject": MARKUP, "version": 1})
        store.topic("_schemas").append(json.dumps(schema).encode(), key=key.encode())
        store.topic("_schemas").append(json.dumps(schema).encode(), key=key.replace("?%", r"\ud800").encode())

    name = quote(MARKUP, safe="")
    with console(path) as url, page_of(browser, url, "phone") as page:
        row(page, "constructor").wait_for()
        for fragment, selector in {
            f"#topics/constructor?text={name}&column={name}&column=__proto__&record=0-0": "dialog td",
            "#topics/constructor/dead-letters?sort=__proto__": ".error",
            "#topics/constructor/scheduled": "td.key",
            "#groups": "td a",
            f"#groups/{name}": "h1",
            "#schemas": "td a",
            f"#schemas/{name}": ".diff",
        }.items():
            visit(page, fragment)
            expect(page.locator(selector).first).to_contain_text(MARKUP)
            assert page.locator("main img, dialog img, main b, dialog b").count() == 0
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), fragment
            assert page.get_by_role("button", name="Delete").count() == 0


def test_results_stay_text_and_labels_never_overlap(browser: Browser, tmp_path: Path) -> None:
    kafkalite.connect(path := tmp_path / "shop.klite").close()
    name = f'"{MARKUP * 9}"'
    queries = [
        f"SELECT '{MARKUP * 9}' || range AS {name}, range - 50 AS y FROM range(100)",
        f"SELECT range // 2 AS {name}, '{MARKUP}' || range % 2 AS s, range AS \"__proto__\" FROM range(100)",
        "SELECT range * 123456789012345 AS x, -range * 987654321098 AS y FROM range(100)",
        "SELECT 1800000000000000001 + range AS id, 1.7e308 - range AS y FROM range(60)",
        "SELECT 0.3 + range * 1e-17 AS x, range AS y FROM range(60)",
        "SELECT range / 1e9 AS x, 1e300 * range AS y FROM range(100)",
        "SELECT range // 30 AS x, range % 30 AS s, 1 / (range + 1) AS y FROM range(90)",
        *(
            f"SELECT TIMESTAMP '2013-01-01' + INTERVAL (range) {unit} AS x, range AS y FROM range({count})"
            for unit, count in (("SECOND", 1), ("MILLISECOND", 99), ("MINUTE", 200), ("HOUR", 60), ("YEAR", 300))
        ),
    ]

    with console(path) as url:
        for view in "light", "phone":
            with page_of(browser, url + "#sql", view) as page:
                for query in queries:
                    run_query(page, query)
                    page.get_by_role("status").get_by_text("row").wait_for()
                    assert len(chart_labels(page)) >= 5 or page.locator(".bars:visible .track").count() == 60, query
                    assert page.evaluate("document.documentElement.scrollWidth <= innerWidth"), query
                    assert page.locator("main img, main b").count() == 0


def test_another_page_cannot_write_and_gets_no_token(browser: Browser, tmp_path: Path) -> None:
    """The other page is on the same host, to which a browser would send the console's cookies."""
    received = []

    class Other(SimpleHTTPRequestHandler):
        def do_GET(self) -> None:
            received.append(str(self.headers))
            self.send_error(404)

    kafkalite.connect(path := tmp_path / "shop.klite").close()
    with console(path, "--write") as url, HTTPServer(("127.0.0.1", 0), Other) as other:
        threading.Thread(target=other.serve_forever, daemon=True).start()
        origin, _, token = url.partition("/?token=")
        with page_of(browser, origin, refusals=[403]) as stranger:
            stranger.get_by_text("it contains the token").wait_for()
        with page_of(browser, url) as page:
            page.get_by_text("There are no topics yet").wait_for()
            attacker = page.context.new_page()
            attacker.goto(f"http://127.0.0.1:{other.server_port}/")
            attacker.evaluate(
                """([url, token]) => Promise.allSettled(["cors", "no-cors"].map((mode) => fetch(url, {
                    method: "POST", mode, credentials: "include", headers: { authorization: `Bearer ${token}` },
                    body: JSON.stringify({ topic: "stolen", partitions: 1, settings: {} }),
                })))""",
                [f"{origin}/api/create_topic", token],
            )
            assert attacker.evaluate("localStorage.length") == 0
        other.shutdown()
    with kafkalite.connect(path) as store:
        assert store.topics() == []
        assert token not in "".join(received)


@contextlib.contextmanager
def bounded_page(browser: Browser, url: str, racing: str | None = None) -> Iterator[Page]:
    """A page that stays responsive, because neither a response nor the document grows with the store."""
    sizes = []
    with page_of(browser, url, racing=racing) as page:
        page.on("response", lambda response: sizes.append(int(response.headers.get("content-length", 0))))
        page.evaluate(
            """() => {
                Object.assign(window, { elements: 0, longest: 0 });
                new MutationObserver(() => { elements = Math.max(elements, document.querySelectorAll("*").length); })
                    .observe(document.body, { childList: true, subtree: true });
                new PerformanceObserver((tasks) => {
                    longest = Math.max(longest, ...tasks.getEntries().map((task) => task.duration));
                }).observe({ type: "longtask" });
            }"""
        )
        yield page
        elements, longest = page.evaluate("[elements, longest]")
    sys.stdout.write(f"\n{elements} elements, largest response {max(sizes)} bytes, longest task {longest} ms\n")
    assert elements < MAX_ELEMENTS
    assert max(sizes) < MAX_RESPONSE_BYTES


def test_values_of_1_mib(browser: Browser, tmp_path: Path) -> None:
    size = (1 << 20) - 100
    values = [
        b'["' + b"x" * size + b'needle"]', b"[" + b"1," * (size // 2) + b'"needle"]', b"\xff" * size + b"needle",
        b"[" * (size // 2) + b'"needle"' + b"]" * (size // 2),
    ]  # fmt: skip
    with kafkalite.connect(path := tmp_path / "shop.klite") as store:
        store.topic("large").append_many(values * 10)
    with console(path) as url, bounded_page(browser, url) as page:
        visit(page, "#topics/large?text=needle&from=oldest")
        expect(page.locator("td.hit mark")).to_have_count(40)
        for index, value in enumerate(values):
            page.locator("td.time").nth(index).click()
            page.get_by_text("Only a part of the value is shown").wait_for()
            if value.isascii():
                expect(page.locator("dialog mark")).to_be_in_viewport()
                click(page, "Copy the value")
                page.get_by_text("Copied").wait_for()
                assert page.evaluate("navigator.clipboard.readText()") == value.decode()
            page.keyboard.press("Escape")


def test_10_000_partitions(browser: Browser, tmp_path: Path) -> None:
    with kafkalite.connect(path := tmp_path / "shop.klite", durability="none") as store:
        wide = store.topic("wide", partitions=10_000)
        for number in range(10_000):
            wide.append(b"value %d." % number, partition=number, timestamp_ms=number)
        store.admin.alter_offsets("readers", {TopicPartition("wide", number): 0 for number in range(10_000)})

        with console(path, "--write") as url, bounded_page(browser, url) as page:
            follow(page, "wide")
            click(page, "Load more")
            expect(page.locator("td.partition")).to_have_text([str(number) for number in range(9999, 9799, -1)])
            enter(page, Text="value 7.")
            click(page, "Search")
            page.get_by_text("1 match, searched all 10,000").wait_for()

            follow(page, "Partitions", ".tabs")
            click(page, "Next")
            page.get_by_text("Page 2 of 200").wait_for()

            visit(page, "#groups/readers")
            click(page, "Reset offsets")
            enter(page, Reset_to="the latest offset")
            click(page, "Preview")
            page.get_by_text("skips 10,000 offsets").wait_for()
            click(page, "Reset offsets")
            page.get_by_text("Reset 10,000 partitions of readers.").wait_for()

        assert backlog(store.admin.groups("readers")[0]) == 0


def test_very_many_topics(browser: Browser, tmp_path: Path) -> None:
    count = budget.size(20_000, release=100_000)
    last = count - 1
    with kafkalite.connect(path := tmp_path / "shop.klite", durability="none") as store:
        for number in range(count):
            store.topic(f"topic-{number:05}")
        store.topic("topic-17777").append(b"tea")
    with console(path, "--write") as url, bounded_page(browser, url, "topic") as page:
        page.get_by_text(f"Page 1 of {count // 50:,}").wait_for()
        click(page, "Records")
        expect(page.locator("td.name").first).to_have_text("topic-17777")
        enter(page, Find_a_topic=str(last))
        follow(page, f"topic-{last}")
        click(page, "Delete topic")
        page.get_by_label("to confirm").fill(f"topic-{last}")
        click(page, "Delete topic")
        page.get_by_text(f"{count - 1:,} in total").wait_for()
        visit(page, "#overview")
        row(page, "topic-17777").wait_for()
        visit(page, "#sql")
        enter(page, Find_a_table="17777")
        expect(page.locator("summary")).to_have_text(["topic-17777"])


@pytest.mark.needs("etcd")
def test_the_page_survives_the_loss_of_the_only_host_in_its_url(browser: Browser, tmp_path: Path) -> None:
    with replicas(tmp_path) as hosts:
        leader = hosts.leader()
        addresses = dict(zip("abc", hosts.url.removeprefix("kafka://").split(","), strict=True))
        with kafkalite.connect(hosts.url) as store:
            store.topic("orders", partitions=3)

        with console(f"kafka://{addresses[leader]}") as url, page_of(browser, url + "#overview", "phone") as page:
            follower = page.context.new_page()
            follower.goto(url + "#topics/orders?follow=1")
            follower.get_by_text("Following: 0 new records").wait_for()
            expect(page.locator("td .badge")).to_have_text(["in sync"] * 3)
            assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")

            hosts.kill(leader)
            with kafkalite.connect(hosts.url) as store:
                store.topic("orders").append(b"after")
            expect(follower.locator("td.value")).to_have_text(["after"])
            expect(page.locator("td .badge")).to_have_text(
                ["offline" if host == leader else "in sync" for host in "abc"]
            )

            hosts.stop()
            page.get_by_text("store is not responding").wait_for()
            page.get_by_text("Their state is unknown").wait_for()


def test_the_overview_shows_what_a_backup_lacks(browser: Browser, tmp_path: Path) -> None:
    path = tmp_path / "shop.klite"
    bucket = tmp_path / "bucket"
    command = [sys.executable, "-m", "kafkalite", "backup", str(path), bucket.as_uri(), "--follow"]
    bucket.mkdir()
    with kafkalite.connect(path) as store, console(path) as url, page_of(browser, url + "#overview") as page:
        page.get_by_text("There is no continuous backup").wait_for()
        with subprocess.Popen(command, stderr=subprocess.DEVNULL) as uploader:
            try:
                page.get_by_text("up to date").wait_for()
            finally:
                uploader.terminate()
        store.topic("orders").append(b"x" * 100_000)
        expect(page.locator(".facts div", has_text="Not uploaded")).to_contain_text("KiB")
