"""Fills the table of `docs/reference/conformance.md` that comes from the rows. `make docs` runs it."""

from __future__ import annotations

import re
from pathlib import Path

from tests.conformance.table import ROWS

PAGE = Path(__file__).parents[2] / "docs" / "reference" / "conformance.md"


def page() -> str:
    """Return the text of the page, with a new table below the comment."""
    rows = [("coord", "etcd"), ("---", "---"), *((row.rule, row.differs) for row in ROWS if row.differs)]
    comment = "<!-- made from the rows: differences -->\n\n"
    before, after = PAGE.read_text(encoding="utf-8").split(comment)
    table = "".join(f"| {left} | {right} |\n" for left, right in rows)
    return before + comment + table + re.sub(r"\A(\|.*\n)*", "", after)


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
