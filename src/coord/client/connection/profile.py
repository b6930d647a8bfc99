"""Profiles: one TOML file with the endpoints of a cluster, its CA, and the credentials of a user."""

from __future__ import annotations

import os
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final
lazy from pathlib import Path

from attrs import evolve, field, frozen

from coord.client.connection.endpoints import parse_endpoints
from coord.text.redaction import PROFILE_START, hide_login, redact, redacted_repr, refuse_secret
lazy from coord.files.host_files import HostFiles
lazy from coord.files.members_file import read_members
lazy from coord.files.text_file import decode_text, parse_toml
lazy from coord.transport.tls.context import Tls, read_pem
lazy from coord.transport.tls.inline import InlineTls

if TYPE_CHECKING:
    from pathlib import Path

    from coord.transport.tls.context import Tls

VARIABLE: Final = "COORD_PROFILE"
HOST_PROFILE: Final = "/etc/coord/client.toml"
"""The profile of the root user on a member's host.

Only the command line falls back to it. A program that uses the library must not become root without asking for that."""
NAMESPACE_BYTES_MAX: Final = 128
_FILE_BYTES_MAX: Final = 1 << 20
_PEM_KEYS: Final = ("cacert", "cert", "key")
_TEXT_KEYS: Final = ("namespace", "user", "password", "members-file", *_PEM_KEYS)
"""The profile's string settings, in the order in which they are written to a file.

The namespace comes first, so that a truncated file never has the credentials without the namespace."""
_PEM_MARK: Final = "-----BEGIN "


@frozen
class Profile:
    """How to reach a cluster. `cacert`, `cert` and `key` are each a text in PEM format, or the path of a file."""

    endpoints: tuple[str, ...]
    cacert: str = field(default="", repr=redacted_repr)
    cert: str = field(default="", repr=redacted_repr)
    key: str = field(default="", repr=False)
    user: str = field(default="", repr=redacted_repr)
    password: str = field(default="", repr=False)
    members_file: str = ""
    """The `--members-file` of a node on this host.

    `read_profile` adds the endpoints of the members listed there. On a member's host, it also prefers the certificates
    that the node keeps (`HostFiles`) to the profile's own."""
    namespace: str | None = field(default=None, kw_only=True)
    """The prefix for all keys, or None if it is not set. An empty string overrides the namespace in a profile file."""
    path: str = field(default="", eq=False)
    """The path of the file that this profile was read from; empty if it did not come from a file."""
    requires_tls: bool = field(default=False, eq=False)
    """True if the file lists only `https://` endpoints.

    TLS is then used for all endpoints, including overriding and learned ones, so that the password is never sent in
    plain text."""

    def overridden_by(self, given: Profile) -> Profile:
        """Return a copy of this profile in which the settings of `given` take precedence.

        Credentials are never mixed: for example, a different user does not inherit this profile's password.
        """
        has_certificate = bool(given.cert or given.key)
        # If a certificate is given, drop the profile's user. Nodes prefer a password login to a certificate, so the
        # given certificate would otherwise be ignored.
        user = given.user or ("" if has_certificate else self.user)
        return evolve(
            self,
            endpoints=given.endpoints or self.endpoints,
            cacert=given.cacert or self.cacert,
            cert=given.cert if has_certificate else self.cert,
            key=given.key if has_certificate else self.key,
            user=user,
            password=given.password or (self.password if user == self.user else ""),
            namespace=self.namespace if given.namespace is None else given.namespace,
        )

    def tls(self, *, verify: bool = True) -> Tls | None:
        """Return the profile's TLS settings, or None if it has none, in which case each endpoint's scheme decides.

        `verify=False` counts as a TLS setting, so the result is then never None.
        """
        if verify and not (self.cacert or self.cert or self.key or self.requires_tls):
            return None
        values = {"cacert": self.cacert, "cert": self.cert, "key": self.key}
        names = [f"{key} of {self.path}" if _PEM_MARK in value else value for key, value in values.items()]
        texts = tuple((name, value) for name, value in zip(names, values.values(), strict=True) if name != value)
        options: dict[str, Any] = {"ca_file": names[0], "cert_file": names[1], "key_file": names[2], "verify": verify}
        return InlineTls(texts=texts, **options) if texts else Tls(**options)


