"""Gives a key for auth tokens to a cluster whose members have each restored the same backup.

Their stores must be equal, and a key that followed from the backup would let its readers sign tokens. So they begin
without one, and neither give nor accept a token.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.mvcc.auth.store import ROOT, SYSTEM
from coord.node.context import Part
from coord.protocol.entries import Frame, WritesHeader, encode_writes
from coord.protocol.ops import Op, Resolved
from coord.protocol.write_batches import encode_body


@define(eq=False, repr=False)
class TokenKey(Part):
    """A leader proposes the missing key, once in its term."""

    propose: Callable[[bytes], bool]
    is_leading: Callable[[], bool]
    random: Callable[[int], bytes]
    _term: int = 0

    def tick(self) -> None:
        """Propose a key if one is missing."""
        auth = self.machine.auth
        if auth.token_key or not auth.is_enabled or self._term == self.raft.term or not self.is_leading():
            return
        if ROOT not in auth.users or not auth.is_root(ROOT):
            return  # only the first of the two writes would succeed
        # Only enabling sets a key. This entry takes one slice, so no request sees authentication disabled.
        body = encode_body([[0, Op.AUTH_DISABLE, None, []], [0, Op.AUTH_ENABLE, None, []]])
        frame = Frame(0, 0, SYSTEM.name, {1: (Resolved.TOKEN_KEY, self.random(32))}, body)
        if self.propose(encode_writes(WritesHeader(0, 0, self.options.max_txn_ops), [frame])):
            self._term = self.raft.term
