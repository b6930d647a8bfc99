"""Parses the TOML file of `coord apply`. Each error names the entry at fault, and never includes a password."""

from __future__ import annotations

import difflib
import re
from collections.abc import Callable, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, Final, NamedTuple

from attrs import field, frozen

from coord.client.connection.profile import NAMESPACE_BYTES_MAX, render_value
from coord.errors import InvalidArgument
from coord.files.text_file import decode_text, parse_toml
from coord.limits import MIB, QUOTA_LIMIT_MAX
from coord.protocol.access.passwords import check_password
from coord.protocol.access.user_limits import LIMIT_MAX, NO_LIMITS, Limits
from coord.protocol.check import check_name
from coord.text.sizes import size_bytes
from coord.types import PermissionType

ROOT: Final = "root"
BUILTIN_ROLES: Final = (ROOT, "backup")
FILE_BYTES_MAX: Final = 4 * MIB
_LIMITS: Final = tuple(name.replace("_", "-") for name in Limits._fields)
_GRANTS: Final = {
    "namespace": PermissionType.READWRITE,
    "prefix": PermissionType.READWRITE,
    "read-prefix": PermissionType.READ,
}
_SETTINGS: Final = (
    "password-file",
    "keep-old-password",
    *_GRANTS,
    "roles",
    "quota",
    "quota-keys",
    *_LIMITS,
    "save-profile",
)


class QuotaLimits(NamedTuple):
    """The limits of a quota, in bytes and in keys. None means no limit."""

    bytes_max: int | None = None
    keys_max: int | None = None


NO_QUOTA: Final = QuotaLimits()


@frozen
class User:
    """The desired state of one user, as declared in the file."""

    name: str
    password: str = field(default="", repr=False)
    """The declared password. If it is empty, a new user gets no password, and an existing user keeps its current
    one."""
    grants: Mapping[str, PermissionType] = field(factory=dict)
    """The permission for each key prefix. These are granted through a role with the same name as the user."""
    limits: Limits = NO_LIMITS
    roles: frozenset[str] = frozenset()
    """The user's roles, apart from the one that is generated from `grants`."""
    keeps_old_password: bool = False
    namespace: str = ""
    profile: Path | None = None

    @property
    def has_own_role(self) -> bool:
        """True if the role named after this user is managed through `grants`, rather than built in or made by hand."""
        return self.name not in (*BUILTIN_ROLES, *self.roles)


@frozen
class Declaration:
    """The desired users and quotas of a cluster. If `authentication` is None, that setting is left unchanged."""

    users: Mapping[str, User]
    quotas: Mapping[bytes, QuotaLimits]
    """The declared quota for each user's own prefix. A prefix that should have no quota maps to `NO_QUOTA`."""
    authentication: bool | None = None


def entry_of(user: str, setting: str = "") -> str:
    """Return the TOML path of a user's table or of one of its settings, such as `users.shop.prefix`, for messages."""
    key = user if re.fullmatch(r"[\w-]+", user, re.ASCII) else render_value(user)
    return f"users.{key}.{setting}" if setting else f"users.{key}"


def is_bare(prefix: str) -> bool:
    """Return True if a prefix ends without a separator, so that `shop` would also cover `shopping/`."""
    return prefix[-1:].isalnum()


def why_not_bare(prefix: str, kind: str) -> str:
    """Return the error for a bare prefix. `kind` is `namespace` or `prefix`."""
    return (
        f"{prefix} must end with a separator, or it would include every {kind} that starts with {prefix}: "
        f"use {prefix}/ instead"
    )


def parse_declaration(data: bytes, folder: Path, read: Callable[[Path], bytes]) -> Declaration:
    """Parse a declaration file. Raises `ValueError`.

    Paths in the file are relative to `folder`, and `read` is called to read the password files.
    """
    return declaration_of(_document(data), folder, read)


