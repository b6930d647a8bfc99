"""An archive or a compressed file is refused by its format, with advice on how to unpack it."""

from __future__ import annotations

import bz2
import gzip
import io
import lzma
import tarfile
import zipfile
from collections.abc import Callable
from pathlib import Path

import pytest

from bench.launcher import free_port
from tests.cli.runners import clean_environ, run_here

LINE = b'{"key":"a","value":"b"}\n'
NAME = "my keys"
COMPRESSORS = [
    pytest.param(gzip.compress, "gzip", "gunzip <", id="gzip"),
    pytest.param(lzma.compress, "xz", "xzcat", id="xz"),
    pytest.param(bz2.compress, "bzip2", "bzcat", id="bzip2"),
]
Pack = Callable[[bytes], bytes]


def as_tar(data: bytes) -> bytes:
    packed = io.BytesIO()
    member = tarfile.TarInfo("keys")
    member.size = len(data)
    with tarfile.open(fileobj=packed, mode="w") as archive:
        archive.addfile(member, io.BytesIO(data))
    return packed.getvalue()


def as_zip(data: bytes) -> bytes:
    packed = io.BytesIO()
    with zipfile.ZipFile(packed, "w") as archive:
        archive.writestr("keys", data)
    return packed.getvalue()


@pytest.fixture(autouse=True)
def in_empty_directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.chdir(tmp_path)


def refusal(command: str, data: bytes) -> tuple[int, list[str]]:
    """Run `command` on a file that contains `data`. Return the exit status and the lines of the error."""
    Path(NAME).write_bytes(data)
    environ = clean_environ(COORD_ENDPOINTS=f"127.0.0.1:{free_port()}")
    status, output, error = run_here([*command.split(), NAME], environ)
    assert output == b""
    return status, error.decode().splitlines()


@pytest.mark.parametrize(("pack", "kind", "command"), [(as_zip, "zip", "unzip"), (as_tar, "tar", "tar -xf")])
def test_an_archive_must_be_unpacked_first(pack: Pack, kind: str, command: str) -> None:
    hint = f"unpack it first: {command} 'my keys'"
    error = f"Error: cannot import my keys, because it is a {kind} archive: nothing was written"
    assert refusal("import", pack(LINE)) == (3, [error, hint])
    error = f"Error: my keys is not a snapshot: it is a {kind} archive"
    assert refusal("snapshot verify", pack(LINE)) == (1, [error, hint])


@pytest.mark.parametrize(("compress", "kind", "command"), COMPRESSORS)
def test_an_import_names_the_compression(compress: Pack, kind: str, command: str) -> None:
    error = f"Error: cannot import my keys, because it is compressed by {kind}: nothing was written"
    hint = f"unpack it first: tar -xf 'my keys' if it holds a tar archive, or else {command} 'my keys' > UNPACKED"
    assert refusal("import", compress(LINE)) == (3, [error, hint])


@pytest.mark.parametrize(("compress", "kind", "command"), COMPRESSORS)
def test_the_advice_to_verify_covers_a_compressed_tar_archive(compress: Pack, kind: str, command: str) -> None:
    error = f"Error: my keys is not a snapshot: it is compressed by {kind}"
    pipe = f"{command} 'my keys' | coord snapshot verify -"
    hint = f"unpack it first: tar -xf 'my keys' if it holds a tar archive, or else {pipe}"
    assert refusal("snapshot verify", compress(as_tar(LINE))) == (1, [error, hint])


@pytest.mark.parametrize(
    ("data", "hint"),
    [
        (LINE, "to import these keys, run: coord import 'my keys'"),
        (
            b"age-encryption.org/v1\n",
            "decrypt it first, for example: age -d -i KEY 'my keys' | coord snapshot verify -",
        ),
    ],
)
def test_the_advice_for_other_files_quotes_the_name_too(data: bytes, hint: str) -> None:
    status, lines = refusal("snapshot verify", data)
    assert (status, lines[1:]) == (1, [hint])