def read_profile(path: str | os.PathLike[str]) -> Profile:
    """Read a profile. Raises `ValueError`, which names the file and the problem, but never includes a secret."""
    refuse_secret("the path of the profile", os.fsdecode(path))
    try:
        file = Path(path).expanduser().absolute()
        with file.open("rb") as opened:
            data = opened.read(_FILE_BYTES_MAX + 1)
        if len(data) > _FILE_BYTES_MAX:
            raise ValueError(
                "the file is larger than 1 MiB: a profile must be a TOML file with endpoints and credentials"
            )
        table = parse_toml(decode_text(data))
        texts = _texts_in(table)
        endpoints = _endpoints_in(table)
        requires_tls = all(endpoint.is_tls for endpoint in parse_endpoints(endpoints))
    except OSError as error:
        raise ValueError(hide_login(f"profile {redact(str(path))}: {error.strerror}", str(path))) from None
    except (ValueError, RuntimeError) as error:
        raise ValueError(f"profile {path}: {error}") from None
    for key in _PEM_KEYS:
        if texts[key] and _PEM_MARK not in texts[key]:
            texts[key] = str(file.parent / texts[key])
    if members_file := texts.pop("members-file"):
        # Add the client URLs from the member list that the local node keeps in a file. Ignore that file if it is
        # unreadable, so that the profile still works when it is copied to another host.
        with suppress(ValueError):
            listed = [url for member in read_members(file.parent / members_file).values() for url in member.client_urls]
            endpoints = tuple(dict.fromkeys((*endpoints, *listed)))
        # Use the host's certificates only if the profile lies next to a node's `coord.toml`. A copy of the profile on a
        # host of another cluster must not pick up that cluster's root certificate.
        if file.resolve().with_name("coord.toml").exists():
            texts |= _texts_of_host(file.parent / members_file, has_certificate=bool(texts["cert"]))
    given: dict[str, Any] = texts | {"namespace": texts["namespace"] or None}
    return Profile(endpoints, **given, members_file=members_file, path=str(file), requires_tls=requires_tls)


def check_namespace(namespace: str) -> str:
    """Validate a namespace and return it. It may be empty. Raises `ValueError` if it is invalid."""
    if not namespace.isprintable() or namespace != namespace.strip() or len(namespace.encode()) > NAMESPACE_BYTES_MAX:
        raise ValueError(
            f"a namespace must be printable text of at most {NAMESPACE_BYTES_MAX} bytes without leading or trailing "
            "spaces, such as shop/"
        )
    return namespace


def _texts_of_host(members_file: Path, *, has_certificate: bool) -> dict[str, str]:
    """Read the CA, and root's certificate and key, from the files of the node on this host.

    Returns them as PEM texts by profile setting, without those that are unreadable. They override the copies in the
    profile, which may be outdated.
    """
    host = HostFiles(members_file)
    found = {}
    with suppress(OSError, ValueError):
        found["cacert"] = pem_of(str(host.ca))
    if has_certificate:
        with suppress(OSError, ValueError):
            found |= {"cert": pem_of(str(host.root)), "key": pem_of(str(host.key))}
    return found


def _texts_in(table: Mapping[str, Any]) -> dict[str, str]:
    if unknown := sorted(table.keys() - {"endpoints", *_TEXT_KEYS}):
        raise ValueError(
            f"unknown setting {redacted_repr(unknown[0])}: the settings of a profile are endpoints, "
            f"{', '.join(_TEXT_KEYS)}"
        )
    texts = {key: table.get(key, "") for key in _TEXT_KEYS}
    for key, text in texts.items():
        if not isinstance(text, str):
            raise ValueError(f"{key} must be a quoted string")
        # Reject damaged PEM text here. Otherwise a private key would be treated as a file path, and appear in error
        # messages.
        if key in _PEM_KEYS and _PEM_MARK not in text and not text.isprintable():
            raise ValueError(f"{key} must be a file path, or PEM data that begins with {_PEM_MARK.strip()}")
    check_namespace(texts["namespace"])
    for key, needed in (("cert", "key"), ("key", "cert"), ("password", "user")):
        if texts[key] and not texts[needed]:
            raise ValueError(f"{key} is set, so {needed} must be set too")
    return texts


def _endpoints_in(table: Mapping[str, Any]) -> tuple[str, ...]:
    found = table.get("endpoints")
    found = found.split(",") if isinstance(found, str) else found
    if not isinstance(found, list) or not all(isinstance(text, str) for text in found):
        raise ValueError('endpoints must be set to a list of strings, such as: endpoints = ["https://10.0.0.1:7379"]')
    return tuple(filter(None, map(str.strip, found)))


def render_profile(profile: Profile) -> str:
    """Return the text of a profile's file. It has secrets, so only its owner should be able to read the file."""
    lines = [
        f"{PROFILE_START}of coord: set COORD_PROFILE to its path. Anyone who can read it has its user's permissions.",
        f"endpoints = {render_value(profile.endpoints)}",
        *(f"{key} = {_quoted(text)}" for key in _TEXT_KEYS if (text := getattr(profile, key.replace("-", "_")))),
    ]
    return "\n".join(lines) + "\n"


def render_value(value: str | Sequence[str]) -> str:
    """Format a string or a list of strings as a TOML value."""
    return _quoted(value) if isinstance(value, str) else f"[{', '.join(map(_quoted, value))}]"


def _quoted(text: str) -> str:
    text = text.replace("\\", "\\\\").replace('"', '\\"')
    text = "".join(one if one.isprintable() or one == "\n" else f"\\U{ord(one):08x}" for one in text)
    return f'"""\n{text}"""' if "\n" in text else f'"{text}"'


def pem_of(value: str) -> str:
    """Return the PEM text of a profile's `cacert`, `cert` or `key`, reading the file if it is a path.

    Raises `OSError`.
    """
    return value if not value or _PEM_MARK in value else read_pem(value).decode("ascii", "ignore")
