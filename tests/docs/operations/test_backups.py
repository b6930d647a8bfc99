"""The page about backups: its commands undo a mistake, for some keys or for all."""

from __future__ import annotations

from pathlib import Path

import pytest

from tests.docs.operations.test_operations import SERVE
from tests.docs.test_walkthrough import BLOCK, SECTION, Shell

PAGE = Path(__file__).parents[3] / "docs" / "backups.md"


@pytest.mark.slow
def test_a_restore_goes_back_to_the_moment_before_a_mistake(shell: Shell) -> None:
    sections = SECTION.split(PAGE.read_text(encoding="utf-8"))
    start, wait, restore = BLOCK.findall(sections[sections.index("Go back to any moment") + 1])
    assert "Snapshot saved at daily.snapshot: revision 2" in shell.run(start)
    assert shell.run(wait) == "1\n"
    said = shell.run(restore)
    assert "The archive was replayed up to revision 3, written at 20" in said
    assert said.endswith("greeting\ngood morning\n")


@pytest.mark.slow
@pytest.mark.nightly
def test_a_prefix_comes_back_and_other_keys_stay(shell: Shell) -> None:
    sections = SECTION.split(PAGE.read_text(encoding="utf-8"))
    export, imports = BLOCK.findall(sections[sections.index("Get keys back from a backup") + 1])
    shell.run(SERVE)
    shell.run("coord put shop/cfg/a kept; coord put other old; coord snapshot save coord.snapshot")
    shell.run("coord del --prefix shop/; coord put other new; real=$COORD_ENDPOINTS; unset COORD_ENDPOINTS")
    shell.run(BLOCK.findall(sections[sections.index("Practise a restore") + 1])[0])
    shell.run(export)
    shell.run(f"export COORD_ENDPOINTS=$real\n{imports}")
    assert shell.run("coord get --prefix ''") == "other\nnew\nshop/cfg/a\nkept\n"
