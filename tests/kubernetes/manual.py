"""The commands and files of docs/kubernetes.md and its reference, so that the steps do what a reader does."""

from __future__ import annotations

import re
from pathlib import Path
from textwrap import dedent

from .images import IMAGE
from .shell import ROOT, RUN, sh

HOME = RUN / "reader"
"""Where the reader keeps files. It has the chart, as a checkout has."""


def blocks(section: str, language: str = "sh") -> list[str]:
    page = "".join((ROOT / name).read_text() for name in ("docs/kubernetes.md", "docs/reference/kubernetes.md"))
    page = page.replace("YOUR-REGISTRY/coord:YOUR-TAG", IMAGE)
    text = re.split(r"\n##+ ", page.split(f"## {section}\n")[1])[0]
    return [dedent(block) for block in re.findall(rf"```{language}\n(.*?) *```", text, re.DOTALL)]


def home() -> Path:
    """Return the directory with the chart, and with the manual's values.yaml, which has the team `shop`."""
    sh(f"mkdir -p {HOME}; ln -sfn {ROOT}/configs {HOME}/configs")
    (HOME / "values.yaml").write_text(blocks("Give a team access", "yaml")[0])
    return HOME


def run(script: str) -> str:
    return sh(f"cd {home()}\n{script}")
