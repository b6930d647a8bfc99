"""Decides which key speaks for which member (S52). Pure.

A removed host still has the CA's key, so a certificate proves nothing. Only the key that the log has registered does.
But a member needs a link to get the log, and its leader may have joined while it was down. So each welcome carries the
keys that its sender knows, and a member takes newer ones from a key that it knows already.
"""

from __future__ import annotations

from collections.abc import Callable

from attrs import define

from coord.node.identity.hello_check import LocalView
from coord.protocol.peer.hello import Hello, Purpose, Refusal, RefusalCode, Welcome
from coord.protocol.peer.member_keys import MemberKeys


@define(eq=False)
class Keyring:
    """`learned` comes from the host's file or from another member. It counts while the applied state is older."""

    learned: MemberKeys | None
    own_key: bytes
    applied: Callable[[], MemberKeys]
    is_current: Callable[[], bool]
    """Returns whether a leader confirms that the applied state is current."""
    is_registered: Callable[[int, bytes], bool]
    """Returns whether the applied state has this key for a member that stays."""

    @classmethod
    def without_state(cls, learned: MemberKeys | None = None) -> Keyring:
        """Return the keyring of a process that applies no log: it has no cluster yet, or has stopped serving."""
        return cls(learned, b"", MemberKeys, is_current=lambda: False, is_registered=lambda member, key: False)

    @property
    def newest(self) -> MemberKeys:
        """The keys that count."""
        applied = self.applied()
        learned = self.learned
        if learned is None or applied.cluster_id not in (0, learned.cluster_id) or learned.index <= applied.index:
            return applied
        return learned

    @property
    def is_required(self) -> bool:
        """True if links are checked at all."""
        return self.newest.keys is not None

    def allows(self, member: int, key: bytes) -> bool:
        """Return whether a link with this key may count as `member`."""
        keys = self.newest.keys
        return keys is None or keys.get(member) == key

    def knows(self, key: bytes) -> bool:
        """Return whether the answers of this key count. A member that has lost its disk has its key, and a new id."""
        keys = self.newest.keys
        return keys is None or key in keys.values() or key == self.own_key != b""

    def is_member(self, member: int, key: bytes) -> bool:
        """Return whether this is the registered key of a present member, even if the cluster requires no keys."""
        return self.is_registered(member, key) and self.allows(member, key)

    def learn(self, keys: MemberKeys, key: bytes) -> bool:
        """Take the keys in a welcome from `key`, if they are news. Return whether they are."""
        newest = self.newest
        if not self.knows(key) or self.is_current():
            return False
        # An empty node may have the file of a cluster that was recovered since.
        is_news = keys.index > newest.index if keys.cluster_id == newest.cluster_id else not self.applied().cluster_id
        if is_news:
            self.learned = keys
        return is_news

    def forget_if_current(self) -> None:
        """Drop what was learned. Else a made-up index would let one member's word outlast its removal."""
        if self.is_current():
            self.learned = None

    def check_hello(self, hello: Hello, key: bytes, answer: Welcome | Refusal, local: LocalView) -> Welcome | Refusal:
        """Return the answer to a hello whose key is not its member's. `answer` is the one that ignores keys.

        A probe only asks, and its answer has no secret. A replaced cluster and `coord recover` depend on that answer.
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
    shown = f"the key {key.hex()[:16]}" if key else "no certificate"
    return Refusal(
        RefusalCode.UNKNOWN_KEY,
        f"{who or 'a member'} shows {shown}, which is not registered for it here. If it has joined lately, this passes "
        "when a member that both know is up; else, only if you are sure that it is a member, copy members.keys from it "
        "to this host, and restart this node. If it has lost its key, replace it with 'coord invite --replace'. If it "
        "is no member, block its address",
    )
