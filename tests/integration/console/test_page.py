"""Every screen and action of the page, in Chromium: in each view on a file, and on a server and Apache Kafka.

Only `--release` runs every test on every site. Expected values come from the flights file. The pictures of
`docs/how-to/monitoring.md` are taken here: `REWRITE=1` with `--release` renews them.
"""

import contextlib
import json
import os
import re
from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from pathlib import Path

import pytest

import kafkalite
from kafkalite.backup import Uploader
from kafkalite.model import utc_time
from kafkalite.tasks import Tasks
from tests.conftest import require
from tests.kit import do_nothing
from tests.kit.apache_kafka import apache_kafka
from tests.kit.manual_clock import until
from tests.unit.tasks.kit import declare, deliver, lose_worker, throw

pytest.importorskip("playwright", reason="the page needs a browser")

from playwright.sync_api import Browser, Page, expect

from tests.integration.console.kit import (
    chart_labels,
    click,
    console,
    departing,
    enter,
    fill,
    flights,
    follow,
    page_of,
    row,
    run_query,
    values,
)

pytestmark = pytest.mark.full

IMAGES = Path(__file__).parents[3] / "docs" / "images"
DOCUMENTED = {
    "file-light": ("topics", "records", "dead-letters", "group", "reset", "sql", "tasks"),
    "file-dark": ("schema", "sql-bars", "queries"),
    "file-phone": ("topics", "records"),
    "server-light": ("overview",),
}
TWO_LINES_PX = 48
CANCELED = sum(value["dep_delay"] is None for value in values())


@dataclass
class Site:
    """A console with `--write`, and the store that it shows."""

    browser: Browser
    url: str
    store: kafkalite.Store
    backend: str
    view: str
    pictures: Path

    @contextlib.contextmanager
    def open(self, fragment: str = "", refusals: Sequence[int] = (), racing: str | None = None) -> Iterator[Page]:
        with page_of(self.browser, self.url + fragment, self.view, refusals, racing) as page:
            yield page
            self.check_layout(page)

    def check_layout(self, page: Page) -> None:
        """Nothing is wider than the window, and no labels of a chart overlap."""
        assert page.evaluate("document.documentElement.scrollWidth <= innerWidth")
        assert page.locator("dialog").evaluate_all("(all) => all.every((one) => one.scrollWidth <= one.clientWidth)")
        chart_labels(page)

    def picture(self, page: Page, name: str) -> None:
        self.check_layout(page)
        is_documented = name in DOCUMENTED.get(f"{self.backend}-{self.view}", ())
        path = self.pictures / f"{self.backend}-{self.view}-{name}.png"
        if is_documented and os.environ.get("REWRITE"):
            path = IMAGES / f"console-{'phone-' * (self.view == 'phone')}{name}.png"
        page.mouse.move(0, 0)
        page.screenshot(path=path)


SITES = "file-light", "file-dark", "file-phone", "server-light", "kafka-light"


def on_sites(*names: str) -> pytest.MarkDecorator:
    """Run a test on these sites, and with `--release` on all."""
    assert set(names) <= set(SITES)
    params = []
    for name in SITES:
        marks = [pytest.mark.xdist_group(name)]
        if name not in names:
            marks.append(pytest.mark.release)
        params.append(pytest.param(name, marks=marks))
    return pytest.mark.parametrize("site", params, indirect=True)


@pytest.fixture(scope="module")
def site(request: pytest.FixtureRequest, browser: Browser, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Site]:
    backend, view = request.param.split("-")
    directory = tmp_path_factory.mktemp(request.param)
    target = str(directory / "flights.klite")
    with contextlib.ExitStack() as stack:
        if backend == "kafka":
            require("java")
            target = f"kafka://{stack.enter_context(apache_kafka(directory, 1)).bootstrap}"
        store = stack.enter_context(kafkalite.connect(target))
        fill(store, can_schedule=backend != "kafka")
        if backend == "server":
            stack.enter_context(Uploader(store, (directory / "backup").as_uri()))
            target = f"kafka://{stack.enter_context(kafkalite.serve(store, port=0)).bootstrap}"
        stack.enter_context(departing(store))
        yield Site(browser, stack.enter_context(console(target, "--write")), store, backend, view, directory)
        assert backend == "kafka" or store.check().ok


