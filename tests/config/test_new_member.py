"""A new member starts only where its config file clearly puts it."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from coord.config import load, read_file
from coord.config.loading import check_place_of_new_member
from coord.errors import ConfigError
from tests.cli.runners import clean_environ, run_here

UNIT = (Path(__file__).parents[2] / "configs" / "coord.service").read_text(encoding="utf-8")
RELATIVE = 'data-dir = "data"'
ABSENT = 'name = "n1"'


@pytest.fixture(autouse=True)
def elsewhere(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("home", "coord"):
        (tmp_path / name).mkdir()
    monkeypatch.chdir(tmp_path / "coord")


def check(text: str, flags: dict[str, str] | None = None, **environ: str) -> None:
    Path("../home/coord.toml").write_text(text)
    check_place_of_new_member(load({"config-file": "../home/coord.toml", **(flags or {})}, environ, read_file), environ)


@pytest.mark.parametrize(("text", "directory"), [(RELATIVE, "data"), (ABSENT, "coord.data")])
def test_another_directory_is_refused_unless_it_has_the_member(text: str, directory: str) -> None:
    Path(directory).mkdir()
    with pytest.raises(ConfigError, match=f"coord/{directory}, .*home/{directory} .* absolute path"):
        check(text, STATE_DIRECTORY=str(Path("../home").resolve()))
    Path(directory, "identity").touch()
    check(text)


@pytest.mark.parametrize("text", [RELATIVE, ABSENT])
def test_flags_variables_and_the_directory_of_the_file_pass(text: str, monkeypatch: pytest.MonkeyPatch) -> None:
    check(text, {"data-dir": "data"})
    check(text, COORD_DATA_DIR="data")
    check_place_of_new_member(load({}, {}, read_file), {})
    Path("link").symlink_to("../home")
    monkeypatch.chdir("link")
    check(text)


def test_a_path_that_means_the_same_from_both_directories_passes(tmp_path: Path) -> None:
    check(f'data-dir = "{tmp_path}/data"')
    check('data-dir = "../data"')


def test_the_shipped_unit_starts_a_new_member_without_a_data_dir(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", UNIT.replace("%S", str(tmp_path))))
    monkeypatch.chdir(unit["WorkingDirectory"])
    check(ABSENT, STATE_DIRECTORY=":".join(str(tmp_path / name) for name in unit["StateDirectory"].split()))


def test_serve_refuses_before_it_creates_anything() -> None:
    Path("../home/coord.toml").write_text(RELATIVE)
    status, _, errors = run_here(["serve", "--config-file=../home/coord.toml"], clean_environ())
    assert (status, b"relative data-dir" in errors, list(Path().iterdir())) == (1, True, [])
