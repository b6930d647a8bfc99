"""Makes the pages in `docs/reference/` from the code, one module a page: `make docs`."""

from __future__ import annotations

from collections.abc import Callable
from pathlib import Path
from typing import Final

from . import commands, etcd_flags, events, metrics, python, settings

_REFERENCE: Final = Path(__file__).parents[1] / "reference"

PAGES: Final[dict[Path, Callable[[], str]]] = {
    _REFERENCE / "python.md": python.page,
    _REFERENCE / "commands.md": commands.page,
    _REFERENCE / "settings.md": settings.page,
    _REFERENCE / "etcd-flags.md": etcd_flags.page,
    _REFERENCE / "metrics.md": metrics.page,
    _REFERENCE / "events.md": events.page,
}
"""Each page, and the function that returns its text."""