def clipboard(page: Page, label: str) -> str:
    click(page, label)
    expect(page.get_by_label(label)).to_have_text("Copied")
    return str(page.evaluate("navigator.clipboard.readText()"))


# Records


@on_sites("file-light", "kafka-light")
def test_a_search_shows_its_hits_and_survives_a_reload(site: Site) -> None:
    to_honolulu = [value for value in values() if value["dest"] == "HNL"]
    with site.open() as page:
        follow(page, "flights")
        assert "token" not in page.url
        page.get_by_text("100 records.").wait_for()
        click(page, "Load more")
        page.get_by_text("200 records.").wait_for()
        newest = page.locator("td.time").all_inner_texts()
        assert newest == [utc_time(flight[2]).strftime("%F %T.000") for flight in flights()[:-201:-1]]

        enter(page, Text='"dest": "hnl"')
        page.keyboard.press("Enter")
        page.get_by_text(f"{len(to_honolulu)} matches, searched all").wait_for()
        expect(page.locator("td.hit mark")).to_have_text(['"dest":"HNL"'] * len(to_honolulu))
        expect(page.locator("td.hit mark").first).to_be_in_viewport(ratio=1)

        click(page, "Columns")
        for name in "carrier", "origin", "dep_delay":
            page.get_by_label(name, exact=True).check()
        enter(page, From="oldest first")

        page.reload()
        page.get_by_text(f"{len(to_honolulu)} matches").wait_for()
        expect(page.get_by_label("Text", exact=True)).to_have_value('"dest": "hnl"')
        cells = [json.dumps(flight[name]) for flight in to_honolulu for name in ("carrier", "origin", "dep_delay")]
        expect(page.locator("td.cell")).to_have_text(cells)
        if site.view != "phone":
            heights = page.locator("td.hit").evaluate_all("(cells) => cells.map((cell) => cell.offsetHeight)")
            assert max(heights) < TWO_LINES_PX
        site.picture(page, "records")


@on_sites("file-phone")
def test_a_record_is_opened_copied_and_downloaded(site: Site) -> None:
    value, key, _ = next(flight for flight in flights() if flight[1] == b"N14228")
    with site.open("#topics/flights?key=N14228&from=oldest") as page:
        page.get_by_text(f"{sum(flight[1] == key for flight in flights())} matches, searched all").wait_for()

        page.keyboard.press("ArrowDown")
        page.keyboard.press("Enter")
        page.get_by_text("nycflights13").wait_for()
        page.reload()
        expect(page.locator("dialog pre")).to_have_text(["N14228", json.dumps(value, indent=2)])
        expect(page.locator("dialog .json-name")).to_have_text([f'"{name}"' for name in value])
        site.picture(page, "record")

        assert json.loads(clipboard(page, "Copy the value")) == value
        assert clipboard(page, "Copy the key") == "N14228"
        with page.expect_download() as download:
            click(page, "Download the value")
        assert json.loads(download.value.path().read_bytes()) == value

        page.keyboard.press("Escape")
        enter(page, Key="", From="a time (UTC)", Time="2013-01-20T12:00")
        click(page, "Search")
        expect(page.locator("td.time").first).to_have_text("2013-01-20 12:00:00.000")

        enter(page, From="an offset", Offset="1000", Partition="3", Values_as="hexadecimal")
        expect(page.locator("td.offset").first).to_have_text("1000")
        expect(page.locator("td.value").first).to_contain_text(b'{"carrier"'.hex(" "))
        assert set(page.locator("td.partition").all_inner_texts()) == {"3"}


@on_sites("server-light")
def test_following_shows_new_records_that_match(site: Site) -> None:
    with site.open("#topics/departures?text=JFK") as page:
        click(page, "Follow live")
        page.get_by_text(re.compile(r"Following: \d\d+ matches")).wait_for()
        click(page, "Follow live")
        page.get_by_text("Stopped.").wait_for()
        assert {json.loads(cell)["origin"] for cell in page.locator("td.value").all_inner_texts()} == {"JFK"}


# Topics


