"""The page changes nothing that its user has not seen, and shows nothing stale as current. In Chromium."""

from collections.abc import Iterator
from pathlib import Path

import pytest

import kafkalite

pytest.importorskip("playwright", reason="the page needs a browser")

from playwright.sync_api import Browser, Page, expect

from tests.integration.console.kit import click, console, enter, follow, front, page_of, row

pytestmark = pytest.mark.full


@pytest.fixture(scope="module")
def store(tmp_path_factory: pytest.TempPathFactory) -> Iterator[kafkalite.Store]:
    with kafkalite.connect(tmp_path_factory.mktemp("safety") / "s.klite") as store:
        store.topic("orders").append_many([b"1", b"2"])
        store.admin.alter_offsets("billing", {kafkalite.TopicPartition("orders", 0): 2})
        store.topic("retries")
        store.topic("failed").append_many([b"1", b"2", b"3"])
        kafkalite.resend(store, "failed", where=lambda letter: letter.record.offset == 1, to="retries")
        kafkalite.resend(store, "failed", where=lambda letter: letter.record.offset == 2, to="retries")
        yield store


@pytest.fixture(scope="module")
def url(store: kafkalite.Store) -> Iterator[str]:
    with console(store.location, "--write") as url:
        yield url


def assert_second_click_is_ignored(page: Page, name: str) -> None:
    """Send the second half of a double click to a button of the front dialog, however late it comes."""
    button = front(page).get_by_role("button", name=name, exact=True)
    expect(button).to_be_enabled()
    button.hover()

    page.mouse.down(click_count=2)
    page.mouse.up(click_count=2)

    assert page.evaluate("window.submitted") is None
    expect(button).to_be_visible()


def watch_submissions(page: Page) -> None:
    page.evaluate("addEventListener('submit', () => { window.submitted = true; }, true)")


def test_a_double_click_resets_no_offsets(browser: Browser, url: str, store: kafkalite.Store) -> None:
    with page_of(browser, url + "#groups/billing") as page:
        click(page, "Reset offsets")
        click(page, "Preview")
        page.get_by_text("goes back by 2 offsets").wait_for()
        watch_submissions(page)

        assert_second_click_is_ignored(page, "Reset offsets")
        assert_second_click_is_ignored(page, "Cancel")

    assert store.admin.groups("billing")[0].lag == 0


def test_a_double_click_adds_no_partitions(browser: Browser, url: str, store: kafkalite.Store) -> None:
    with page_of(browser, url + "#topics/orders/partitions") as page:
        click(page, "Add partitions")
        click(page, "Continue")
        page.get_by_text("from 1 to 2 partitions?").wait_for()
        watch_submissions(page)

        assert_second_click_is_ignored(page, "Add partitions")

    assert store.topic("orders").partition_count == 1


def test_a_dialog_cannot_be_confirmed_as_it_opens(browser: Browser, url: str) -> None:
    open_and_confirm = """(opener) => {
      opener.click();
      const confirm = document.querySelector("dialog button.danger");
      confirm.click();
      return confirm.disabled;
    }"""
    with page_of(browser, url + "#groups/billing") as page:
        is_running = page.get_by_role("button", name="Delete group").evaluate(open_and_confirm)

    assert not is_running


@pytest.mark.parametrize(
    ("fragment", "action", "warning"),
    [
        ("#topics/failed.skipped", "Delete topic", "dead letters of 'failed' that were skipped"),
        ("#groups/resend-failed", "Delete group", "which dead letters of 'failed' were resent"),
        ("#groups/resend-failed.skipped", "Delete group", "which dead letters of 'failed' were resent"),
    ],
)
def test_deleting_the_state_of_resend_warns(
    browser: Browser, url: str, fragment: str, action: str, warning: str
) -> None:
    with page_of(browser, url + fragment) as page:
        click(page, action)

        expect(page.locator("dialog .alert:visible")).to_contain_text(warning)


def test_resetting_the_group_of_resend_warns(browser: Browser, url: str) -> None:
    with page_of(browser, url + "#groups/resend-failed") as page:
        click(page, "Reset offsets")
        click(page, "Preview")

        expect(page.locator("dialog .alert:visible")).to_contain_text("may be offered and resent again")


@pytest.mark.parametrize(("name", "typed", "sent"), [("forever", "", "-1"), ("typed", "retention.ms=5000", "5000")])
def test_a_new_topic_always_gets_its_retention(browser: Browser, url: str, name: str, typed: str, sent: str) -> None:
    with page_of(browser, url) as page:
        click(page, "Create topic")
        enter(page, Name=name)
        page.locator("textarea").fill(typed)
        with page.expect_response("**/create_topic") as created:
            click(page, "Create")

        assert created.value.ok
        assert f'"settings":{{"retention.ms":"{sent}"}}' in str(created.value.request.post_data)


def test_a_group_is_unknown_while_its_server_is_down(browser: Browser, tmp_path: Path) -> None:
    with kafkalite.connect(tmp_path / "s.klite") as store:
        store.topic("orders")
        store.admin.alter_offsets("billing", {kafkalite.TopicPartition("orders", 0): 0})
        with (
            kafkalite.serve(store, port=0) as server,
            console(f"kafka://{server.bootstrap}") as url,
            page_of(browser, url + "#groups/billing") as page,
        ):
            page.get_by_text("Empty").wait_for()

            server.close()

            expect(page.locator(".summary")).to_contain_text("Unknown")
            expect(page.locator("main .alert")).to_contain_text("These numbers are")
            follow(page, "Groups", "nav")
            expect(row(page, "billing")).to_contain_text("Unknown")

            with kafkalite.serve(store, port=server.port):
                expect(row(page, "billing")).to_contain_text("Empty")
