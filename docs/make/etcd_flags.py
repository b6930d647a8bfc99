"""The page that says what `coord etcd` does with each flag of etcd."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from typing import Final

from coord.config.etcd.flags import REFUSED, SAME, TRANSLATED, WITHOUT_EFFECT

from .markdown import prose, table

OPENING: Final = """# The flags of etcd

What [`coord etcd`](../from-etcd.md#run-coord-in-etcds-place) does with each flag of etcd 3.4 to 3.7.
Each may also have the prefix `experimental-`. `make docs` writes this page from the code.
"""


def _flags(names: Iterable[str]) -> str:
    return ", ".join(f"`--{name}`" for name in names)


def _grouped(texts: Mapping[str, str], title: str) -> str:
    rows = [
        (_flags(name for name in texts if texts[name] == text), prose(text)) for text in dict.fromkeys(texts.values())
    ]
    return table(("flags", title), rows)


def page() -> str:
    """Return the text of the page."""
    parts = [
        OPENING.rstrip(),
        "## Translated",
        f"These flags set the [settings](settings.md) of the same name: {_flags(sorted(SAME))}.",
        _grouped(TRANSLATED, "translation"),
        "## Accepted without effect",
        "The event `config.settings.ignored` lists which of these flags a node was given.",
        _grouped(WITHOUT_EFFECT, "because"),
        "## Refused",
        "A node refuses these flags unless their value is empty, `false` or `off`.",
        _grouped({name: refusal.why for name, refusal in REFUSED.items()}, "because"),
    ]
    return "\n\n".join(parts) + "\n"