@on_sites("file-phone", "kafka-light")
def test_the_tabs_of_a_topic(site: Site) -> None:
    ends = site.store.topic("flights").end_offsets()
    with site.open() as page:
        if site.backend == "kafka":
            page.get_by_text("does not report topic sizes").wait_for()
        else:
            expect(row(page, "flights")).to_contain_text("27,004")
        site.picture(page, "topics")

        page.get_by_label("Show internal topics").check()
        row(page, "_schemas").wait_for()
        page.locator("h1").click()
        page.keyboard.press("/")
        page.keyboard.type("FLIGHTS")
        expect(page.locator("td.name").first).to_have_text("flights")

        click(page, "Topic")
        click(page, "Topic ↑")
        page.reload()
        expect(page.locator("td.name").last).to_have_text("flights")

        follow(page, "flights")
        follow(page, "Partitions", ".tabs")
        expect(page.locator("tbody td:nth-child(3)")).to_have_text([str(ends[number]) for number in range(8)])
        site.picture(page, "partitions")

        follow(page, "Groups", ".tabs")
        expect(row(page, "statistics")).to_contain_text(f"{sum(end - end // 2 for end in ends.values()):,}")
        assert row(page, "departure-board").count() == 0

        follow(page, "Schema", ".tabs")
        page.get_by_text("has no subject").wait_for()

        follow(page, "Scheduled", ".tabs")
        page.get_by_text("No records are scheduled").wait_for()

        if site.backend != "kafka":
            follow(page, "Topics", "header")
            follow(page, "boarding-calls")
            follow(page, "Scheduled", ".tabs")
            expect(page.locator("td.key")).to_have_text([(key or b"").decode() for _, key, _ in flights()[:3]])
            site.picture(page, "scheduled")

            site.store.topic("boarding-calls").append(b"mistake", key=b"unwanted", delay=60_000)
            row(page, "unwanted").get_by_role("button", name="Cancel delivery").click()
            click(page, "Remove record")
            expect(page.locator("td.key")).to_have_text([(key or b"").decode() for _, key, _ in flights()[:3]])


@on_sites("file-phone")
def test_a_topic_is_created_and_written(site: Site) -> None:
    store = site.store
    with site.open(refusals=[400, 400]) as page:
        click(page, "Create topic")
        enter(page, Name="flights")
        click(page, "Create")
        page.get_by_text("already exists").wait_for()
        enter(page, Name="gates", Partitions="2", Retention="30 days")
        page.locator("textarea").fill("max.message.bytes = 2048")
        site.picture(page, "create")
        click(page, "Create")
        page.get_by_text("There are no records here").wait_for()
        gates = store.topic("gates", create=False, partitions=2, retention_ms=30 * 86_400_000, max_message_bytes=2048)

        click(page, "Append record")
        enter(page, Key="N14228", Partition="1", Value='{"gate": ')
        click(page, "Add header")
        enter(page, Header_name="source", Header_value="tower")
        click(page, "Append")
        page.get_by_text("not valid JSON").wait_for()
        enter(page, Value='{"gate": "C71"}')
        site.picture(page, "append")
        click(page, "Append")
        page.get_by_text("1 record.").wait_for()
        assert [(record.partition, *record[4:]) for record in gates.read()] == [
            (1, b"N14228", b'{"gate": "C71"}', (("source", b"tower"),))
        ]
        click(page, "Append record")
        enter(page, Key="N14228", Value_format="null (tombstone)")
        click(page, "Append")
        page.get_by_text("this deletes the key N14228").wait_for()
        click(page, "Append tombstone")
        page.get_by_text("2 records.").wait_for()


@on_sites("server-light")
def test_a_topic_is_altered(site: Site) -> None:
    runways = site.store.topic("runways", partitions=2, retention_ms=30 * 86_400_000, max_message_bytes=2048)
    with site.open("#topics/runways", refusals=[400]) as page:
        follow(page, "Settings", ".tabs")
        click(page, "Edit retention.ms")
        enter(page, Value="soon")
        click(page, "Save")
        page.get_by_role("alert").get_by_text("soon").wait_for()
        enter(page, Value="3600000")
        click(page, "Save")
        page.get_by_text("Records older than 1 hour will be deleted").wait_for()
        page.keyboard.press("Enter")  # the focus is on Cancel
        assert runways.settings["retention_ms"] == 30 * 86_400_000
        click(page, "Save")
        page.get_by_text("will be deleted").wait_for()
        click(page, "Change setting")
        expect(row(page, "retention.ms")).to_contain_text("1 hour")
        site.picture(page, "settings")
        click(page, "Edit max.message.bytes")
        page.get_by_role("button", name="Use the default").click()
        click(page, "Save")
        expect(row(page, "max.message.bytes")).not_to_contain_text("changed")
        assert runways.settings["retention_ms"] == 3_600_000

        follow(page, "Partitions", ".tabs")
        click(page, "Add partitions")
        page.get_by_label("New number of partitions").fill("5")
        click(page, "Continue")
        page.get_by_text("from 2 to 5 partitions?").wait_for()
        click(page, "Add partitions")
        expect(page.locator("tbody tr")).to_have_count(5)


