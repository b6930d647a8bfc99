"""No example keeps data below the name of a lock, where etcd's clients would take it for a waiter."""

from __future__ import annotations

import re
from pathlib import Path

ROOT = Path(__file__).parents[3]
LOCK = re.compile(r"""(?:lock|lead|elected|semaphore)\(f?b?["']([^"']+)["']|coord (?:lock|elect) ([\w/-]+)""")
PUT = re.compile(r"""(?:put|update|increment)\(f?b?["']([^"']+)["']|\bput ([\w/-]+)""", re.IGNORECASE)


def test_no_example_writes_below_the_name_of_its_lock() -> None:
    pages = [ROOT / "README.md", *(ROOT / "docs").rglob("*.md")]
    blocks = [block for page in pages for block in page.read_text(encoding="utf-8").split("```")[1::2]]
    programs = [path.read_text(encoding="utf-8") for path in (ROOT / "examples").glob("*/*.py")]
    below = [
        key
        for example in blocks + programs
        for name in map("".join, LOCK.findall(example))
        for key in map("".join, PUT.findall(example))
        if key.startswith(f"{name}/")
    ]
    assert below == []
