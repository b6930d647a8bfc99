"""The immediate answer to a free lock agrees with the stored records, whatever has happened to its keys."""

import random
from collections import Counter

import pytest

from coord.mvcc.writes import writer
from coord.protocol.entries import encode_version
from coord.protocol.locks import LockWait, contender_key, prefix_of
from coord.protocol.ops import Op
from tests.mvcc.rig import ALL, DELETE, PUT, run
from tests.node.locks.test_waits import ABSENT, BEHIND, OWNED, Member

LEASES = (1, 0xA, 0x1A, 2**63 - 1)
NAMED = {contender_key(prefix, lease): lease for prefix in (b"a/", b"a/1/", b"/") for lease in LEASES}
KEYS = [*NAMED, b"a/01", b"a/A", b"a/", b"1"]
BUG = b"raises"


def change(member, randomness):
    def put(key):
        lease = NAMED.get(key, 1) if randomness.random() < 0.75 else randomness.choice((0, *LEASES))
        return [key, b"v", lease]

    keys = randomness.sample(KEYS, 3)
    machine = member.machine
    match randomness.randrange(20):
        case 0:
            member.write(DELETE, keys[0])
        case 1:
            member.write(DELETE, *sorted(keys[:2]))
        case 2:
            lease = randomness.choice(LEASES)
            member.expire(lease) if randomness.random() < 0.5 else member.write(Op.LEASE_REVOKE, lease)
            member.write(Op.LEASE_GRANT, 60, lease)
        case 3:
            assert member.txn([], [[PUT, put(keys[0])], [DELETE, [keys[1]]], [PUT, put(keys[2])]]).ok
        case 4 | 5:
            before = member.range(*ALL)
            last = [keys[2], BUG, put(keys[2])[2]]
            assert not member.txn([], [[PUT, put(keys[0])], [DELETE, [keys[1]]], [PUT, last]]).ok
            assert member.range(*ALL) == before
        case 6:
            member.entry(*([0, PUT, None, [key, randomness.choice((b"v", BUG))]] for key in keys))
        case 7:
            member.put(keys[0], b"", put(keys[0])[2], False, True)
            member.put(keys[1], b"w", 0, False, False, True)
        case 8:
            answer = member.write(Op.REVERT, *ALL, machine.revision, sorted([[keys[0], b"old"], [keys[1]]]))
            assert answer.ok == (machine.version == 3), answer
        case 9:
            member.apply(encode_version(randomness.choice((2, 3))))
        case 10:
            member.write(Op.COMPACT, machine.revision)
            member.compact_physically()
        case 11:
            member.reload()
            member.waits.machine = member.machine
        case 12:  # as after a snapshot
            machine.flush_rows()
            run(machine.reload())
            member.waits.restart()
        case _:
            assert member.put(*put(keys[0])).ok


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(5))
def test_exactly_the_only_contender_is_answered_at_once(seed, monkeypatch):
    encode_record = writer.encode_record

    def encode_or_raise(*fields):
        if fields[-1] == BUG:
            raise ValueError
        return encode_record(*fields)

    monkeypatch.setattr(writer, "encode_record", encode_or_raise)
    randomness = random.Random(seed)
    member = Member()
    fences = {}
    seen = Counter()
    member.apply(encode_version(3))
    for lease in LEASES:
        member.write(Op.LEASE_GRANT, 60, lease)
    for _ in range(300):
        change(member, randomness)
        contenders = {}
        for key, created, _, _, lease, _ in member.range(*ALL)[0]:
            if b"/" in key:
                fences.setdefault(key, set()).add(created)
                if key == contender_key(prefix_of(key), lease):
                    contenders.setdefault(prefix_of(key), {})[key] = created
        assert member.machine.locks.leases.named == {name: dict.fromkeys(keys) for name, keys in contenders.items()}
        for key, known in fences.items():
            for fence in sorted(known)[-2:]:  # the older one is that of a repeated request
                rivals = contenders.get(prefix_of(key), {})
                permits = randomness.choice((1, 1, 2))
                ahead = sum(other < fence for other in rivals.values())
                state = ABSENT if rivals.get(key) != fence else OWNED if ahead < permits else BEHIND
                hold = randomness.randrange(8)
                member.waits.is_paused = hold == 0
                member.machine.is_applying = hold == 1
                member.states.clear()
                member.waits.add(member, 1, LockWait(key, fence, 0, permits, True))
                is_at_once = bool(member.states)
                assert is_at_once == (hold > 1 and rivals == {key: fence})
                member.waits.is_paused = member.machine.is_applying = False
                member.settled()
                assert member.states == {1: state}
                assert member.is_empty
                seen[state, is_at_once] += 1
    assert len(seen) == 4, seen