@on_sites("file-light")
def test_a_topic_is_deleted_after_its_name_is_typed(site: Site) -> None:
    store = site.store
    store.topic("taxis", partitions=5).append(b"N14228")
    store.admin.alter_offsets("ground-crew", {kafkalite.TopicPartition("taxis", 1): 0})
    with site.open("#topics/taxis", racing="topic") as page:
        expect(page.locator(".tabs a", has_text="Groups")).to_have_text("Groups1")
        click(page, "Delete topic")
        page.get_by_text("1 record in 5 partitions").wait_for()
        page.get_by_text("its offsets in 1 group: ground-crew").wait_for()
        page.get_by_label("to confirm").fill("taxi")
        click(page, "Delete topic")
        page.get_by_text("Type taxis to confirm").wait_for()
        site.picture(page, "delete")
        assert "taxis" in store.topics()
        page.get_by_label("to confirm").fill("taxis")
        click(page, "Delete topic")
        row(page, "flights").wait_for()
        expect(row(page, "taxis")).to_have_count(0)
        assert "taxis" not in store.topics()


@on_sites("server-light")
def test_dead_letters_are_inspected_and_resent_once(site: Site) -> None:
    retries = site.store.topic("retries", value=kafkalite.JSON)
    with site.open("#topics/flights.failed") as page:
        follow(page, "Dead letters", ".tabs")
        page.get_by_role("button", name=f"Resend all {CANCELED}").wait_for()
        page.locator("td.reason").first.click()
        page.get_by_text("_dlq.errors.message").wait_for()
        page.keyboard.press("Escape")

        for index in 0, 2:
            page.get_by_role("checkbox").nth(index).check()
        chosen = [json.loads(page.locator("td.value:last-child").nth(index).inner_text()) for index in (0, 2)]
        site.picture(page, "dead-letters")

        click(page, "Resend 2 selected")
        page.get_by_text("2 records to flights").wait_for()
        enter(page, Send_to_another_topic="retries")
        page.get_by_text("2 records to retries").wait_for()
        click(page, "Resend")
        page.get_by_text("Resent 2 dead letters.").wait_for()
        assert [record.value for record in retries.read()] == chosen

        click(page, f"Resend all {CANCELED - 2}")
        enter(page, Send_to_another_topic="retries")
        click(page, "Resend")
        page.get_by_text("No dead letters are waiting").wait_for()

    canceled = [value for value in values() if value["dep_delay"] is None]
    assert Counter(str(record.value) for record in retries.read()) == Counter(map(str, canceled))


@on_sites("file-phone")
def test_a_dead_letter_shows_its_time_and_traceback(site: Site) -> None:
    traceback = 'Traceback (most recent call last):\n  File "<b>.py", line 1, in <module>\nKeyError: 7'
    headers = {"_dlq.errors.message": b"KeyError: 7", "_dlq.errors.traceback": traceback.encode()}
    site.store.topic("mails.failed", retention_ms=-1).append(b"7", headers=headers, timestamp_ms=1_700_000_000_000)
    with site.open("#topics/mails.failed/dead-letters") as page:
        page.get_by_text("2023-11-14 22:13:20").click()
        assert page.locator("h3:has-text('Traceback') + pre").inner_text() == traceback
        site.picture(page, "traceback")
    site.store.delete_topic("mails.failed")


@on_sites("file-light")
def test_a_topic_says_that_it_deletes_finished_jobs(site: Site) -> None:
    with site.open("#topics/flights") as page:
        page.get_by_text("Retention").wait_for()
        assert page.get_by_text("finished").count() == 0
    if site.backend == "kafka":  # it has no such setting
        return
    site.store.topic("mails", delete_finished=True)
    with site.open("#topics/mails") as page:
        page.get_by_text("This topic deletes finished jobs").wait_for()
        assert page.get_by_text("forever").count() == 0
        site.picture(page, "finished-jobs")
    site.store.delete_topic("mails")


