"""What `save` makes of the values that the timer takes from its environment file."""

from __future__ import annotations

import pytest

from coord.cli.commands.backups.snapshot.destination import destination_of
from coord.cli.commands.backups.snapshot.save import save
from coord.cli.flags import parse
from coord.command_base.errors import CommandError
from coord.copying.bucket.url import BucketUrl


def read(*words: str) -> tuple[BucketUrl | None, int]:
    return destination_of(parse(words, save.flags))


@pytest.mark.parametrize(("text", "keep"), [("030", 30), ("08", 8), ("1", 1), ("0x10", 16)])
def test_a_leading_zero_does_not_lower_keep(text: str, keep: int, capsys: pytest.CaptureFixture[str]) -> None:
    assert read("s3://vault/c/", f"--keep={text}") == (BucketUrl("s3", "vault", "c/"), keep)
    assert not capsys.readouterr().err


@pytest.mark.parametrize("url", ["", " "])
def test_a_missing_url_is_named(url: str) -> None:
    with pytest.raises(CommandError, match="is empty") as refusal:
        read(url, "--keep=7")
    assert "BACKUP_URL" in refusal.value.hint


@pytest.mark.parametrize(
    "url", ["s3://b/c/ # note", "s3://b/c/# note", "s3://b\t#note", "# note", "s3://b/ # http://a/"]
)
def test_a_comment_after_the_url_is_named(url: str) -> None:
    with pytest.raises(CommandError, match="appears to contain a comment"):
        read(url, "--keep=7")


def test_a_valid_url_that_looks_like_a_comment_still_works(capsys: pytest.CaptureFixture[str]) -> None:
    assert read("backup #1") == (None, 0)
    assert not capsys.readouterr().err
    assert read("s3://b/c/ # was d/", "--keep=7") == (BucketUrl("s3", "b", "c/ # was d/"), 7)
    assert capsys.readouterr().err.startswith("Warning: '#'")
