"""The browser of the console's tests."""

from collections.abc import Iterator
from typing import Any

import pytest

from tests.conftest import require


@pytest.fixture(scope="module")
def browser() -> Iterator[Any]:
    require("chromium")
    api = pytest.importorskip("playwright.sync_api", reason="the page needs a browser")
    api.expect.set_options(timeout=60_000)
    with api.sync_playwright() as playwright:
        chromium = playwright.chromium.launch(executable_path="/usr/bin/chromium", args=["--no-sandbox"])
        yield chromium
        chromium.close()
