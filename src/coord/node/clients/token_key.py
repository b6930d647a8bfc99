"""Gives a cluster a new key for auth tokens.

A removal drops the old one (S52). Members that have each restored the same backup begin without one: their stores must
be equal, and a key that followed from the backup would let its readers sign tokens.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.mvcc.auth.store import ROOT, SYSTEM
from coord.node.core.context import Part
from coord.protocol.entries import Frame, WritesHeader, encode_token_key, encode_writes
from coord.protocol.features import ISSUED_TOKENS
from coord.protocol.ops import Op, Resolved
from coord.protocol.write_batches import encode_body


@define(eq=False, repr=False)
class TokenKey(Part):
    """A leader proposes the missing key."""

    propose: Callable[[bytes], bool]
    is_leading: Callable[[], bool]
    random: Callable[[int], bytes]
    _proposed: tuple[int, int, bool] | None = None
    """The state for which a key is on its way."""

    def tick(self) -> None:
        """Propose a key if one is missing."""
        machine = self.machine
        if machine.auth.token_key or not machine.auth.is_enabled:
            self._proposed = None
            return
        state = self.raft.term, len(machine.removed), machine.requires_keys
        # S52: while two configurations are joint, the removed members still get entries.
        if state != self._proposed and self.is_leading() and not machine.outgoing:
            entry = self._entry()
            if entry and self.propose(entry):
                self._proposed = state

    def _entry(self) -> bytes:
        auth = self.machine.auth
        if ISSUED_TOKENS.is_on(self.machine.version):
            return encode_token_key(self.raft.term, len(self.machine.removed), self.random(32))
        if ROOT not in auth.users or not auth.is_root(ROOT):
            return b""  # only the first of the two writes would succeed
        # Only enabling sets a key. This entry takes one slice, so no request sees authentication disabled.
        body = encode_body([[0, Op.AUTH_DISABLE, None, []], [0, Op.AUTH_ENABLE, None, []]])
        frame = Frame(0, 0, SYSTEM.name, {1: (Resolved.TOKEN_KEY, self.random(32))}, body)
        return encode_writes(WritesHeader(0, 0, self.options.max_txn_ops), [frame])
