"""Reads the lists of mutants that no test needs to find."""

from __future__ import annotations

from pathlib import Path

FOLDER = Path("scripts/mutate/harmless")


def read_harmless() -> set[str]:
    """Return the names of mutants, and of whole functions. Raises `ValueError` if one has no reason."""
    names = set()
    for path in FOLDER.glob("*.txt"):
        for entry in filter(None, map(str.strip, path.read_text(encoding="utf-8").split("\n\n"))):
            name, _, reason = entry.partition("\nReason:")
            if not reason.strip():
                raise ValueError(f"{path}: add a line 'Reason: ...' to this entry:\n{entry}")
            names.add(name)
    return names