# Groups


@on_sites("file-phone", "kafka-light")
def test_offsets_are_reset_after_a_preview(site: Site) -> None:
    def committed() -> dict[int, int | None]:
        return {
            partition.partition: partition.committed for partition in site.store.admin.groups("billing")[0].partitions
        }

    before = committed()
    since = 1_358_208_000_000  # January 15
    earlier = Counter(record.partition for record in site.store.topic("flights").read() if record.timestamp_ms < since)
    with site.open(refusals=[400], racing="group") as page:
        page.get_by_role("table").wait_for()
        page.keyboard.press("2")
        page.locator("canvas").wait_for()
        site.picture(page, "groups")
        follow(page, "departure-board")
        page.get_by_text("Stable").wait_for()
        page.locator("canvas").wait_for()
        site.picture(page, "group")
        click(page, "Reset offsets")
        click(page, "Preview")
        page.get_by_text("partitions of departure-board?").wait_for()
        click(page, "Reset offsets")
        page.get_by_role("alert").get_by_text("member").wait_for()

        page.goto(page.url.replace("departure-board", "billing"))
        expect(page.locator("dialog")).to_have_count(0)
        click(page, "Reset offsets")
        enter(page, Reset_to="a time (UTC)", Time="2013-01-15T00:00")
        click(page, "Preview")
        expect(page.locator("dialog td b")).to_have_text([str(earlier[number]) for number in range(8)])
        page.get_by_text(f"goes back by {sum(filter(None, before.values())) - earlier.total():,} offsets").wait_for()
        site.picture(page, "reset")
        assert committed() == before
        click(page, "Reset offsets")
        page.get_by_text("Reset 8 partitions of billing.").wait_for()
        assert committed() == earlier
        click(page, "Reset offsets")
        enter(page, Topic="flights", Partition="2", Reset_to="the current offset, shifted")
        page.get_by_label("Shift by").fill("3")
        click(page, "Preview")
        page.get_by_text("skips 3 offsets").wait_for()
        click(page, "Reset offsets")
        page.get_by_text("Reset 1 partition of billing.").wait_for()
        assert committed() == earlier + Counter({2: 3})

        click(page, "Delete group")
        page.get_by_text("offsets in 8 partitions of flights").wait_for()
        click(page, "Delete group")
        row(page, "statistics").wait_for()
        expect(row(page, "billing")).to_have_count(0)


# Schemas, queries and the overview


@on_sites("file-light")
def test_two_versions_of_a_schema_are_compared(site: Site) -> None:
    with site.open("#topics/delays") as page:
        expect(page.locator("td.value").first).to_contain_text('"origin":')
        click(page, "Append record")
        page.get_by_text("This topic has a schema").wait_for()
        click(page, "Cancel")

        follow(page, "Schema", ".tabs")
        page.get_by_text('"unknown"').wait_for()

        follow(page, "Schemas", "header")
        follow(page, "delays-value")
        enter(page, Compare_with="1")
        page.reload()
        expect(page.locator("del")).to_have_text(['"type": "int"'])
        added = '"type": "long" }, { "name": "origin", "type": "string", "default": "unknown"'
        assert Counter(" ".join(page.locator("ins").all_inner_texts()).split()) == Counter(added.split())
        site.picture(page, "schema")

        enter(page, Compare_with="nothing", Version="1")
        page.get_by_text("id 1").wait_for()
        assert [field["type"] for field in json.loads(clipboard(page, "Copy the schema"))["fields"]] == [
            "string",
            "int",
        ]


@on_sites("server-light")
def test_persistent_queries_show_their_lag_and_errors(site: Site) -> None:
    with site.open("#queries") as page:
        expect(row(page, "by_origin")).to_contain_text("27,004")
        expect(row(page, "codes")).to_contain_text("Could not convert")
        expect(row(page, "late")).to_contain_text("not started")
        site.picture(page, "queries")
        row(page, "late").locator("b").click()
        assert clipboard(page, "Copy the SQL") == "CREATE STREAM late AS SELECT * FROM flights WHERE dep_delay > 60"
        click(page, "Drop query")
        page.get_by_text("keeps its records").wait_for()
        click(page, "Drop query")
        expect(page.locator("dialog")).to_have_count(0)
        expect(row(page, "late")).to_have_count(0)
    assert [query["name"] for query in site.store.sql("SHOW QUERIES")] == ["by_origin", "codes"]


