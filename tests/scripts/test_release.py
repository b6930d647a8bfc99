"""What `make release` refuses, and what the Debian package's scripts do to a host, here a directory."""

from __future__ import annotations

import json
import os
import subprocess
import sys
from pathlib import Path

import pytest

from coord.hosts.setup import systemd
from scripts import debian_package, release
from scripts.needs import ROOT

LATE_READER = """#!
read -r first < "$0"; echo; read -r _
cat "$(dirname "${first#??}")/../version"
"""
"""Like Python, it finds its files by the path of its interpreter."""


@pytest.mark.parametrize(
    ("heading", "is_ready"),
    [("1.2.3 — 2027-01-31", True), ("1.2.3 — unreleased", False), ("1.2.2 — 2027-01-31", False), ("1.2.3", False)],
)
def test_a_release_needs_its_version_and_a_date_in_the_changelog(heading: str, is_ready: bool) -> None:
    changelog = f"# Changelog\n\n## {heading}\n\n## 1.2.3 — 2026-01-01\n"
    assert bool(release.objection(changelog, "1.2.3")) != is_ready


def test_only_a_trial_is_built_from_an_unreleased_changelog(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "CHANGELOG.md").write_text(f"## {release.__version__} — unreleased\n", encoding="utf-8")
    built = []
    monkeypatch.setattr(release, "ROOT", tmp_path)
    monkeypatch.setattr(release, "release", lambda _, is_trial: built.append(is_trial))
    monkeypatch.setattr(sys, "argv", ["release"])
    with pytest.raises(SystemExit, match="TRIAL=1"):
        release.main()
    sys.argv.append("--trial")
    release.main()
    assert built == [True]


def test_the_readme_has_the_steps_that_a_release_follows() -> None:
    commands, program = release.first_steps((ROOT / "README.md").read_text(encoding="utf-8"))
    assert "\ncoord put greeting hello\ncoord get greeting\n" in commands
    assert "import coord" in program


def test_the_maintainer_has_an_address_only_if_the_builder_gives_one(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(os, "environ", {"EMAIL": "other@example.org"})
    assert debian_package.maintainer() == "Local build <>"
    os.environ.update(DEBFULLNAME="A", DEBEMAIL="a@example.org")
    assert debian_package.maintainer() == "A <a@example.org>"


def dpkg(root: Path, script: str, action: str) -> None:
    subprocess.run(["sh", ROOT / "debian" / script, action], env={**os.environ, "DPKG_ROOT": str(root)}, check=True)


def install(root: Path, version: str) -> None:
    """Install a coord that reads its version only after a line of input. Like dpkg, replace each file by a new one."""
    package = root / "usr/lib/coord/package"
    (package / "bin").mkdir(parents=True, exist_ok=True)
    for name in ("bin/python", "bin/coord", "version"):
        (package / name).unlink(missing_ok=True)
    (package / "bin/python").symlink_to("/bin/sh")
    (package / "version").write_text(version)
    (package / "bin/coord").write_text(LATE_READER)
    (package / "bin/coord").chmod(0o755)
    dpkg(root, "postinst", "configure")


def versions(root: Path) -> list[str]:
    return sorted(path.read_text() for path in root.glob("usr/lib/coord/installed.*/version"))


@pytest.mark.slow
def test_a_process_keeps_the_files_of_its_release_over_upgrades(tmp_path: Path) -> None:
    coord = tmp_path / "usr/lib/coord/current/bin/coord"
    install(tmp_path, "1")
    with subprocess.Popen([coord], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True) as old:
        old.stdout.readline()
        install(tmp_path, "2")
        install(tmp_path, "3")
        assert versions(tmp_path) == ["1", "3"]
        assert subprocess.check_output([coord], input="\n", text=True) == "\n3"
        assert old.communicate("\n")[0] == "1"
    install(tmp_path, "4")
    assert versions(tmp_path) == ["4"]
    assert coord.resolve().parents[1].stat().st_mode == (tmp_path / "usr/lib/coord/package").stat().st_mode


@pytest.mark.slow
def test_a_purge_removes_the_copies_and_nothing_else(tmp_path: Path) -> None:
    kept = [tmp_path / "etc/coord/ca.key", tmp_path / "var/lib/coord/data"]
    for path in kept:
        path.parent.mkdir(parents=True)
        path.touch()
    install(tmp_path, "1")
    dpkg(tmp_path, "prerm", "upgrade")
    assert versions(tmp_path) == ["1"]
    for script, action in (("prerm", "remove"), ("postrm", "remove"), ("postrm", "purge")):
        dpkg(tmp_path, script, action)
    assert [path.name for path in (tmp_path / "usr/lib/coord").iterdir()] == ["package"]
    assert all(path.exists() for path in kept)


def test_init_and_leave_use_the_unit_and_the_path_of_the_package(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls = []
    host = systemd.Systemd(tmp_path)
    script = tmp_path / "usr/bin/coord"
    script.parent.mkdir(parents=True)
    script.touch()
    monkeypatch.setattr(systemd, "_run", lambda *words: calls.append(words[1]))
    monkeypatch.setattr(sys, "prefix", str(tmp_path / "usr/lib/coord/installed.x"))
    ((path, text),) = host.files(Path("/etc/coord/coord.toml"), []).items()
    assert path.name == "10-init.conf"
    assert f"ExecStart={script} serve " in text
    host.stop()
    host.remove()
    assert calls == ["stop", "reset-failed", "disable", "daemon-reload"]


def test_the_package_carries_python_with_its_license_but_neither_pip_nor_cas(tmp_path: Path) -> None:
    prefix = tmp_path / "python"
    (prefix / "conda-meta").mkdir(parents=True)
    for name in ("python", "pip", "ca-certificates", "tzdata"):
        (prefix / name).touch()
        (tmp_path / "cache" / name / "info/licenses").mkdir(parents=True)
        (tmp_path / "cache" / name / "info/licenses/LICENSE").write_text(name)
        record = {"name": name, "version": "1", "files": [name], "link": {"source": str(tmp_path / "cache" / name)}}
        (prefix / f"conda-meta/{name}.json").write_text(json.dumps(record))
    debian_package.keep_only_carried(prefix)
    assert {path.name for path in prefix.iterdir()} == {"conda-meta", "licenses", "python"}
    assert {path.parent.name: path.read_text() for path in prefix.glob("licenses/*/*")} == {"python-1": "python"}


@pytest.mark.parametrize(
    ("fields", "complaint"), [("200000 libc6", "over .* MiB"), ("1000 libc6 (>= 2.34), python3.11", "need python3.11")]
)
def test_a_package_is_refused_if_it_is_large_or_needs_more_of_a_host(
    fields: str, complaint: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(subprocess, "check_output", lambda *_, **__: fields)
    with pytest.raises(SystemExit, match=complaint):
        release.check_package(tmp_path, tmp_path)


def test_a_build_on_debian_says_what_it_lacks(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("SKIPS_FAIL", "1")
    monkeypatch.setattr(release.shutil, "which", lambda name: name == "dh")
    with pytest.raises(SystemExit, match="micromamba"):
        release.release(tmp_path, is_trial=True)
