"""An edit of a profile changes the given keys, and nothing else that its user wrote."""

import tomllib

import pytest

from coord.hosts.profile_edits import update_profile, with_values

BEFORE = """\
# mine

  user\t=  'a'  # who
unknown = [ 1,
  2 ]
endpoints = [ 'x' ]
"""
AFTER = BEFORE.replace("'a'", '"b"') + 'cacert = """\nc\nd\n"""\n'


@pytest.mark.parametrize(("newline", "written"), [("\n", "\n"), ("\r\n", "\r\n"), ("\r", "\n")])
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_comments_order_line_ends_and_unknown_keys_survive(tmp_path, newline, written, encoding):
    path = tmp_path / "profile"
    path.write_text(BEFORE, encoding, newline=newline)
    update_profile(path, {"cacert": "c\nd\n", "endpoints": ("x",), "user": "b"})
    assert path.read_bytes().decode() == AFTER.replace("\n", written)


@pytest.mark.parametrize(
    ("before", "after"),
    [
        ("", 'user = "b"\n'),
        ("# last", '# last\nuser = "b"\n'),
        ("a = 1\r\nb = 2", 'a = 1\r\nb = 2\r\nuser = "b"\r\n'),
        ("a = 1\nuser = 1\r\n", 'a = 1\nuser = "b"\r\n'),
    ],
)
def test_a_key_gets_a_line_of_its_own(before, after):
    assert with_values(before, {"user": "b"}) == after


def test_a_new_key_does_not_join_a_table():
    assert tomllib.loads(with_values("[mine]\nuser = 1\n", {"user": "b"})) == {"user": "b", "mine": {"user": 1}}


@pytest.mark.parametrize(
    "text", ["", "1", "true", "2027-01-01", 'a"\nuser = "root', '\n"""\\\r\n', "#'\t\0\x7fé\u2028😀"]
)
@pytest.mark.parametrize("before", ["user = 'a'\n", "user = 'a'\r\npassword = 1 # x\r\n"])
def test_text_stays_text(before, text):
    values = {"password": text, "endpoints": [text, text]}
    assert tomllib.loads(with_values(before, values)) == {"user": "a", **values}


def test_only_escapes_of_toml_1_0_are_written():
    assert with_values("", {"password": "\x1b"}) == 'password = "\\U0000001b"\n'


def test_a_value_that_does_not_change_keeps_its_quotes():
    assert with_values("user = 'ab'\n", {"user": "ab"}) == "user = 'ab'\n"