@on_sites("file-light", "server-light", "kafka-light")
def test_the_overview(site: Site) -> None:
    with site.open("#overview") as page:
        if site.backend == "kafka":
            page.get_by_text("does not report its disk usage").wait_for()
        else:
            page.get_by_text("There is no continuous backup" if site.backend == "file" else "Not uploaded").wait_for()
            page.get_by_text("The file system has").wait_for()
            expect(page.locator("tbody a").first).to_have_text("flights")
        page.get_by_text("opened the store's files" if site.backend == "file" else "only one broker").wait_for()
        assert "Time (UTC)" in chart_labels(page)
        site.picture(page, "overview")
        if site.backend == "file":
            click(page, "Clean now")
            click(page, "Clean now")
            page.get_by_text("and freed").wait_for()


# SQL


@on_sites("file-phone")
def test_a_chart_has_one_series_per_group(site: Site) -> None:
    with site.open("#sql") as page:
        page.locator("summary", has_text=re.compile("^flights$")).click()
        enter(page, Query="SELECT ")
        page.get_by_role("button", name="dep_delay bigint").click()
        expect(page.get_by_label("Query", exact=True)).to_have_value('SELECT "dep_delay"')

        run_query(
            page,
            "SELECT _timestamp::DATE AS day, origin, round(avg(dep_delay), 1) AS delay\n"
            "FROM flights\nGROUP BY day, origin\nORDER BY day, origin",
        )
        page.get_by_text(
            f"{len({(time // 86_400_000, flight['origin']) for flight, _, time in flights()})} rows."
        ).wait_for()
        expect(page.locator(".u-legend .u-label")).to_have_text(["day", "EWR", "JFK", "LGA"])
        assert {"day", "delay"} <= set(chart_labels(page))
        site.picture(page, "sql")

        enter(page, X_axis="origin", Series="none")
        page.get_by_text("Showing the first 60 of").wait_for()
        page.reload()
        expect(page.get_by_label("Query", exact=True)).to_have_value(re.compile("avg"))
        assert page.locator("tbody tr").count() == 0

        for example in "Records", "Summary", "By hour":
            click(page, example)
            click(page, "Run")
            page.get_by_role("status").get_by_text(re.compile(r"^[\d,]+ rows\.$")).wait_for()
            site.check_layout(page)

        run_query(page, "SELECT nothing FROM flights")
        page.get_by_role("alert").get_by_text("nothing").wait_for()


@on_sites("file-light")
def test_the_default_plot_fits_the_result(site: Site) -> None:
    window = "count(*) AS n FROM flights WINDOW TUMBLING (SIZE 1 DAY, GRACE PERIOD 1 DAY) GROUP BY origin EMIT"
    with site.open("#sql") as page:
        for query, legend in {
            f"SELECT origin, {window} CHANGES": "window_start EWR JFK LGA",
            f"SELECT origin, WINDOWSTART, {window} CHANGES": "WINDOWSTART EWR JFK LGA",
            f"SELECT origin, {window.replace('PERIOD 1 DAY', 'PERIOD 0 DAYS')} FINAL": "window_start EWR JFK LGA",
            f"SELECT {window.replace('GROUP BY origin ', '')} CHANGES": "window_start n",
            "SELECT * FROM flights": "_timestamp distance",
            "SELECT 2013 AS year, day(_timestamp) AS day, count(*) AS n FROM flights GROUP BY ALL": "day n",
            "SELECT hour(_timestamp) AS hour, origin, avg(distance) AS a, count(*) AS n FROM flights GROUP BY ALL": (
                "hour EWR JFK LGA"
            ),
            "SELECT day(_timestamp) AS day, _partition, count(*) FROM flights GROUP BY ALL": "day 0 1 2 3 4 5 6 7",
        }.items():
            run_query(page, query)
            expect(page.locator(".chart:visible .u-label")).to_have_text(legend.split(), ignore_case=True)
            site.check_layout(page)

        run_query(
            page,
            f"SELECT origin, {window.replace('1 DAY, GRACE PERIOD 1 DAY', '1 HOUR, GRACE PERIOD 40 DAYS')} CHANGES",
        )
        hours = sorted({(time, value["origin"]) for value, _, time in flights()})[-1000:]
        latest = Counter(utc_time(time).isoformat(" ") for time, _ in hours)
        until(lambda: Counter(page.locator(".result td:first-child").all_inner_texts()) == latest)

        run_query(page, "SELECT flight, count(*) AS n FROM flights GROUP BY ALL ORDER BY n DESC, flight LIMIT 9")
        counts = Counter(value["flight"] for value in values())
        top = sorted(counts, key=lambda group_key: (-counts[group_key], group_key))[:9]
        expect(page.locator(".bars [role=rowheader]")).to_have_text([str(group_key) for group_key in top])

        run_query(page, "SELECT origin, carrier, count(*) AS n FROM flights GROUP BY ALL ORDER BY ALL")
        pairs = sorted({(value["origin"], value["carrier"]) for value in values()})
        expect(page.locator(".bars [role=rowheader]:nth-child(2)")).to_have_text([carrier for _, carrier in pairs])
        site.picture(page, "sql-groups")


