"""Writes or updates a profile file, and warns if the nodes would refuse a client that uses it."""

from __future__ import annotations

import ssl
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from http import HTTPStatus
from http.client import HTTPException
from pathlib import Path
from typing import Final

from attrs import evolve

from coord.cli.global_flags import Settings
from coord.cli.public_pages import get_page
from coord.cli.stdio import show, show_message
from coord.client.connection.profile import Profile, read_profile, render_profile
from coord.command_base.errors import CommandError
from coord.files.atomic_file import write_atomically
from coord.hosts.profile_edits import update_profile
from coord.transport.tls.socket import HANG_UPS

_REASON_CHARACTERS_MAX: Final = 300
"""The reason for a refusal is truncated to this length, because a proxy may answer with a whole HTML page."""


def write_profile(settings: Settings, path: Path | None, profile: Profile) -> None:
    """Write a new profile. Without a path, print it. Raises `OSError`."""
    if path is None:
        show(render_profile(profile).encode())
    else:
        write_atomically(path, render_profile(profile), 0o600)
    _warn_if_refused(settings, profile, str(path or "this profile"))


def change_profile(settings: Settings, path: Path, values: Mapping[str, str | Sequence[str]]) -> None:
    """Set `values` in the profile file at `path`, which must exist and be valid. Raises `OSError`."""
    update_profile(path, values)
    _warn_if_refused(settings, read_profile(path), str(path))


def _warn_if_refused(settings: Settings, profile: Profile, name: str) -> None:
    """Try each endpoint of `profile` with the profile's TLS settings, and warn if any refuses the connection.

    That this command could connect proves nothing: it may have used another certificate or another node.
    """
    tls = profile.tls(verify=settings.tls is None or settings.tls.verify)
    trying = evolve(settings, tls=tls, command_timeout_s=settings.dial_timeout_s)

    def ask(endpoint: str) -> str:
        if not _why_refused(trying, endpoint):
            return ""
        # The node refused the profile's TLS settings, but perhaps only because it has not yet applied this command's
        # enabling of authentication. Make it catch up with a linearizable read, and then test again.
        with suppress(CommandError), evolve(settings, endpoints=(endpoint,)).client() as client:
            client.member_list()
        return _why_refused(trying, endpoint)

    with ThreadPoolExecutor(len(profile.endpoints) or 1) as threads:
        reasons = dict(zip(profile.endpoints, threads.map(ask, profile.endpoints), strict=True))
    if refusing := [endpoint for endpoint, why in reasons.items() if why]:
        show_message(
            f"Warning: a client that uses {name} would be refused by {', '.join(refusing)}: {reasons[refusing[0]]}"
        )
        if tls is not None and not profile.cert:
            show_message(
                "If the nodes require a client certificate, add cert and key to the profile, or set "
                "client-cert-optional on the nodes"
            )


def _why_refused(settings: Settings, endpoint: str) -> str:
    """Return why the node refuses these TLS settings, or an empty string if it accepts them or is unreachable."""
    try:
        status, text = get_page(settings, endpoint, "/version")
    except HANG_UPS:
        # A connection that is simply closed does not count as a refusal of the TLS settings. A node would send a TLS
        # alert, whereas a proxy just hangs up if its member is down.
        return ""
    except ssl.SSLError as error:
        return f"the TLS handshake fails: {error.reason}"
    except OSError, HTTPException, ValueError:
        return ""
    return (
        (text.strip()[:_REASON_CHARACTERS_MAX] or "HTTP status 403 (Forbidden)")
        if status == HTTPStatus.FORBIDDEN
        else ""
    )