def declaration_of(document: Mapping[str, Any], folder: Path, read: Callable[[Path], bytes]) -> Declaration:
    """Build a `Declaration` from already parsed TOML. The other arguments are as for `parse_declaration`."""
    _refuse_unknown(document, ("authentication", "users"), "")
    authentication = document.get("authentication")
    if not isinstance(authentication, bool | None):
        raise ValueError("authentication: must be true or false, without quotes")
    tables = document.get("users", {})
    if not isinstance(tables, dict) or not all(isinstance(table, dict) for table in tables.values()):
        raise ValueError("users: give each user a table, which begins with a line such as [users.shop]")
    if not document:
        raise ValueError(
            "the file declares nothing: give each user a table, which begins with a line such as [users.shop]"
        )
    users: dict[str, User] = {}
    quotas: dict[bytes, QuotaLimits] = {}
    for name, table in tables.items():
        entry = _Entry(name, table, folder, read)
        user = entry.user()
        with entry.named("save-profile"):
            if user.profile and any(user.profile == other.profile for other in users.values()):
                raise ValueError("another user's profile is saved to the same file: use a separate file for each user")
        users[name] = user
        entry.add_quota(user, quotas)
    return Declaration(users, quotas, authentication)


def _document(data: bytes) -> dict[str, Any]:
    if len(data) > FILE_BYTES_MAX:
        raise ValueError(
            f"the file is larger than the limit of {FILE_BYTES_MAX // MIB} MiB: pass a TOML file that declares users"
        )
    return parse_toml(decode_text(data))


def _refuse_unknown(table: Mapping[str, Any], known: Iterable[str], place: str) -> None:
    for key, value in table.items():
        if key in known:
            continue
        if key == "password":
            advice = "put the password into a file, and set password-file to its path"
        elif close := difflib.get_close_matches(key.lower().replace("_", "-"), list(known), 1):
            advice = f"did you mean {close[0]}?"
        elif place and isinstance(value, dict):
            advice = 'a user cannot contain tables, and a user name with a dot needs quotes, as in [users."a.b"]'
        else:
            advice = f"the valid settings are {', '.join(known)}"
        raise ValueError(f"{place}{key} is not a valid setting: {advice}")


