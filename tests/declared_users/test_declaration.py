"""The file of `coord apply`: what it declares, and how a wrong one is refused."""

from pathlib import Path

import pytest

from coord.declared_users.declaration import FILE_BYTES_MAX, NO_QUOTA, User, parse_declaration
from coord.protocol.access.user_limits import LIMIT_MAX, Limits
from coord.types import PermissionType

FOLDER = Path("/etc/teams")
FILES = {
    "good": b"open sesame \n",
    "windows": "open sesame \r\n".encode("utf-16"),
    "marked": b"\xef\xbb\xbfopen sesame \r\n\r\n",
    "empty": b"\n",
    "lines": b"open\nsesame\n",
    "long": b"sesame" * 13,
    "latin": "sésame".encode("latin-1"),
}
WHOLE = """\
authentication = true  # für alle

[users.shop]
password-file = "good"
keep-old-password = true
namespace = "shop/"
prefix = "a/, b/"
read-prefix = ["c,d/"]
roles = ["backup"]
quota = "100 Mi"
quota-keys = 1_000
requests = "100"
write-bytes = 16384
leases = 3
watches = "none"
connections = 5
save-profile = "/run/shop.toml"
"""


def read(path):
    if path.parent != FOLDER or path.name not in FILES:
        raise FileNotFoundError(2, "No such file or directory", str(path))
    return FILES[path.name]


def parse(text):
    return parse_declaration(text if isinstance(text, bytes) else text.encode(), FOLDER, read)


@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
@pytest.mark.parametrize("line_end", ["\n", "\r\n", "\r"])
def test_each_setting_is_read_as_people_save_it(encoding, line_end):
    declared = parse(WHOLE.replace("\n", line_end).encode(encoding))
    grants = dict.fromkeys(("shop/", "a/", "b/"), PermissionType.READWRITE) | {"c,d/": PermissionType.READ}
    limits = Limits(100, 16384, 3, 0, 5)
    profile = Path("/run/shop.toml")
    shop = User("shop", "open sesame ", grants, limits, frozenset({"backup"}), True, "shop/", profile)
    assert declared.users == {"shop": shop}
    assert declared.quotas == {b"shop/": (100 << 20, 1000)}
    assert declared.authentication is True
    assert "sesame" not in repr(declared)


@pytest.mark.parametrize("file", ["windows", "marked"])
def test_a_password_is_read_as_people_save_it(file):
    assert parse(f"users.a.password-file = '{file}'").users["a"].password == "open sesame "


def test_a_prefix_needs_no_slash_and_a_limit_may_be_the_highest():
    user = parse(f"users.a = {{prefix = 'app', leases = {LIMIT_MAX}}}").users["a"]
    assert (list(user.grants), user.limits.leases) == (["app"], LIMIT_MAX)


def test_a_path_may_begin_at_home():
    user = parse("users.a = {password-file = 'good', save-profile = '~/a.toml'}").users["a"]
    assert user.profile == Path.home() / "a.toml"


def test_users_share_the_quota_of_a_prefix():
    declared = parse(
        "users.a = {namespace = 'x/'}\nusers.b = {prefix = 'x/', quota = 5}\nusers.c = {prefix = 'x/'}\n"
        "users.d = {prefix = 'x/', quota = 5}\nusers.e = {prefix = 'y/'}\nusers.f = {prefix = ['v/', 'w/']}"
    )
    assert declared.quotas == {b"x/": (5, None), b"y/": NO_QUOTA}
    assert declared.authentication is None


