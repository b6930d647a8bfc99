"""Configuration files in the encodings and line endings that editors produce."""

from __future__ import annotations

import codecs
from pathlib import Path

import pytest

from coord.config import ServeConfig, load
from coord.errors import ConfigError
from coord.files.text_file import decode_text, parse_toml

TEXT = 'name = "n1 "\nelection-timeout = "2s "\ninitial-cluster-token = "Zürich"  \nlog-level = "INFO"\n'


def read(data: bytes) -> ServeConfig:
    return load({"config-file": "coord.toml"}, {}, lambda path: decode_text(data))


@pytest.mark.parametrize(
    "data",
    [
        TEXT.encode(),
        codecs.BOM_UTF8 + TEXT.encode(),
        TEXT.encode("utf-16"),
        codecs.BOM_UTF16_BE + TEXT.encode("utf-16-be"),
        TEXT.replace("\n", "\r\n").encode(),
        TEXT.replace("\n", "\r").encode(),
        codecs.BOM_UTF8 + TEXT.replace("\n", "\r\n").encode(),
    ],
    ids=["plain", "mark", "utf-16", "utf-16-be", "crlf", "cr", "windows"],
)
def test_encoding_and_line_endings_do_not_change_the_config(data: bytes) -> None:
    config = read(data)
    assert (config.name, config.election_timeout_ms) == ("n1", 2000)
    assert (config.initial_cluster_token, config.log_level) == ("Zürich", "info")


@pytest.mark.parametrize(
    ("data", "message"),
    [
        (TEXT.encode("cp1252"), "line 3 is not valid UTF-8; save the file as UTF-8"),
        ("name = 'n1'\n".encode("utf-16-le"), "save the file as UTF-8"),
        ("# “fine”\nname = “n1”\n".encode(), r"TOML: .* \(at line 2, column 8\), at the character '\\u201c'$"),
        ("name\u00a0= 'n1'\n".encode(), r"not valid TOML: .* \(at line 1, column 5\), at the character '\\xa0'$"),
        (b"name = n1\n", r"not valid TOML: .* \(at line 1, column 8\)$"),
        (b"name =\n", r"not valid TOML: .* \(at line 1, column 7\)$"),
        (b'data-dir = "/var/lib/coord "\n', "without leading or trailing whitespace"),
        (b"election-timeout = 5\n", "without a unit, 5 means milliseconds: did you mean 5s"),
    ],
)
def test_an_unreadable_file_is_reported_with_the_remedy(data: bytes, message: str) -> None:
    with pytest.raises(ConfigError, match=message):
        read(data)


@pytest.mark.limit(20)
@pytest.mark.parametrize("rest", ["\\n" * 50_000, "\\n" * 50_000 + "\\", '\\"""' * 50_000], ids=["n", "odd", "quotes"])
def test_an_unclosed_string_with_backslashes_is_refused_at_once(rest: str) -> None:
    with pytest.raises(ValueError, match="not valid TOML"):
        parse_toml(f'a = """{rest}')


def test_dots_count_after_a_long_string_but_not_inside_it() -> None:
    string = 'a = """\\"""' + "." * 200 + '\\\\"""\n'
    assert parse_toml(string) == {"a": '"""' + "." * 200 + "\\"}
    with pytest.raises(ValueError, match="too many nested"):
        parse_toml(string + "b." * 200 + "c = 1")


def test_whitespace_around_an_environment_variable_is_ignored() -> None:
    config = load({}, {"COORD_ELECTION_TIMEOUT": " 2s\n", "COORD_NAME": "  "}, lambda path: "")
    assert (config.election_timeout_ms, config.name) == (2000, "default")


def test_sample_configs_load_in_every_encoding() -> None:
    for path in (Path(__file__).parents[2] / "configs").rglob("*.toml"):
        text = path.read_text(encoding="utf-8")
        windows = codecs.BOM_UTF8 + text.replace("\n", "\r\n").encode()
        assert read(windows) == read(text.encode("utf-16")) == read(text.encode()), path