@frozen
class _Entry:
    """Parses one user's table, such as `[users.shop]`, in the declaration file."""

    name: str
    table: Mapping[str, Any]
    folder: Path
    read: Callable[[Path], bytes]

    @contextmanager
    def named(self, setting: str = "") -> Iterator[None]:
        """Prefix any validation error raised in the block with the TOML path of this user, or of its `setting`."""
        try:
            yield
        except (ValueError, InvalidArgument) as error:
            text = error.text.partition(": ")[2] if isinstance(error, InvalidArgument) else error
            raise ValueError(f"{entry_of(self.name, setting)}: {text}") from None

    def user(self) -> User:
        if "authentication" in self.table:
            raise ValueError(
                f"authentication is a top-level setting, but is inside the table {entry_of(self.name)}: move it to "
                "the first line of the file"
            )
        _refuse_unknown(self.table, _SETTINGS, f"{entry_of(self.name)}.")
        with self.named():
            check_name("user", self.name)
        limits = Limits(*(self._number(setting, LIMIT_MAX) or 0 for setting in _LIMITS))
        roles = frozenset(self._texts("roles")) | ({ROOT} if self.name == ROOT else set())
        keeps_old = self.table.get("keep-old-password", False)
        user = User(
            self.name,
            self._password(),
            self._grants(),
            limits,
            roles,
            keeps_old_password=keeps_old,
            namespace="".join(self._texts("namespace")),
            profile=self._path("save-profile"),
        )
        with self.named():
            if not isinstance(keeps_old, bool):
                raise ValueError("keep-old-password must be true or false, without quotes")
            if (user.profile or keeps_old) and not user.password:
                raise ValueError(f"{'save-profile' if user.profile else 'keep-old-password'} needs password-file")
            if self.name == ROOT and any(limits):
                raise ValueError("the user root cannot be given limits: remove them")
            if user.grants and self.name in BUILTIN_ROLES:
                raise ValueError(
                    f"the role {self.name} is built in, so a user of that name cannot be given a namespace or "
                    "prefixes: rename the user"
                )
            if user.grants and not user.has_own_role:
                raise ValueError(
                    f"the role {self.name} is generated from this user's prefixes, so it must not be listed in roles: "
                    "remove it from that list"
                )
        return user

    def add_quota(self, user: User, quotas: dict[bytes, QuotaLimits]) -> None:
        """Add this user's quota to `quotas`, for its namespace or else its only prefix. Users may share that prefix."""
        quota = QuotaLimits(self._number("quota", QUOTA_LIMIT_MAX), self._number("quota-keys", QUOTA_LIMIT_MAX))
        own = [user.namespace] if user.namespace else self._texts("prefix")
        with self.named():
            if len(own) != 1:
                if quota != NO_QUOTA:
                    raise ValueError("a quota needs a namespace, or exactly one prefix")
                return
            prefix = own[0].encode()
            if quotas.setdefault(prefix, NO_QUOTA) not in (NO_QUOTA, quota) and quota != NO_QUOTA:
                raise ValueError(
                    f"another user declares a different quota for {own[0]}: keep only one of the two quotas"
                )
            if quota != NO_QUOTA:
                quotas[prefix] = quota

    def _grants(self) -> dict[str, PermissionType]:
        grants: dict[str, PermissionType] = {}
        for setting, allows in _GRANTS.items():
            prefixes = self._texts(setting)
            with self.named(setting):
                if setting == "namespace" and len(prefixes) > 1:
                    raise ValueError(
                        "a user can have only one namespace: use the setting prefix to grant access to more keys"
                    )
                for prefix in prefixes:
                    if len(prefix.encode()) > NAMESPACE_BYTES_MAX:
                        raise ValueError(f"a prefix must be at most {NAMESPACE_BYTES_MAX} bytes long")
                    if setting == "namespace" and is_bare(prefix):
                        raise ValueError(why_not_bare(prefix, setting))
                    if grants.setdefault(prefix, allows) != allows:
                        raise ValueError(
                            f"{prefix} is declared both as read-only and as writable: keep only one of the two"
                        )
        return grants

    def _texts(self, setting: str) -> list[str]:
        """Return a setting as a list of strings.

        A single string is split at commas, like the flags of `coord user add`.
        """
        value = self.table.get(setting, [])
        texts = [part.strip() for part in value.split(",")] if isinstance(value, str) else value
        with self.named(setting):
            if not isinstance(texts, list) or not all(isinstance(text, str) for text in texts):
                raise ValueError("must be a quoted string, or a list of strings")
            if not all(text and text.isprintable() and text == text.strip() for text in texts):
                raise ValueError("must be printable and not empty, with no space at either end")
        return texts

    def _number(self, setting: str, most: int) -> int | None:
        if (value := self.table.get(setting, "none")) == "none":
            return None
        is_size = setting in ("quota", "write-bytes")
        with suppress(ValueError):
            text = str(value).strip() if type(value) in (int, str) else ""
            if (is_size or text.isdigit()) and 1 <= (number := size_bytes(text)) <= most:
                return number
        with self.named(setting):
            what = 'a size such as "100Mi"' if is_size else "a whole number"
            raise ValueError(f"must be {what} from 1 to {most}; leave it out for no limit")

    def _path(self, setting: str) -> Path | None:
        if (text := self.table.get(setting)) is None:
            return None
        with self.named(setting):
            if not isinstance(text, str) or text in ("", "-") or not text.isprintable():
                raise ValueError("must be the path of a file, in quotes")
        return self.folder / (Path.home() / text[2:] if text.startswith("~/") else text)

    def _password(self) -> str:
        if (path := self._path("password-file")) is None:
            return ""
        with self.named("password-file"):
            try:
                password = decode_text(self.read(path)).rstrip("\n")
            except OSError as error:
                # Leave the path out of the message, because somebody may have written the password itself in place of a
                # path.
                raise ValueError(
                    f"{error.strerror}: the value must be the path of a readable file; a relative path starts at the "
                    "directory of the TOML file"
                ) from None
            if not password or "\n" in password:
                raise ValueError("the file must contain the password as its only line")
            check_password(password)
        return password
