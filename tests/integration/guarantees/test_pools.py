"""The rows of the table that start worker processes. `tests/unit/guarantees` shows that a transaction refuses them."""

import pytest

from tests.unit.contract.kit import blocking_only
from tests.unit.guarantees.kit import Site
from tests.unit.guarantees.promises_kit import after_buffered_sends, try_in_a_full_store, try_rows
from tests.unit.guarantees.table_kit import POOLS

pytestmark = [pytest.mark.full, blocking_only("asyncio has no pools")]


def test_after_buffered_sends(site: Site) -> None:
    try_rows(site, POOLS, after_buffered_sends)


def test_in_a_full_store_behind_stuck_sends(site: Site) -> None:
    try_in_a_full_store(site, POOLS, is_behind_sends=True)
