"""The file in which a node lists its cluster's members, so that it can find them if its data directory is wiped."""

from __future__ import annotations

import json
from collections.abc import Mapping
from pathlib import Path
from typing import Final, NamedTuple

_CHARACTERS_MAX: Final = 1 << 20


class MemberUrls(NamedTuple):
    """The URLs at which other members and clients can reach a member."""

    peer_urls: tuple[str, ...]
    client_urls: tuple[str, ...]


def render_members(members: Mapping[str, MemberUrls]) -> str:
    """Return the content of the members file: a JSON object that maps each member's name to its URLs."""
    return json.dumps({name: members[name]._asdict() for name in sorted(members)}, indent=2) + "\n"


def read_members(path: Path) -> dict[str, MemberUrls]:
    """Return the members by name, or an empty dict if the file is missing. Raises `ValueError` for a bad file."""
    try:
        with path.open(encoding="utf-8") as file:
            found = json.loads(file.read(_CHARACTERS_MAX))
        return {
            name: MemberUrls(*(tuple(map(str, urls[key])) for key in MemberUrls._fields))
            for name, urls in found.items()
        }
    except FileNotFoundError:
        return {}
    except OSError as error:
        raise ValueError(f"{path}: {error.strerror}") from None
    except ValueError, TypeError, KeyError, AttributeError, RecursionError:
        raise ValueError(
            f"{path} is not a valid members file: check the path, or copy it from another member. Move it aside only "
            "if this node still has its data, because a node with neither data nor this file creates a new, separate "
            "cluster"
        ) from None
