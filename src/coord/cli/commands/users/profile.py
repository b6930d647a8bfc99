"""`coord profile refresh`: writes the cluster's current endpoints and CAs into a profile file."""

from __future__ import annotations

from pathlib import Path

from coord.cli.command import Command, Group
from coord.cli.commands.users.current_profile import changes, current_profile, settings_for
from coord.cli.commands.users.saving_profiles import change_profile
from coord.cli.flags import Parsed
from coord.cli.global_flags import Settings, cluster_errors
from coord.cli.output.printer import text_lines
from coord.cli.stdio import show
from coord.client.connection.profile import Profile, read_profile
from coord.command_base.errors import CommandError, bad_arguments, file_errors
from coord.errors import ConnectionFailed

_NOT_ITS_OWN = ("user", "password", "cert", "key", "insecure-skip-tls-verify")


def _refresh(line: Parsed, settings: Settings) -> None:
    file = line.words[0] if line.words else settings.profile.path
    if len(line.words) > 1 or not file:
        raise bad_arguments(
            "profile refresh requires exactly one profile file", "for example: coord profile refresh app.toml"
        )
    if flag := next((name for name in _NOT_ITS_OWN if name in line.given), ""):
        raise bad_arguments(
            f"--{flag} cannot be used here, because a profile is refreshed with its own credentials and TLS checks"
        )
    if Path(file).exists() and not Path(file).is_file():
        raise bad_arguments(f"{file} is not a regular file")
    with cluster_errors():
        saved = read_profile(file)
    given = Profile(settings.given.endpoints, settings.given.cacert)
    known = (*given.endpoints, *saved.endpoints) if settings.follows_members else given.endpoints or saved.endpoints
    # Log in with the profile's own credentials only. Environment variables may name another user, whose password this
    # command must neither prompt for nor send.
    own = settings_for(saved.overridden_by(given), settings)
    try:
        current = current_profile(own, known)
    except CommandError as failure:
        if isinstance(failure.__cause__, ConnectionFailed):
            failure.hint = (
                "if the profile's hosts are gone, specify a current member with --endpoints; if its CA was retired, "
                "pass the new CA with --cacert"
            )
        raise
    values = changes(saved, current)
    with file_errors():
        change_profile(own, Path(saved.path), values)
    ca = ", and the cluster's current CA" if "cacert" in values else ""
    show(text_lines([f"{file} now has the endpoints {', '.join(current.endpoints)}{ca}"]))


profile = Group(
    "profile",
    text="Keep a client profile (a file with endpoints, CA and credentials) up to date.",
    commands=(
        Command(
            "refresh",
            _refresh,
            usage="[<file>] [flags]",
            text="""
            Write the current members and CAs of its cluster into a profile.

            The command logs in with that profile, and needs no further permissions. Without a file, it refreshes the
            profile that commands currently use. Running programs reload the profile automatically. With
            --follow-members=false, no members are added.
            """,
            examples="""
            coord profile refresh shop.toml
            coord profile refresh shop.toml --endpoints 10.0.0.9:7379   # all its hosts are gone
            coord profile refresh shop.toml --cacert ca.crt             # its CA was retired
            """,
        ),
    ),
)