@on_sites("server-light")
def test_a_live_result_updates_in_place(site: Site) -> None:
    counts = Counter(value["origin"] for value in values())
    with site.open("#sql") as page:
        run_query(page, "SELECT origin, count(*) AS flights FROM flights GROUP BY origin EMIT CHANGES")
        for origin, count in counts.items():
            expect(page.locator(".bars > div", has_text=origin)).to_have_text(f"{origin}{count:,}")
        assert page.locator(".bars .track").count() == 3
        assert page.locator("tbody tr").count() == 3
        site.picture(page, "sql-bars")
        run_query(page, "SELECT origin, count(*) AS flights FROM departures GROUP BY origin EMIT CHANGES")
        expect(page.locator("tbody tr")).to_have_count(3)
        order = page.locator("td.cell").all_inner_texts()
        cell = page.locator("td.number").first.element_handle()
        page.wait_for_function("([cell, old]) => cell.innerText !== old", arg=[cell, cell.inner_text()])
        assert cell.evaluate("(one) => one.isConnected")
        assert page.locator("td.cell").all_inner_texts() == order
        click(page, "Stop")
        page.get_by_text("Stopped. 3 rows.").wait_for()


@on_sites("file-light")
def test_a_statement_that_writes_asks_first(site: Site) -> None:
    site.store.topic("drafts").append(b"{}")
    with site.open("#sql") as page:
        for answer in "Cancel", "Run statement":
            assert "drafts" in site.store.topics()
            run_query(page, "DROP STREAM drafts DELETE /* with its records */ TOPIC")
            page.get_by_text("permanently deletes the topic").wait_for()
            click(page, answer)
            expect(page.locator("dialog")).to_have_count(0)
        page.get_by_text("Deleted the topic drafts.").wait_for()
    assert "drafts" not in site.store.topics()


INKED_COLUMNS = """(canvas) => {
  const { data } = canvas.getContext("2d").getImageData(0, 0, canvas.width, canvas.height);
  const inked = new Set();
  for (let at = 0; at < data.length; at += 4) {
    const color = [...data.subarray(at, at + 3)];
    if (data[at + 3] > 200 && Math.max(...color) - Math.min(...color) > 60) inked.add((at / 4) % canvas.width);
  }
  return [...inked].sort((a, b) => a - b);
}"""
SPLIT_NUMBERS = """(cells) => cells.flatMap((cell) => {
  const [walker, split] = [document.createTreeWalker(cell, NodeFilter.SHOW_TEXT), []];
  while (walker.nextNode()) {
    for (const found of walker.currentNode.data.matchAll(/[\\d.]+/g)) {
      const range = new Range();
      range.setStart(walker.currentNode, found.index);
      range.setEnd(walker.currentNode, found.index + found[0].length);
      const lines = new Set([...range.getClientRects()].filter((one) => one.width).map((one) => one.top));
      if (lines.size > 1) split.push(found[0]);
    }
  }
  return split;
})"""


