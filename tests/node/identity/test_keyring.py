"""Which key speaks for which member, and whose word about keys counts (S52)."""

from __future__ import annotations

import pytest
from attrs import evolve

from coord.node.identity.hello_check import check_hello
from coord.node.identity.keyring import Keyring, unknown_key
from coord.protocol.peer.hello import Hello, Purpose, Refusal, RefusalCode
from coord.protocol.peer.member_keys import MemberKeys
from tests.node.identity.test_hello_check import CLUSTER, HELLO, JOINER, LOCAL, N2, N3, N4, member

APPLIED = MemberKeys(CLUSTER, 10, {N2: b"two", N3: b"three"})
NEWER = MemberKeys(CLUSTER, 11, {N2: b"two", N4: b"four"})
FOREIGN = evolve(NEWER, cluster_id=5)


def keyring(learned: MemberKeys | None = None, applied: MemberKeys = APPLIED, *, is_current: bool = False) -> Keyring:
    return Keyring(learned, b"own", lambda: applied, lambda: is_current, lambda one, key: APPLIED.keys.get(one) == key)


def test_learned_keys_count_only_while_they_are_ahead_in_the_same_cluster() -> None:
    assert keyring(NEWER).newest is NEWER
    assert keyring(FOREIGN, MemberKeys()).newest is FOREIGN
    for learned in (None, FOREIGN, evolve(NEWER, index=10)):
        assert keyring(learned).newest is APPLIED


def test_a_key_speaks_only_for_its_own_member() -> None:
    ring = keyring(NEWER)
    unchecked = keyring(applied=evolve(APPLIED, keys=None))
    claims = (N2, b"two"), (N4, b"four"), (N3, b"three"), (N2, b"four"), (N3, b"")
    assert [ring.allows(*claim) for claim in claims] == [True, True, False, False, False]
    assert [ring.is_member(*claim) for claim in claims] == [True, False, False, False, False]
    assert [ring.knows(key) for key in (b"four", b"own", b"three", b"")] == [True, True, False, False]
    assert not evolve(ring, own_key=b"").knows(b"")
    assert (ring.is_required, unchecked.is_required) == (True, False)
    assert all(unchecked.allows(*claim) and unchecked.knows(claim[1]) for claim in claims)
    assert not unchecked.is_member(N2, b"four")


@pytest.mark.parametrize(
    ("ring", "keys", "key", "is_taken"),
    [
        pytest.param(keyring(), NEWER, b"two", True, id="news"),
        pytest.param(keyring(), NEWER, b"four", False, id="from a key that only vouches for itself"),
        pytest.param(keyring(is_current=True), NEWER, b"two", False, id="to a member that is current"),
        pytest.param(keyring(), evolve(NEWER, index=10), b"two", False, id="no news"),
        pytest.param(keyring(), FOREIGN, b"two", False, id="of another cluster"),
        pytest.param(keyring(NEWER, MemberKeys()), evolve(FOREIGN, index=1), b"two", True, id="to an empty node"),
    ],
)
def test_whose_keys_are_taken(ring: Keyring, keys: MemberKeys, key: bytes, is_taken: bool) -> None:
    assert (ring.learn(keys, key), ring.learned is keys) == (is_taken, is_taken)


@pytest.mark.parametrize("is_current", [False, True])
def test_only_a_member_that_is_current_forgets_what_it_was_told(is_current: bool) -> None:
    (ring := keyring(NEWER, is_current=is_current)).forget_if_current()
    assert ring.newest is (APPLIED if is_current else NEWER)


PROBE = evolve(HELLO, purpose=Purpose.PROBE)
ASKS_FOR_ID = evolve(JOINER, purpose=Purpose.PROBE)


@pytest.mark.parametrize(
    ("hello", "key", "added_key", "code"),
    [
        (HELLO, b"x", b"four", RefusalCode.UNKNOWN_KEY),
        (evolve(HELLO, member=9), b"x", b"four", RefusalCode.REMOVED),
        (evolve(HELLO, cluster_id=5), b"x", b"four", RefusalCode.OTHER_CLUSTER),
        (evolve(HELLO, incarnation=7), b"x", b"four", RefusalCode.UNKNOWN_KEY),
        (evolve(HELLO, member=N4), b"x", b"", RefusalCode.NOT_READY),
        (PROBE, b"x", b"four", None),
        (evolve(PROBE, to=0), b"x", b"four", None),
        (evolve(PROBE, cluster_id=0), b"x", b"four", None),
        (ASKS_FOR_ID, b"four", b"four", None),
        (ASKS_FOR_ID, b"x", b"", None),
        (ASKS_FOR_ID, b"two", b"four", RefusalCode.UNKNOWN_KEY),
        (evolve(ASKS_FOR_ID, peer_urls=("http://n5:7380",)), b"x", b"four", RefusalCode.NOT_ADDED),
    ],
)
def test_what_another_key_is_told(hello: Hello, key: bytes, added_key: bytes, code: RefusalCode | None) -> None:
    members = {N2: member(N2, key=b"two"), N4: member(N4, 0, is_learner=True, key=added_key)}
    local = evolve(LOCAL, members={**LOCAL.members, **members})
    ring = keyring(applied=evolve(APPLIED, keys={one.id: one.key for one in members.values() if one.key}))
    answer = ring.check_hello(hello, key, check_hello(hello, local), local)
    assert (answer.code if isinstance(answer, Refusal) else None) is code


def test_a_refusal_names_the_caller_and_its_key() -> None:
    assert unknown_key("n2", b"\xab" * 32).text.startswith(f"n2 presented the key {'ab' * 8}, and")
    assert "only if you are sure that it is a member, copy members.keys" in unknown_key("n2", b"").text
    assert unknown_key("", b"").text.startswith("a member presented no certificate, and")
