"""Records on disk how far the setup of a host has got, so that rerunning an interrupted command resumes it."""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final

from attrs import asdict, field, frozen

from coord.command_base.errors import CommandError
from coord.files.atomic_file import write_atomically

LEAVE: Final = "leave"
"""The value of `Progress.command` once `coord leave` is done with the cluster and only local cleanup remains.
`Progress.record` then names the directory into which the member's data is moved."""


class Stage(StrEnum):
    """The stages of a host's setup, in order. All steps between two stages are safe to repeat."""

    BEGUN = "begun"
    WRITTEN = "written"
    """The CA and the host's configuration files are written, so the join token does not have to be redeemed again."""
    MEMBER = "member"
    """The cluster has been created, or has added this member. From this stage on, this host never bootstraps a
    cluster."""
    DONE = "done"


_STORED_AS: Final = {"join_secret": "claim"}
"""The fields of `Progress` that have another name in the file, which every release must be able to read."""


@frozen
class Progress:
    """The saved progress of a setup command, such as `init` or `join`.

    `join_secret` is random, and is sent with the join token. On a retry, it proves that this host was the one that
    used the token.
    """

    command: str
    stage: Stage = field(default=Stage.BEGUN, converter=Stage)
    token_sha256: str = ""
    """The SHA-256 of the join token for `coord join`, or the `Backup.sha256` that identifies the backup for `coord init
    --from`."""
    join_secret: str = field(factory=secrets.token_hex, repr=False)
    record: str = ""
    """The name of the role that records the join token in the cluster, kept so that the role can be deleted after the
    join."""
    lost: Sequence[str] = field(default=(), converter=tuple)
    """The names of the lost members for which `coord recover` has yet to print join tokens."""

    def save(self, path: Path) -> None:
        """Write the progress to `path` atomically, as JSON."""
        stored = {_STORED_AS.get(name, name): value for name, value in asdict(self).items()}
        write_atomically(path, json.dumps(stored, indent=2) + "\n", 0o600)


def read_progress(path: Path) -> Progress | None:
    """Return the progress that an earlier setup command saved in `path`, or None if there is no such file."""
    try:
        names = {key: name for name, key in _STORED_AS.items()}
        return Progress(**{names.get(key, key): value for key, value in {**json.loads(path.read_bytes())}.items()})
    except FileNotFoundError:
        return None
    except ValueError, TypeError:
        hint = (
            "restore the file from a copy; only the setup commands need it, so a node that is already set up still runs"
        )
        raise CommandError(f"the setup progress file {path} is corrupt", hint=hint) from None


def refuse_while_leaving(path: Path) -> None:
    """Raise `CommandError` if `coord leave` has begun to take the host's files away."""
    if (found := read_progress(path)) is not None and found.command == LEAVE:
        raise CommandError(
            "'coord leave' was started on this host, and has not finished", hint="run 'coord leave' again to finish it"
        )
