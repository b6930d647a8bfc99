"""A member whose cluster has stopped for another one (S49). It opens neither its log nor its store.

Its process stays, so that no supervisor restarts it. It tells the other members, and follows a later choice.
"""

from __future__ import annotations

import shlex
from collections.abc import Callable
from math import inf
from typing import Final

import trio
from attrs import define, evolve, field

from coord.errors import DecodeError
from coord.limits import PEER_HELLO_BYTES_MAX
from coord.node.identity.keyring import Keyring
from coord.node.identity.succession import Succession
from coord.node.members.bootstrap import RETRY_S, Flags, hello_of
from coord.node.peers.probe import Dial
from coord.node.peers.timeouts import PeerTimeouts
from coord.node.ports import Log
from coord.protocol.peer.cluster_status import Replacement
from coord.protocol.peer.hello import Refusal, RefusalCode, decode_hello, encode_answer
from coord.protocol.peer.member_keys import MemberKeys
from coord.protocol.release import OWN
from coord.store.data_directory import DataDirectory
from coord.transport.link import Link, LinkClosed

_REMIND_S: Final = 60.0
"""How often the log repeats why the member has stopped."""
_CAUSES: Final = {
    1: "its cluster {stopped:x} was replaced by cluster {chosen:x}, which was recovered or restored",
    2: "its cluster {stopped:x} was made to replace cluster {chosen:x}, which served without a break or was chosen",
}
_CHOSEN: Final = "an operator has chosen cluster {chosen:x} over its cluster {stopped:x}"


@define(eq=False, repr=False)
class StoppedMember:
    """Waits for another choice. The caller passes links at the peer port to `accept`."""

    directory: DataDirectory
    flags: Flags
    dial: Dial
    log: Log
    wall_clock: Callable[[], float]
    timeouts: PeerTimeouts
    keys: MemberKeys | None = None
    cause: Replacement = field(init=False)
    _succession: Succession = field(init=False)

    def __attrs_post_init__(self) -> None:
        lineage = self.directory.lineage
        hello = evolve(hello_of(self.flags, self.directory.identity, OWN), cluster_id=lineage.stopped)
        keys = self.keys if self.keys and self.keys.cluster_id == lineage.stopped else None
        self._succession = Succession(
            self.directory,
            self.dial,
            self.log,
            self.wall_clock,
            self.timeouts,
            hello=lambda: hello,
            cluster_id=lambda: lineage.stopped,
            member_urls=lambda: lineage.member_urls,
            unconfirmed_s=lambda: inf,
            keyring=Keyring.without_state(keys),
        )
        self.cause = next(one for one in lineage.replacements if one.stopped == lineage.stopped)

    @property
    def why(self) -> str:
        """Why this member serves nobody."""
        cause = self.cause
        text = _CAUSES.get(cause.choice, _CHOSEN).format(stopped=cause.stopped, chosen=cause.chosen)
        return f"{self.flags.name} has stopped serving: {text}"

    @property
    def remedy(self) -> str:
        """What the operator can do."""
        # A successor keeps the places of the old members. The old cluster knows this one with another directory.
        replace = "replace the member with 'coord member remove' and 'coord member add', "
        first = "" if self.cause.stopped == self.cause.old else replace
        return (
            f"Its data are kept. To rejoin, stop this node, {first}move the content of its --data-dir away, and start "
            "it; on a host from 'coord init' or 'coord join', move the data away, and use a token of 'coord invite'. "
            f"To stop the other cluster instead, run 'coord recover --resume --data-dir "
            f"{shlex.quote(str(self.directory.path))}'"
        )

    async def run(self, on_wait: Callable[[str], None] = lambda _: None) -> None:
        """Return when this member's cluster was chosen. `on_wait` is called before each new try."""
        logged_at = float("-inf")
        while why := self._succession.cluster_status().stopped_by:
            if why.choice != self.cause.choice or trio.current_time() - logged_at >= _REMIND_S:
                self.cause, logged_at = why, trio.current_time()
                ids = {"stopped": why.stopped, "chosen": why.chosen}
                self.log("node.cluster.stopped", **ids, reason=self.why, remedy=self.remedy)
            on_wait(f"{self.why}. {self.remedy}")
            await trio.sleep(RETRY_S)
            await self._succession.ask()
            self._succession.adopt(self.directory.read_choice())
        self.log("node.cluster.resumed", stopped=self.cause.chosen, chosen=self.cause.stopped)

    async def accept(self, link: Link) -> None:
        """Refuse the hello on a link that another node has dialed."""
        async with link:
            with trio.move_on_after(self.timeouts.dial_s):
                try:
                    decode_hello(await link.recv_short(PEER_HELLO_BYTES_MAX))
                    refusal = Refusal(RefusalCode.STOPPED, self.why, status=self._succession.cluster_status())
                    link.send(encode_answer(refusal))
                    await link.recv_short(PEER_HELLO_BYTES_MAX)
                except (LinkClosed, DecodeError):
                    return
