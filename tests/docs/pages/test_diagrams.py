"""The manual's diagrams are self-contained, and the architecture page names what the code has."""

from __future__ import annotations

import re
import tomllib
from collections.abc import Iterator
from pathlib import Path
from xml.etree import ElementTree as ET

import pytest

from tests.docs.pages.test_pages import PAGES, ROOT

DIAGRAMS = sorted(ROOT.glob("docs/diagrams/*.svg"))
ARCHITECTURE = (ROOT / "docs/architecture.md").read_text(encoding="utf-8")
NODE = ROOT / "src/coord/node"


def drawn(group: ET.Element, parent: str) -> Iterator[tuple[str, str, str]]:
    """Yield the parent, name and file of each task in the nested groups. Only actors have a file."""
    for box in group.findall("{*}g"):
        if name := box.findtext("{*}text[@class='name']"):
            notes = ["".join(note.itertext()) for note in box.findall("{*}text[@class='note']")]
            yield parent, name, next((note for note in notes if note.endswith(".py")), "")
            yield from drawn(box, name)


def test_the_tree_of_actors_has_the_names_and_the_files_of_the_code() -> None:
    tasks = list(drawn(ET.parse(ROOT / "docs/diagrams/actors.svg").getroot(), "process"))
    files = {name: file for _, name, file in tasks if file}
    assert files.keys() == set(re.findall(r"(\w[\w ]*?) +an actor$", ARCHITECTURE, re.MULTILINE))
    for name, file in files.items():
        assert re.search(rf"^class {name.title().replace(' ', '')}\b", (NODE / file).read_text(encoding="utf-8"), re.M)
    starts_children = {
        "process": "startup/start.py",
        "node": "node.py",
        "election": "election.py",
        "leader": "election.py",
        "peers": "peers/links.py",
    }
    for parent, name, _ in tasks:
        assert f'name="{name}")' in (NODE / starts_children[parent]).read_text(encoding="utf-8"), (parent, name)


def test_the_table_of_libraries_has_every_dependency() -> None:
    required = tomllib.loads((ROOT / "pyproject.toml").read_text(encoding="utf-8"))["project"]["dependencies"]
    _, _, *cells = re.findall(r"^\| (.+?) \|", ARCHITECTURE.partition("## Libraries")[2], re.MULTILINE)
    assert sorted(", ".join(cells).split(", ")) == sorted(re.split(r"[<>=]", one)[0] for one in required)


@pytest.mark.parametrize("path", DIAGRAMS, ids=lambda path: path.name)
def test_a_diagram_has_its_own_background_loads_nothing_and_is_shown_with_an_alt_text(path: Path) -> None:
    assert ET.parse(path).find("{*}rect[@class='page']") is not None, "its text must be readable on any page"
    assert not re.search(r"href|@import|url\((?!#)", path.read_text(encoding="utf-8"))
    image = re.compile(rf"!\[[^\]]+\]\((?:\.\./)?diagrams/{path.name}\)")
    assert any(image.search(page.read_text(encoding="utf-8")) for page in PAGES)
