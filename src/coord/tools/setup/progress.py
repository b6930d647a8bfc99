"""How far the setup of a host has come. It is on the disk, so that the same command can go on."""

from __future__ import annotations

import json
import secrets
from collections.abc import Sequence
from enum import StrEnum
from pathlib import Path
from typing import Final

from attrs import asdict, field, frozen

from coord.helpers.atomic_file import write_atomically
from coord.tools.errors import CommandError

LEAVE: Final = "leave"
"""The `command` once the cluster has let this host go. `record` then names the directory of the kept data."""


class Stage(StrEnum):
    """The stages, in their order. All steps between two of them can be repeated."""

    BEGUN = "begun"
    WRITTEN = "written"
    """The host has the CA and its files, so it needs no token any more."""
    MEMBER = "member"
    """The cluster is founded, or has added this member. From here on, nothing founds one."""
    DONE = "done"


@frozen
class Progress:
    """`command` is `init` or `join`. `claim` proves that it was this host that used a token."""

    command: str
    stage: Stage = field(default=Stage.BEGUN, converter=Stage)
    token_sha256: str = ""
    """The hash of the token of `join`, or of the backup of `init`."""
    claim: str = field(factory=secrets.token_hex, repr=False)
    record: str = ""
    """The role of the token, until it is deleted."""
    lost: Sequence[str] = field(default=(), converter=tuple)
    """The members for which `coord recover` has still to show tokens."""

    def save(self, path: Path) -> None:
        """Write the file."""
        # Release 0.4 refuses a field that it does not know.
        fields = asdict(self, filter=lambda one, value: one.name != "lost" or bool(value))
        write_atomically(path, json.dumps(fields, indent=2) + "\n", 0o600)


def read_progress(path: Path) -> Progress | None:
    """Return what an earlier command has saved, if there was one."""
    try:
        return Progress(**json.loads(path.read_bytes()))
    except FileNotFoundError:
        return None
    except (ValueError, TypeError):
        hint = "restore it; a node that is set up already runs without it"
        raise CommandError(f"{path} is damaged", hint=hint) from None


def refuse_while_leaving(path: Path) -> None:
    """Raise `CommandError` if `coord leave` has begun to take the host's files away."""
    if (found := read_progress(path)) is not None and found.command == LEAVE:
        raise CommandError("this host has begun to leave its cluster", hint="'coord leave' finishes that")
