"""The registered public keys of a cluster's members, as one member knows them from its applied log (S52)."""

from __future__ import annotations

import json
from collections.abc import Mapping
from typing import Any, Final

from attrs import frozen

from coord.errors import DecodeError
from coord.protocol.fields import BOOL, LIST, UINT, Field, read_fields

_FIELDS: Final = (Field("cluster id", UINT), Field("index", UINT), Field("required", BOOL), Field("keys", LIST))


@frozen
class MemberKeys:
    """The fingerprints of the members' registered public keys, as of the log entry at `index`.

    `keys` maps member ids to fingerprints. It is None if the cluster does not require registered keys.
    """

    cluster_id: int = 0
    index: int = 0
    keys: Mapping[int, bytes] | None = None

    def to_wire(self) -> list[Any]:
        """Return the keys as a list for encoding, in the format `member-keys` of peer.cddl."""
        rows = [[member, key] for member, key in sorted((self.keys or {}).items())]
        return [self.cluster_id, self.index, self.keys is not None, rows]

    def to_text(self) -> str:
        """Return the keys as JSON text, which is the content of the file `HostFiles.member_keys`."""
        keys = {f"{member:x}": key.hex() for member, key in sorted((self.keys or {}).items())}
        return json.dumps({"cluster": f"{self.cluster_id:x}", "index": self.index, "keys": keys}, indent=2) + "\n"

    @staticmethod
    def from_text(text: str) -> MemberKeys:
        """Parse the JSON text that `to_text` returned. Raises `ValueError`."""
        try:
            found = json.loads(text)
            keys = {int(member, 16): bytes.fromhex(key) for member, key in found["keys"].items()}
            return MemberKeys(int(found["cluster"], 16), int(found["index"]), keys)
        except ValueError, TypeError, KeyError, AttributeError, OverflowError, RecursionError:
            raise ValueError("the text is not a valid list of the members' registered keys") from None


def read_member_keys(what: str, items: list[Any], position: int) -> MemberKeys | None:
    """Return the keys at `position` of a message, if it has them. Raises `DecodeError`."""
    if len(items) <= position or type(items[position]) is not list:
        return None
    cluster_id, index, is_required, rows = read_fields(f"the keys of {what}", items[position], _FIELDS)
    if not all(type(row) is list and [*map(type, row[:2])] == [int, bytes] for row in rows):
        raise DecodeError(
            f"malformed peer message: each member key in {what} must be a pair of a member id and a byte string"
        )
    return MemberKeys(cluster_id, index, {member: key for member, key, *_ in rows} if is_required else None)
