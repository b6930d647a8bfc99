"""The first commands of `docs/install.md` work, and `coord init` gives the same ones."""

from __future__ import annotations

import os
import re
import subprocess
import sys
from pathlib import Path

import pytest

from coord.command_base.errors import CommandError
from coord.hosts.setup import systemd
from scripts.needs import DOWNLOAD, ROOT
from scripts.release import try_out
from tests.docs.test_examples import examples

PAGE = "docs/install.md"
RELEASE_2_0 = "4a0dd4fe1b1eacc9525e034cac6af794efc045b6"
FOR_PROGRAM, FOR_HOST, *OTHERS = (re.sub(r" +# .*", "", code) for _, code in examples("sh", PAGE))


def hint_of_init(root: Path, monkeypatch: pytest.MonkeyPatch, *, python: str, data: str) -> str:
    """Return why `coord init` refuses a coord in /opt/coord with that Python, or an empty text."""
    (root / "run/systemd/system").mkdir(parents=True, exist_ok=True)
    with monkeypatch.context() as patch:
        patch.setattr(os, "geteuid", lambda: 0)
        patch.setattr(systemd, "__file__", "/opt/coord/systemd.py")
        patch.setattr(systemd, "sys", type("Sys", (), {"prefix": "/opt/coord", "executable": python}))
        try:
            systemd.Systemd(root).check([Path(data)])
        except CommandError as error:
            return error.hint
    return ""


def test_init_accepts_the_python_of_the_page_and_cures_that_of_plain_uv(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    of_page = f"{re.findall(r'UV_PYTHON_INSTALL_DIR=(\S+)', FOR_HOST)[0]}/cpython/bin/python"
    assert not hint_of_init(tmp_path, monkeypatch, python=of_page, data="/srv/coord")
    assert "uv" not in hint_of_init(tmp_path, monkeypatch, python=of_page, data="/home/coord")
    hint = hint_of_init(tmp_path, monkeypatch, python="/root/.local/share/uv/python/bin/python", data="/srv/coord")
    assert re.findall(r"'((?:export|uv) .*?)'", hint) == FOR_HOST.splitlines()[:3]


def test_uv_gets_the_required_python_and_compiles_what_it_installs() -> None:
    version = (ROOT / ".python-version").read_text().strip()
    for commands in (FOR_PROGRAM, FOR_HOST):
        assert set(re.findall(r"3\.\d+", commands)) == {version}
        assert all("--compile-bytecode" in line for line in re.findall(r"uv \w+ install.*", commands))


def test_older_programs_are_sent_to_release_2_0() -> None:
    assert re.findall(r"@([0-9a-f]{40})", "".join(OTHERS)) == [RELEASE_2_0]


@pytest.mark.slow
@pytest.mark.nightly
@pytest.mark.limit(1800)  # an older system compiles orjson
@pytest.mark.parametrize(
    ("commands", "prefix"),
    [(FOR_PROGRAM, ".venv"), (f"uv build --wheel --out-dir . /path/to/checkout\n{FOR_HOST}", "opt/coord")],
    ids=["program", "host"],
)
def test_the_first_commands_give_a_compiled_coord_that_follows_the_readme(
    commands: str, prefix: str, tmp_path: Path
) -> None:
    tools = tmp_path / "tools"
    subprocess.run([DOWNLOAD, sys.executable, "-m", "pip", "install", "--quiet", "--target", tools, "uv"], check=True)
    # uv downloads Python from no package registry, so it gets the one that runs the tests.
    script = re.sub(r"uv python install.*", "", commands)
    script = re.sub(r"/opt/|/usr/local/bin/", lambda found: f"{tmp_path}{found[0]}", script)
    (tmp_path / "usr/local/bin").mkdir(parents=True)
    path = os.pathsep.join([str(tools / "bin"), f"{sys.base_prefix}/bin", os.environ["PATH"]])
    environ = {**os.environ, "PATH": path, "UV_PYTHON_DOWNLOADS": "never"}
    environ.pop("VIRTUAL_ENV", None)
    subprocess.run(["sh", "-ec", script.replace("/path/to/checkout", str(ROOT))], cwd=tmp_path, env=environ, check=True)
    assert any((tmp_path / prefix).glob("lib/*/site-packages/coord/server/__pycache__/main.*.pyc"))
    try_out(tmp_path / prefix, tmp_path)
