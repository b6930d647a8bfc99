"""S42: what people write on a command line and in settings is obeyed, refused, or reported as ignored."""

from __future__ import annotations

from pathlib import Path

import pytest

from coord.cli.command import Command
from coord.cli.global_flags import Settings

from .test_command import commands, coord

WITH_ANY_WORDS = ("coord lock", "coord member remove", "coord queue put-back")


class Connected(Exception):
    """The command has accepted its arguments and tries to connect."""


@pytest.fixture(autouse=True)
def without_a_cluster(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    def connect(*_: object, **__: object) -> None:
        raise Connected

    monkeypatch.setattr(Settings, "client", connect)
    monkeypatch.chdir(tmp_path)


@pytest.mark.parametrize(
    "path", [path for path, command in commands() if isinstance(command, Command) and path not in WITH_ANY_WORDS]
)
def test_extra_arguments_are_refused(path: str) -> None:
    status, stdout, stderr = coord(f"{path.removeprefix('coord ')} 1x! 2x! 3x! 4x! 5x!")
    assert status
    assert stderr.startswith("Error: ") or "5x!" in stdout


@pytest.mark.parametrize(
    "line",
    [
        "watch a b c",
        "watch -i a",
        "user add ann --no-password --new-user-password=two",
        "user add ann:one --new-user-password=two",
        "recover --show one --data-dir=two",
    ],
)
def test_contradictory_arguments_are_refused(line: str) -> None:
    assert coord(line)[0] == 128


@pytest.mark.parametrize(
    ("line", "is_reported"),
    [
        ("version --user=a:secret --user=b:secret", True),
        ("--user=a:secret version --user=b:secret", True),
        ("--user=a:secret version --user=a:secret", False),
        ("--endpoints=a version --endpoints=b --endpoints=c", False),
    ],
)
def test_a_value_that_a_later_one_overrides_is_reported(line: str, is_reported: bool) -> None:
    status, _, stderr = coord(line)
    assert (status, stderr) == (
        0,
        "Warning: --user was given more than once with different values: only the last one is used\n" * is_reported,
    )


@pytest.mark.parametrize("text", ["[name]\nfirst = 1", "name.first = 1", 'name = [["a"]]', "name = 0x" + "f" * 5000])
def test_a_table_as_the_value_of_a_setting_is_refused(text: str) -> None:
    Path("file").write_text(text)
    status, _, stderr = coord("recover --show --config-file=file")
    assert status == 1
    assert "file: name must be a string, a number" in stderr
