"""Reloads the profile file of a running client. While the file is invalid, the last valid profile stays in effect."""

from __future__ import annotations

import os
from collections.abc import Sequence
from contextlib import suppress
from typing import TYPE_CHECKING, Any, Final

from attrs import define, field

from coord.client.connection.endpoints import VARIABLE as ENDPOINTS_VARIABLE
from coord.client.connection.endpoints import Endpoint, parse_endpoints
from coord.client.connection.profile import VARIABLE, Profile, check_namespace, read_profile
from coord.client.core.credentials import Credentials
from coord.client.core.known_endpoints import KnownEndpoints
from coord.client.log import LOG
lazy from coord.transport.tls.context import ReloadingContext

if TYPE_CHECKING:
    from coord.transport.tls.context import ReloadingContext, Tls

PROFILE_LOG: Final = LOG.getChild("profile")
FOLLOW_VARIABLE: Final = "COORD_FOLLOW_MEMBERS"
NAMESPACE_VARIABLE: Final = "COORD_NAMESPACE"
_BOOLEANS: Final = {"": True, "true": True, "t": True, "1": True, "false": False, "f": False, "0": False}
_KEPT: Final = "cannot reload the profile, so the client keeps using the last valid version: %s"


@define(eq=False, getstate_setstate=False)
class ProfileFile:
    """A client's profile file, which can be reloaded while the client runs.

    `profile` holds the settings in effect: those of the file, overridden by `given`. `credentials` is updated when they
    change.
    """

    profile: Profile
    given: Profile
    """The settings that came from the client's arguments or from environment variables. They override those in the
    file."""
    verify: bool
    follows_members: bool
    credentials: Credentials = field(init=False)
    endpoints: KnownEndpoints = field(init=False)
    writes: int = field(init=False, default=0)
    """How many times `reload` has found a new modification time on the file."""
    is_replaced: bool = field(init=False, default=False)
    """True once `reload` has found that the file's settings have changed, or that the file has become invalid."""
    _written_ns: int = field(init=False)
    _context: ReloadingContext | None = field(init=False, default=None)
    _error: str = field(init=False, default="")

    def __attrs_post_init__(self) -> None:
        self.credentials = Credentials(self.profile.user, self.profile.password)
        self.endpoints = KnownEndpoints(parse_endpoints(self.profile.endpoints))
        self._written_ns = _written_ns(self.profile.path)

    def __fspath__(self) -> str:
        """Return the file's path, so that commands can pass this object wherever a profile's path is expected."""
        return self.profile.path

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle the settings and the learned endpoints, but not the login token or the TLS context."""
        arguments = self.profile, self.given, self.verify, self.follows_members
        return ProfileFile, arguments, (None, {"endpoints": self.endpoints})

    @property
    def tls(self) -> Tls | None:
        """How the client uses TLS now."""
        return self.profile.tls(verify=self.verify)

    def tls_context(self) -> ReloadingContext | Tls | None:
        """Return the source of the TLS context for a new connection, or None if the profile has no TLS settings.

        Once the certificate files have been loaded successfully, the last good context is kept if they become invalid.
        """
        if self._context is None:
            with suppress(ValueError):
                self._context = _context_of(self.tls)
        return self._context or self.tls

    def reload(self) -> None:
        """Reread the profile file and adopt its settings. If it is missing or invalid, warn and keep the old ones."""
        if not self._written_ns:
            return  # not a regular file: a pipe can only be read once, and reopening it could block
        try:
            written_ns = _written_ns(self.profile.path)
            if not written_ns:
                raise ValueError(f"profile {self.profile.path}: the file no longer exists")
            self._adopt(read_profile(self.profile.path).overridden_by(self.given))
        except ValueError as error:
            if self._error != str(error):
                PROFILE_LOG.warning(_KEPT, error)
            self._error = str(error)
            self.is_replaced = True
        else:
            self.writes += written_ns != self._written_ns
            self._written_ns = written_ns
            self._error = ""

    def _adopt(self, new: Profile) -> None:
        old = self.profile
        if new == old:
            return
        if lost := _lost_part(old, new):
            raise ValueError(f"profile {new.path}: it no longer sets {lost}; if that is intended, restart this program")
        if new.namespace != old.namespace:
            # Refuse to change the namespace of a running client. Its locks and watches are in the old namespace, where
            # the new credentials may have no permissions.
            raise ValueError(
                f"profile {new.path}: its namespace has changed; if that is intended, restart this program"
            )
        endpoints = parse_endpoints(new.endpoints)
        if (tls := new.tls(verify=self.verify)) != self.tls:
            self._context = _context_of(tls)
        if new.user != old.user:
            self.credentials.token = ""
        self.credentials.user = new.user
        self.credentials.password = new.password
        self.profile = new
        self.endpoints.given = endpoints
        self.is_replaced = True
        PROFILE_LOG.info("the profile %s has changed", new.path)


def _written_ns(path: str) -> int:
    """Return a regular file's modification time, or 0 if the path is missing or is not a regular file.

    The lowest bit is always set, because files in container images often have the time 0.
    """
    with suppress(OSError):
        return os.stat(path).st_mtime_ns | 1 if os.path.isfile(path) else 0  # noqa: PTH113, PTH116  # pathlib loads slowly
    return 0


def _lost_part(old: Profile, new: Profile) -> str:
    """Return which security setting `old` has and `new` lacks, or an empty string.

    This detects a half-written file, whose first lines are a valid profile too, but one with less protection.
    """
    if (old.password or old.cert) and not (new.password or new.cert):
        return "password or cert"
    if old.cacert and not new.cacert:
        return "cacert"
    return "TLS" if old.tls() and not new.tls() else ""


def _context_of(tls: Tls | None) -> ReloadingContext | None:
    if tls is None:
        return None
    files = [file for file in (tls.ca_file, tls.cert_file, tls.key_file) if file]
    return ReloadingContext(tls.context, files, lambda why: PROFILE_LOG.warning(_KEPT, why))


def with_profile(
    path: str | os.PathLike[str] | ProfileFile | None,
    endpoints: str | Sequence[str] | None,
    tls: Tls | None,
    credentials: Credentials,
    follow_members: bool | None = None,
    namespace: str | None = None,
) -> tuple[list[Endpoint], Tls | None, Credentials, str, ProfileFile | None]:
    """Merge a client's arguments with the profile that `path` or `COORD_PROFILE` names.

    Returns the endpoints, TLS settings, credentials and namespace to use, and the profile, if there is one.
    """
    # A CLI command passes a `ProfileFile` instead of a path. Its flags are already merged in, so use it as it is.
    if isinstance(path, ProfileFile):
        return path.endpoints.in_use, path.tls, path.credentials, path.profile.namespace or "", path
    if namespace is None:
        namespace = os.environ.get(NAMESPACE_VARIABLE, "").strip() or None
    if namespace is not None:
        check_namespace(namespace)
    path = os.environ.get(VARIABLE, "").strip() if path is None else path
    if not path:
        parsed = parse_endpoints(endpoints)
        file = _without_file(parsed, tls, credentials, namespace) if follow_members else None
        return parsed, tls, file.credentials if file else credentials, namespace or "", file
    found = read_profile(path)
    texts = []
    if endpoints is not None or os.environ.get(ENDPOINTS_VARIABLE, "").strip():
        texts = [endpoint.text for endpoint in parse_endpoints(endpoints)]
    files = ("", "", "") if tls is None else (tls.ca_file, tls.cert_file, tls.key_file)
    cacert, cert, key = (os.fspath(file or "") for file in files)
    given = Profile(tuple(texts), cacert, cert, key, credentials.user, credentials.password, namespace=namespace)
    follows = (not texts and _follows_by_default()) if follow_members is None else follow_members
    file = ProfileFile(found.overridden_by(given), given, tls is None or tls.verify, follows)
    return file.endpoints.in_use, file.tls or tls, file.credentials, file.profile.namespace or "", file


def _without_file(endpoints: list[Endpoint], tls: Tls | None, login: Credentials, namespace: str | None) -> ProfileFile:
    """Build an in-memory profile from a client's arguments, so that it can learn endpoints without a file."""
    texts = tuple(endpoint.text for endpoint in endpoints)
    # If all given endpoints use TLS, require it everywhere, so that the password is never sent in plain text to a
    # learned `http://` address. An explicit `tls` argument already has that effect.
    requires_tls = tls is None and all(endpoint.is_tls for endpoint in endpoints)
    given = Profile(texts, user=login.user, password=login.password, namespace=namespace, requires_tls=requires_tls)
    return ProfileFile(given, given, verify=True, follows_members=True)


def _follows_by_default() -> bool:
    text = os.environ.get(FOLLOW_VARIABLE, "").strip().lower()
    if text not in _BOOLEANS:
        raise ValueError(f"{FOLLOW_VARIABLE} must be true or false")
    return _BOOLEANS[text]
