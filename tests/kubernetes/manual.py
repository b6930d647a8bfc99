"""The commands and files of docs/kubernetes.md, so that the steps do what a reader does."""

from __future__ import annotations

import re
from textwrap import dedent

from .images import IMAGE
from .shell import ROOT, RUN, sh

HOME = RUN / "reader"
"""Where the reader keeps files. It has the chart, as a checkout has."""


def blocks(section: str, language: str = "sh") -> list[str]:
    page = (ROOT / "docs/kubernetes.md").read_text().replace("YOUR-REGISTRY/coord:YOUR-TAG", IMAGE)
    text = re.split(r"\n##+ ", page.split(f"## {section}\n")[1])[0]
    return [dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", text, re.DOTALL)]


def run(script: str) -> str:
    """Run commands beside the manual's values.yaml, which has the team `shop`."""
    HOME.mkdir(exist_ok=True)
    (HOME / "values.yaml").write_text(blocks("Give a team access", "yaml")[0])
    return sh(f"cd {HOME}; ln -sfn {ROOT}/configs configs\n{script}")
