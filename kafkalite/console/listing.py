"""Filters, sorts and pages a list, so that the browser never receives more than one page of it."""

import math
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
        matches = self.matching(rows, *searched)
        name = self.sort.removeprefix("-")
        if name:
            sortable = [row for row in matches if isinstance(row.get(name), str | int | float)]
            others = [row for row in matches if not isinstance(row.get(name), str | int | float)]
            sortable.sort(key=lambda row: row[name], reverse=self.sort.startswith("-"))
            matches = sortable + others

        pages = max(1, math.ceil(len(matches) / PAGE_ROWS))
        page = min(self.page, pages)
        rows = matches[(page - 1) * PAGE_ROWS : page * PAGE_ROWS]
        return {"rows": rows, "total": len(matches), "page": page, "pages": pages}


FIRST_PAGE: Final = Listing()
