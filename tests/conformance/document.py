"""Fills the tables of `docs/conformance.md` that come from the rows. `make docs` runs it."""

from __future__ import annotations

import re
from collections import Counter
from pathlib import Path

from .table import ROWS

PAGE = Path(__file__).parents[2] / "docs" / "conformance.md"


def page() -> str:
    """Return the text of the page. The table below a comment `<!-- made from the rows: NAME -->` is replaced."""
    sections = Counter(row.section.partition(" ")[2].lower() for row in ROWS)
    tables = {
        "differences": [("coord", "etcd"), ("---", "---"), *((row.rule, row.differs) for row in ROWS if row.differs)],
        "counts": [("rules about", "number"), ("---", "---"), *sections.items()],
    }
    text = PAGE.read_text(encoding="utf-8")
    for name, rows in tables.items():
        comment = f"<!-- made from the rows: {name} -->\n\n"
        before, after = text.split(comment)
        table = "".join(f"| {left} | {right} |\n" for left, right in rows)
        text = before + comment + table + re.sub(r"\A(\|.*\n)*", "", after)
    return text


if __name__ == "__main__":
    PAGE.write_text(page(), encoding="utf-8")
