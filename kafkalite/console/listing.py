"""Filters, sorts and pages a list, so that the browser never receives more than one page of it."""

from collections.abc import Iterable
from typing import Annotated, Any, Final

import msgspec

PAGE_ROWS: Final = 50

Row = dict[str, Any]


class Listing(msgspec.Struct, frozen=True):
    """The part of a list that the user asked for."""

    search: str = ""
    """A case-insensitive substring."""
    sort: str = ""
    """The field to sort by. With a leading `-`, the order is descending."""
    page: Annotated[int, msgspec.Meta(ge=1)] = 1

    def matching(self, rows: Iterable[Row], *searched: str) -> list[Row]:
        """Return the rows that have the search text in one of these fields."""
        needle = self.search.lower()
        if not needle or not searched:
            return list(rows)
        return [row for row in rows if any(needle in (row[name] or "").lower() for name in searched)]

    def page_of(self, rows: Iterable[Row], *searched: str) -> Row:
        """Return a page of the matching rows. Rows without a value to sort by come last."""
        found, name = self.matching(rows, *searched), self.sort.removeprefix("-")
        if name:
            known = [row for row in found if isinstance(row.get(name), str | int | float)]
            known.sort(key=lambda row: row[name], reverse=name != self.sort)
            found = known + [row for row in found if not isinstance(row.get(name), str | int | float)]
        pages = max(1, -(-len(found) // PAGE_ROWS))
        page = min(self.page, pages)
        rows = found[(page - 1) * PAGE_ROWS : page * PAGE_ROWS]
        return {"rows": rows, "total": len(found), "page": page, "pages": pages}


FIRST_PAGE: Final = Listing()
