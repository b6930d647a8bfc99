"""Makes the pages in `docs/reference/` from the code, one module a page, and renews quoted figures: `make docs`."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from pathlib import Path
from typing import Final

from . import commands, etcd_flags, events, figures, metrics, python, settings

_DOCS: Final = Path(__file__).parents[1]
_REFERENCE: Final = _DOCS / "reference"
_WITH_FIGURES: Final = _DOCS.parent / "README.md", _DOCS / "performance.md", _DOCS / "operations.md"

PAGES: Final[dict[Path, Callable[[], str]]] = {
    _REFERENCE / "python.md": python.page,
    _REFERENCE / "commands.md": commands.page,
    _REFERENCE / "settings.md": settings.page,
    _REFERENCE / "etcd-flags.md": etcd_flags.page,
    _REFERENCE / "metrics.md": metrics.page,
    _REFERENCE / "events.md": events.page,
    **{path: partial(figures.page, path) for path in _WITH_FIGURES},
}
"""Each page, and the function that returns its text."""