def test_nothing_misleads(browser: Browser, tmp_path: Path) -> None:
    """A line stops where there is no data, numbers are not split, and no bar shows the file system."""
    numbers = [123456.789 + n for n in range(60)]
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("t").append_many([json.dumps(numbers, separators=(",", ":")).encode(), str(numbers).encode()])
        store.topic("t").append(",".join(map(str, numbers)).encode())
    with console(str(tmp_path / "s.klite")) as url, page_of(browser, url + "#topics/t") as page:
        expect(page.locator("td.value")).to_have_count(3)
        for width in 390, 801, 1103:
            page.set_viewport_size({"width": width, "height": 800})
            assert page.locator("td.value").evaluate_all(SPLIT_NUMBERS) == []
        follow(page, "Overview", "nav")
        page.get_by_text("The file system has").wait_for()
        assert page.locator(".track").count() == page.locator("td.bar .track").count()
        follow(page, "SQL", "nav")
        days = "SELECT DATE '2013-01-01' + range::INT AS day, 5 AS n FROM range(300)"
        for condition, pieces in (
            ("true", 1),
            ("range IN (0, 270)", 2),
            ("range NOT BETWEEN 60 AND 240 OR range = 150", 3),
        ):
            run_query(page, f"{days} WHERE {condition}")

            def count_pieces() -> int:
                inked = page.locator(".chart:visible canvas").evaluate(INKED_COLUMNS)
                return sum(column - 1 not in inked for column in inked)

            until(lambda: count_pieces() == pieces)  # noqa: B023


@on_sites("file-phone")
def test_failed_tasks_show_their_tracebacks_and_can_be_retried(site: Site) -> None:
    with site.open("#tasks") as page, contextlib.closing(Tasks(site.store.location)) as app:
        page.get_by_text("This store has no tasks").wait_for()
        if site.backend == "kafka":
            return

        notify = declare(
            app, lambda flight: flight % 40 or throw(OSError(f"no gate for flight {flight}")), "flights.notify"
        )
        results = [notify.enqueue(flight) for flight in range(1, 130)]
        app.run_due()
        expect(page.get_by_label("Statuses")).to_have_text("Failed3Ready0Running0Successful126")
        site.picture(page, "tasks")

        row(page, "OSError: no gate for flight 80").locator("b").click()
        assert "in throw" in clipboard(page, "Copy: Error 1")
        site.picture(page, "task")

        click(page, "Retry task")
        click(page, "Retry 1 task")
        expect(page.locator("dialog")).to_have_count(0)
        assert results[79].status == "READY"

        page.get_by_role("link", name="Ready").click()
        click(page, "Cancel 1 listed")
        click(page, "Cancel 1 task")
        page.get_by_text("There are no ready tasks").wait_for()
        assert results[79].state.is_canceled


@on_sites("server-light")
def test_a_task_shows_what_it_waits_for_and_can_be_canceled_while_it_runs(site: Site) -> None:
    if site.backend == "kafka":
        pytest.skip("tasks need a kafkalite store")

    with contextlib.closing(Tasks(site.store.location)) as app:
        result = declare(app, do_nothing, "flights.export").enqueue()
        with site.open("#tasks") as page:
            dialog = page.locator("dialog")
            page.get_by_role("link", name="Ready").click()
            row(page, "flights.export").locator("b").click()
            expect(dialog).to_contain_text(re.compile(r"waiting for a worker .*'default'"))
            page.keyboard.press("Escape")

            # A member of the share group stands in for the worker's process.
            with site.store.share_group("tasks", ["tasks.queue.default.normal"]) as worker:
                until(lambda: worker.poll(timeout=1))
                lose_worker(app, result)
                page.get_by_role("link", name="Running").click()
                row(page, "flights.export").locator("b").click()
                expect(dialog).to_contain_text("code to return")

                click(page, "Cancel task")
                click(page, "Cancel 1 task")
                expect(dialog).to_have_count(0)
                assert result.status == "RUNNING"
                assert result.state.is_canceled

                row(page, result.state.reason).locator("b").click()
                expect(dialog).to_contain_text("code to stop")
                expect(dialog.get_by_role("button", name="Cancel task")).to_have_count(0)
                site.picture(page, "canceled-task")
                page.keyboard.press("Escape")

            deliver(app, result)
            page.get_by_text("There are no running tasks").wait_for()
            assert result.status == "FAILED"
