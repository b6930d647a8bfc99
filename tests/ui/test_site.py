"""The settings of `make site`, tried on a small manual: what fails the build, and what a browser loads."""

from __future__ import annotations

import subprocess
import sys
from pathlib import Path
from urllib.parse import urlsplit

from playwright.sync_api import Browser, expect

from tests.docs.test_examples import ROOT
from tests.ui.harness import page_at, users_site

MANUAL = {
    "README.md": "# coord\n\nSee [the TTL](docs/locks.md#the-ttl), and [the license](LICENSE).\n",
    "LICENSE": "free\n",
    "docs/index.md": "# Manual\n\n## Start\n\n| page |\n| --- |\n| [Overview](../README.md) |\n| [Locks](locks.md) |\n",
    "docs/locks.md": "# Locks\n\n## The TTL\n\nA semaphore has one too, for 1–10 000 holders or `1 000`.\n",
}


def build(directory: Path, pages: dict[str, str]) -> subprocess.CompletedProcess[str]:
    """Run Sphinx with the flags of the Makefile."""
    for name, text in pages.items():
        (directory / name).parent.mkdir(exist_ok=True)
        (directory / name).write_text(text, encoding="utf-8")
    flags = (ROOT / "Makefile").read_text(encoding="utf-8").partition(" -m sphinx ")[2].splitlines()[0]
    command = [sys.executable, "-m", "sphinx", *flags.replace("docs/site", str(ROOT / "docs/site")).split()]
    return subprocess.run(command, cwd=directory, capture_output=True, text=True, check=False)


def test_a_broken_link_or_anchor_and_a_page_outside_the_navigation_fail_the_build(tmp_path: Path) -> None:
    links = "\n[a](no-page.md), [b](#no-anchor), [c](../README.md#no-heading), [d](../no-file.toml)\n"
    built = build(tmp_path, MANUAL | {"docs/locks.md": MANUAL["docs/locks.md"] + links, "docs/unlisted.md": "# New\n"})
    assert built.returncode != 0
    for name in ("no-page", "no-anchor", "no-heading", "no-file", "unlisted"):
        assert name in built.stderr


def test_navigation_and_search_work_and_load_nothing_from_other_hosts(browser: Browser, tmp_path: Path) -> None:
    built = build(tmp_path, MANUAL)
    assert (built.returncode, built.stderr) == (0, "")
    html = (tmp_path / "build/site/docs/locks.html").read_text(encoding="utf-8")
    assert html.count("\N{NO-BREAK SPACE}000") == html.count("1–\N{WORD JOINER}10\N{NO-BREAK SPACE}000") == 1
    hosts = set()
    with users_site(tmp_path) as origin, page_at(browser, "about:blank") as page:
        page.on("request", lambda request: hosts.add(urlsplit(request.url).netloc))
        page.goto(f"{origin}/build/site/")
        page.locator(".sidebar-tree").get_by_role("link", name="Overview").click()
        page.get_by_role("link", name="the TTL").click()
        expect(page.locator(":target")).to_contain_text("The TTL")
        page.get_by_placeholder("Search").fill("semaphore")
        page.keyboard.press("Enter")
        expect(page.locator("ul.search a")).to_have_text(["Locks"])
    assert hosts == {urlsplit(origin).netloc}
