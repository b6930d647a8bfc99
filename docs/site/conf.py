"""Sphinx's settings for `make site`. The source is the whole checkout, so that links work as on a git host."""

from __future__ import annotations

import re
from pathlib import Path
from typing import Any, Final

from docutils import nodes

from coord import __version__

project = "coord"
release = __version__
html_title = f"coord {release}"

extensions = ["myst_parser"]
root_doc = "docs/index"
include_patterns = ["*.md", "bench/*.md", "docs/**.md"]
myst_heading_anchors = 6
smartquotes = False  # they would turn the two hyphens of a flag into a dash
suppress_warnings = ["misc.highlighting_failure"]  # such a block is shown without colours

html_theme = "furo"
html_extra_path = ["root"]
html_static_path = ["static"]
html_css_files = ["manual.css"]
html_favicon = "../../src/coord/ui/icon.svg"
html_search_scorer = str(Path(__file__).with_name("scorer.js"))
html_copy_source = False
html_show_copyright = False
html_use_index = False

_ROW: Final = re.compile(r"^\| \[([^\]]+)\]\(([^)#]+)\.md\)", re.MULTILINE)
"""A row of a table that begins with a link to a page."""
_THOUSANDS: Final = re.compile(r"(?<=\d) (?=\d{3}\b)")
_RANGE: Final = re.compile(r"(?<=\d)–(?=\d)")


def add_navigation(app: Any, name: str, source: list[str]) -> None:
    """Make the navigation from the tables of the two index pages. A git host would show a `toctree` as noise."""
    if name == root_doc:
        for section in source[0].split("\n## ")[1:]:
            entries = [f"{title} <{page}>" for title, page in _ROW.findall(section)]
            source[0] += _toctree(f":caption: {section.splitlines()[0]}", *entries)
    elif name == "docs/internals/README":
        source[0] += _toctree(*(page for _, page in _ROW.findall(source[0]) if page == Path(page).name))


def keep_numbers_whole(app: Any, doctree: nodes.document) -> None:
    """Keep a browser from breaking a line within 10 000 or 0.6–0.9. Code stays as it is, because readers copy it."""
    for text in list(doctree.findall(nodes.Text)):
        whole = _RANGE.sub("–\N{WORD JOINER}", _THOUSANDS.sub("\N{NO-BREAK SPACE}", text))
        if whole != text and not isinstance(text.parent, nodes.literal | nodes.FixedTextElement):
            text.parent.replace(text, nodes.Text(whole))


def _toctree(*lines: str) -> str:
    return "\n".join(["", "```{toctree}", ":hidden:", *lines, "```", ""])


def setup(app: Any) -> None:
    """Sphinx calls this, as it does for an extension."""
    app.connect("source-read", add_navigation)
    app.connect("doctree-read", keep_numbers_whole)
