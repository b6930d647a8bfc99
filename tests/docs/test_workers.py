"""The page about workers shows the files of the example, which `make lifecycle` runs."""

from __future__ import annotations

import re

import pytest

from tests.docs.test_examples import BLOCK, ROOT, examples, on_asyncio, on_threads
from tests.docs.test_jobs import printed_by

PAGE = (ROOT / "docs/workers.md").read_text(encoding="utf-8")
FILES = {path.name: path.read_text(encoding="utf-8") for path in (ROOT / "examples/shop").iterdir() if path.is_file()}


def test_the_page_shows_each_file_whole_and_they_have_at_most_150_lines():
    blocks = (match["code"] for match in BLOCK.finditer(PAGE))
    assert {named[1]: code for code in blocks if (named := re.match(r"(?:#|--) (\S+)\n", code))} == FILES
    assert sum(text.count("\n") for text in FILES.values()) <= 150


@pytest.mark.slow
@pytest.mark.parametrize("translate", [str, on_asyncio, on_threads])
def test_the_small_program_runs(translate, access):
    code = translate(examples("python", "docs/workers.md")[-1][1]).replace("_sync(lazy=True)", "_sync()")
    assert printed_by(code, access) == "hello world\n"
