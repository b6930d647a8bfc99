"""Decides which host key may act as which member (S52). This module does no I/O.

A removed host still has the CA's private key, so a valid certificate proves nothing. Only the key that is registered
for a member in the log does. However, a member needs a link to receive the log, and the leader may have joined while
this member was down. Each welcome therefore carries the member keys that its sender knows, and a member adopts a newer
list if it already trusts the sender's key.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from attrs import define

from coord.node.identity.hello_check import LocalView
from coord.protocol.peer.hello import Hello, Purpose, Refusal, RefusalCode, Welcome
from coord.protocol.peer.member_keys import MemberKeys

_NO_CERTIFICATE: Final = "no certificate"
"""Do not reword this. A refusal is logged without a `reason_code`, so `coord explain` recognizes a problem with the TLS
settings by these words: see `explain/uncoded_reasons.py`."""


@define(eq=False)
class Keyring:
    """The host keys of the members, against which peer links are checked.

    `learned` is a list of keys from this host's keys file or from another member. It takes precedence over the applied
    state for as long as it is newer.
    """

    learned: MemberKeys | None
    own_key: bytes
    applied: Callable[[], MemberKeys]
    is_current: Callable[[], bool]
    """Returns whether a leader confirms that this member's applied state is up to date."""
    is_registered: Callable[[int, bytes], bool]
    """Called with a member id and a key. Returns whether the applied state has that key for that member, and the member
    has not been removed."""

    @classmethod
    def without_state(cls, learned: MemberKeys | None = None) -> Keyring:
        """Return a keyring for a process that applies no log, because it has no cluster yet or has stopped serving."""
        return cls(learned, b"", MemberKeys, is_current=lambda: False, is_registered=lambda member, key: False)

    @property
    def newest(self) -> MemberKeys:
        """The member keys in effect: the learned ones if they are newer, otherwise those of the applied state."""
        applied = self.applied()
        learned = self.learned
        if learned is None or applied.cluster_id not in (0, learned.cluster_id) or learned.index <= applied.index:
            return applied
        return learned

    @property
    def is_required(self) -> bool:
        """True if the cluster requires registered keys on peer links. Otherwise no peer is refused for its key."""
        return self.newest.keys is not None

    def allows(self, member: int, key: bytes) -> bool:
        """Return whether a peer that presents this key may act as `member`."""
        keys = self.newest.keys
        return keys is None or keys.get(member) == key

    def knows(self, key: bytes) -> bool:
        """Return whether answers from a peer with this key can be trusted, whichever member the key belongs to.

        The member id is ignored, because a host that has lost its disk keeps its key but gets a new id.
        """
        keys = self.newest.keys
        return keys is None or key in keys.values() or key == self.own_key != b""

    def is_member(self, member: int, key: bytes) -> bool:
        """Return whether `key` is the registered key of the current member `member`.

        Unlike `allows`, this demands a registered key even if the cluster does not require keys.
        """
        return self.is_registered(member, key) and self.allows(member, key)

    def learn(self, keys: MemberKeys, key: bytes) -> bool:
        """Adopt the member keys from a welcome if they are newer and the sender's `key` is trusted.

        Return whether they were adopted.
        """
        newest = self.newest
        if not self.knows(key) or self.is_current():
            return False
        # Keys of a different cluster are adopted only by a node without a cluster, whose keys file may date from before
        # the cluster was recovered under a new id.
        is_news = keys.index > newest.index if keys.cluster_id == newest.cluster_id else not self.applied().cluster_id
        if is_news:
            self.learned = keys
        return is_news

    def forget_if_current(self) -> None:
        """Drop the learned keys once the applied state is known to be up to date.

        Otherwise a member could send a list of keys with a made-up high index, which would stay in effect even after
        that member was removed.
        """
        if self.is_current():
            self.learned = None

    def check_hello(self, hello: Hello, key: bytes, answer: Welcome | Refusal, local: LocalView) -> Welcome | Refusal:
        """Return the answer to a hello whose sender does not have the key of the member that it claims to be.

        `answer` is what the answer would be if keys were ignored. Most probes still get that answer: a probe only asks
        who is here, and the answer contains no secret. `coord recover` and the detection of a replaced cluster depend
        on this.
        """
        if isinstance(answer, Refusal) and answer.code in (RefusalCode.REMOVED, RefusalCode.OTHER_CLUSTER):
            return answer
        member = answer.your_member if isinstance(answer, Welcome) else hello.member
        row = local.members.get(member)
        is_waiting = row is not None and not row.key
        if hello.purpose is Purpose.PROBE:
            asks_to_join = isinstance(answer, Welcome) and not hello.cluster_id and not hello.to
            if not asks_to_join or is_waiting or self.allows(member, key):
                return answer
        elif is_waiting:
            return Refusal(RefusalCode.NOT_READY, f"the key of member {member:x} is not registered yet: try again")
        return unknown_key(hello.name, key)


def unknown_key(who: str, key: bytes) -> Refusal:
    """Return the refusal for a process that calls or answers as a member, and lacks that member's key."""
    shown = f"the key {key.hex()[:16]}" if key else _NO_CERTIFICATE
    return Refusal(
        RefusalCode.UNKNOWN_KEY,
        f"{who or 'a member'} presented {shown}, and this node accepts only the key that is registered for that "
        "member. If it joined recently, this resolves itself once a member that both know is running; otherwise, only "
        "if you are sure that it is a member, copy members.keys from it to this host, and restart this node. If it "
        "has lost its key, replace it with 'coord invite --replace'. If it is not a member, block its address",
    )