@pytest.mark.parametrize(
    ("text", "message"),
    [
        ("# nothing", "the file declares nothing"),
        ("users:\n  shop: {}", "the file is not valid TOML: .* line 1"),
        ("[users.a]\nprefix = “a/”", "line 2 contains .* word processor"),
        ("[users.a]\n[users.a]", "twice"),
        ("a." * 500 + "a = 1", "too many nested lists, tables or dotted names"),
        ("a = " + "[" * 5000, "too many nested lists, tables or dotted names"),
        ("authentication = 'true'", "authentication: must be true or false"),
        ("[user.a]", "user is not a valid setting: did you mean users"),
        ("[[users]]\nname = 'a'", r"users: give each user a table"),
        ("[users]\nname = 'a'", r"users: give each user a table"),
        ("[users.a]\nauthentication = true", "inside the table users.a: move it"),
        ("[users.a]\nWrite_Bytes = 1", "users.a.Write_Bytes is not a valid setting: did you mean write-bytes"),
        ("[users.a]\nzzz = 1", "users.a.zzz is not a valid setting: the valid settings are password-file"),
        ("[users.a.b]", "users.a.b is not a valid setting: .* needs quotes"),
        ("[users.'']", 'users."": user name is empty'),
        ("[users.a]\npassword = 'sesame'", "users.a.password is not a valid setting: put the password into a file"),
        ("[users.a]\npassword-file = 'sesame'", "users.a.password-file: No such file.* relative path"),
        ("[users.a]\npassword-file = 1", "users.a.password-file: must be the path"),
        ("[users.a]\npassword-file = 'empty'", "users.a.password-file: .* only line"),
        ("[users.a]\npassword-file = 'lines'", "users.a.password-file: .* only line"),
        ("[users.a]\npassword-file = 'long'", "users.a.password-file: a password must be at most 72"),
        ("[users.a]\npassword-file = 'latin'", "users.a.password-file: line 1 is not valid UTF-8"),
        ("[users.a]\nkeep-old-password = 'no'", "users.a: keep-old-password must be true or false"),
        ("[users.a]\nkeep-old-password = true", "users.a: keep-old-password needs password-file"),
        ("[users.a]\nsave-profile = 'a'", "users.a: save-profile needs password-file"),
        ("[users.a]\nsave-profile = '-'", "users.a.save-profile: must be the path"),
        (
            "users.a = {password-file = 'good', save-profile = 'x'}\n"
            "users.b = {password-file = 'good', save-profile = './x'}",
            "users.b.save-profile: another user's profile is saved to the same file",
        ),
        ("[users.'a.b']\nnamespace = 'shop'", 'users."a.b".namespace: .* use shop/'),
        ("[users.a]\nnamespace = 'a/,b/'", "users.a.namespace: a user can have only one namespace"),
        ("[users.a]\nnamespace = ''", "users.a.namespace: .* not empty"),
        ("[users.a]\nprefix = ['a/ ']", "users.a.prefix: .* no space"),
        ('[users.a]\nprefix = "a\\u001b/"', "users.a.prefix: must be printable"),
        ("[users.a]\nwrite-bytes = 1.5", "users.a.write-bytes: must be a size"),
        ('[users.a]\npassword-file = "a\\u0000"', "users.a.password-file: must be the path"),
        ("[users.a]\nprefix = [1]", "users.a.prefix: must be a quoted string"),
        ("[users.a]\nroles = 1", "users.a.roles: must be a quoted string"),
        (f"[users.a]\nprefix = '{'a' * 129}'", "users.a.prefix: a prefix must be at most 128"),
        (
            "[users.a]\nprefix = 'a/'\nread-prefix = 'a/'",
            "users.a.read-prefix: a/ is declared both as read-only and as writable",
        ),
        ("[users.a]\nprefix = 'a/'\nroles = 'a'", "users.a: the role a is generated from this user's prefixes"),
        ("[users.backup]\nprefix = 'a/'", "users.backup: the role backup is built in"),
        ("[users.root]\nleases = 1", "users.root: the user root cannot be given limits"),
        ("[users.a]\nquota = 1", "users.a: a quota needs a namespace"),
        (
            "users.a = {prefix = 'x/', quota = 1}\nusers.b = {prefix = 'x/', quota = 2}",
            "users.b: another user declares a different quota for x/",
        ),
        ("[users.a]\nprefix = 'a/'\nquota = 'much'", "users.a.quota: must be a size"),
        *(
            (f"[users.a]\nleases = {value}", "users.a.leases: must be a whole")
            for value in (0, -1, 1.5, "true", "'1k'", 1 << 41)
        ),
    ],
    ids=lambda value: value[:40],
)
def test_a_wrong_file_is_refused_with_its_entry_and_without_a_password(text, message):
    with pytest.raises(ValueError, match=message) as refusal:
        parse(text)
    assert "sesame" not in str(refusal.value)


def test_the_size_of_the_file_is_bounded():
    with pytest.raises(ValueError, match="larger than the limit of 4 MiB"):
        parse(b"#" * (FILE_BYTES_MAX + 1))
