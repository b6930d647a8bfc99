"""A transaction that would scan the store many times is refused before it reaches the log (S39)."""

from __future__ import annotations

import base64
from typing import Any

import pytest

from coord import create_revision, mod_revision, op, value, version
from coord.client.txn import txn_arguments
from coord.errors import InvalidArgument, Kind, PermissionDenied, kind_of
from coord.mvcc.auth.store import Login
from coord.mvcc.index.key_index import KeyIndex
from coord.mvcc.index.sorted_keys import SortedKeys
from coord.node.node import Node
from coord.node.writes import scan_limit
from coord.node.writes.scan_limit import check_scans
from coord.protocol.features import NEWEST
from coord.protocol.ops import Method, Op
from coord.testing.sim.node import SimClient, SimHost
from coord.types import SortOrder, SortTarget
from tests.etcd.in_memory import GrpcClient, JsonClient
from tests.mvcc.rig import PUT, Rig
from tests.node.conftest import play

NAMES = [b"k/%04d" % number for number in range(1000)]
KEYS = SortedKeys.of(NAMES, lambda block: (1, 1))
NONE = SortedKeys()
ALL = mod_revision("k/", prefix=True) > 0
WRITE = op.put("done", b"")


def is_refused(when: Any = (), then: Any = (), orelse: Any = (), dead: SortedKeys = NONE) -> bool:
    return check_scans(txn_arguments(when, then, orelse), KEYS, dead) is not None


def test_the_limit_is_twice_the_keys_of_the_store_plus_100_000() -> None:
    assert not is_refused([ALL] * 102)
    assert not is_refused([*[ALL] * 102, version("l", range_end="k") > 0, version("l", range_end="\0") > 0])
    error = check_scans(txn_arguments([*[ALL] * 102, version("k/0999", range_end="\0") > 0], [], []), KEYS, NONE)
    assert (type(error), error.kind) == (InvalidArgument, Kind.TXN_SCANS_TOO_MUCH)
    assert "cover 102,001 keys together, but at most 102,000 are allowed" in error.text


@pytest.mark.parametrize(
    ("options", "counted"),
    [
        ({"limit": 10}, 10),
        ({"limit": 5000}, 1000),
        ({"limit": 10, "min_mod_revision": 2}, 1000),
        ({"limit": 10, "sort_order": SortOrder.DESCEND}, 1000),
    ],
)
def test_only_a_plain_range_counts_up_to_its_limit(options: Any, counted: int) -> None:
    fitting = [op.get("k/", prefix=True, **options)] * (102_000 // counted)
    assert not is_refused(then=fitting)
    assert is_refused(then=fitting, orelse=[op.get("k/", prefix=True, limit=1)])


def test_a_range_at_an_earlier_revision_counts_the_deleted_keys_too() -> None:
    dead = SortedKeys.of([b"gone/%04d" % number for number in range(2000)], lambda block: (1, 1))
    fitting = [op.get("gone/", prefix=True, revision=1)] * 53 + [op.get("gone/", prefix=True)] * 50
    assert not is_refused(then=fitting, dead=dead)
    assert is_refused(then=[*fitting, op.get("gone/", prefix=True, revision=1, limit=1)], dead=dead)
    assert is_refused([ALL] * 103, dead=dead)


def test_empty_ranges_make_up_for_no_others() -> None:
    assert is_refused([*[ALL] * 103, *[version("l", range_end="k") > 0] * 200])


def test_many_ranges_within_one_block_of_the_index_add_up() -> None:
    assert is_refused([version("k/0001", range_end="k/0101") > 0] * 1021)


@pytest.mark.parametrize(
    ("compare", "counts"),
    [
        (create_revision("k/", prefix=True) == 0, False),
        (create_revision("k/", prefix=True) == 1, True),
        (create_revision("k/", prefix=True) > 0, True),
        (value("k/", prefix=True) == b"", True),
        (version("k/", prefix=True) == 0, True),
        (version("k/0001") > 0, False),
    ],
)
def test_which_compares_count(compare: Any, counts: bool) -> None:
    assert is_refused([*[ALL] * 102, compare]) == counts
    assert is_refused([ALL] * 102, orelse=[op.txn(then=[op.txn(when=[compare])])]) == counts


@pytest.mark.parametrize(
    ("options", "counts"),
    [
        ({}, True),
        ({"sort_order": SortOrder.ASCEND}, True),
        ({"sort_order": SortOrder.DESCEND}, True),
        ({"sort_target": SortTarget.VALUE, "limit": 1}, True),
        ({"min_mod_revision": 9}, True),
        ({"min_mod_revision": 9, "count_only": True}, False),
        ({"min_mod_revision": 9, "prefix": False}, False),
    ],
)
def test_which_ranges_count(options: Any, counts: bool) -> None:
    get = op.get("k/0001", **{"prefix": True, **options})
    assert is_refused([ALL] * 102, [get, op.delete("k/", prefix=True)]) == counts
    assert is_refused([ALL] * 102, orelse=[op.txn(orelse=[get])]) == counts


def test_the_lock_of_etcd_is_never_refused(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(scan_limit, "TXN_SCANNED_KEYS_SPARE", 0)
    owner = op.get("k/", prefix=True, limit=1, sort_target=SortTarget.CREATE, sort_order=SortOrder.ASCEND)
    assert not is_refused([create_revision("k/1") == 0], [WRITE, owner], [op.get("k/1"), owner])
    assert is_refused([ALL], [owner], [owner])


def test_few_ranges_or_narrow_ones_are_not_counted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.delattr(SortedKeys, "count_each")
    assert not is_refused([version("k/0001", prefix=True) > 0] * 128)
    monkeypatch.delattr(SortedKeys, "count_blocks")
    assert not is_refused([ALL] * 2)


def test_apply_takes_one_key_to_see_that_a_range_is_not_empty(monkeypatch: pytest.MonkeyPatch) -> None:
    rig = Rig()
    rig.entry(*([0, PUT, None, [name, b""]] for name in NAMES[:50]))
    taken = []
    original = KeyIndex.slice
    monkeypatch.setattr(KeyIndex, "slice", lambda *arguments: taken.append(original(*arguments)) or taken[-1])
    assert rig.write(Op.TXN, *txn_arguments([create_revision("k/", prefix=True) == 0], [WRITE], [])).result[0] is False
    assert taken == [NAMES[:1]]
    assert rig.write(Op.TXN, *txn_arguments([ALL], [WRITE], [])).result[0] is True
    assert taken[1:] == [NAMES[:1], NAMES[1:50], []]


TOO_MUCH = txn_arguments([ALL] * 3, [WRITE], [])


async def filled(node: Node, monkeypatch: pytest.MonkeyPatch) -> SimClient:
    monkeypatch.setattr(scan_limit, "TXN_SCANNED_KEYS_SPARE", 0)
    client = SimClient(node)
    await client.write_many([[0, PUT, None, [name, b""]] for name in NAMES[:10]])
    return client


def test_each_protocol_gets_the_refusal_without_a_log_entry(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = await filled(node, monkeypatch)
        index = node.machine.applied_index
        with pytest.raises(InvalidArgument, match="use fewer or narrower ranges"):
            await client.write(Op.TXN, TOO_MUCH)
        with pytest.raises(InvalidArgument, match="must be an array"):
            await client.write(Op.TXN, [])
        assert (await client.request(Method.TXN, txn_arguments([ALL] * 3, [], [])))[0] is True

        grpc = GrpcClient(node)
        await grpc.run(0.1)
        compare = [1, 2, b"k/", None, None, 0, None, None, b"k0"]
        put = [None, [b"done", b"", 0, False, False, False], None, None]
        stream = grpc.open("/etcdserverpb.KV/Txn", "TxnRequest", [compare] * 3, [put], [], end=True)
        await grpc.run(0.1)
        code, text = grpc.answers[stream].status
        assert (code, kind_of(text)) == ("3", Kind.TXN_SCANS_TOO_MUCH)

        json = JsonClient(node)
        start, end = (base64.b64encode(key).decode() for key in (b"k/", b"k0"))
        compares = [{"result": "GREATER", "target": "MOD", "key": start, "range_end": end}] * 3
        await json.post("/v3/kv/txn", {"compare": compares, "success": [{"request_put": {"key": start}}]}, end=True)
        await json.run(0.1)
        assert b"coord: transaction scans too many keys: " in json.body
        assert node.machine.applied_index == index

    play(scenario)


def test_a_retry_gets_its_answer_although_the_store_has_grown(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = SimClient(node)
        client.client = await client.write(Op.REGISTER, [])
        client.low = 1
        first = await client.write(Op.TXN, TOO_MUCH, number=1)
        await filled(node, monkeypatch)
        assert await client.write(Op.TXN, TOO_MUCH, number=1) == first, "S19"
        with pytest.raises(InvalidArgument, match="scans too many keys"):
            await client.write(Op.TXN, TOO_MUCH, number=2)

    play(scenario)


def test_the_refusal_does_not_reveal_the_size_of_a_forbidden_range(monkeypatch: pytest.MonkeyPatch) -> None:
    async def scenario(host: SimHost, node: Node) -> None:
        client = await filled(node, monkeypatch)
        await client.request(Method.CLUSTER_VERSION, [NEWEST])
        for name in ("root", "ann"):
            await client.write(Op.USER_ADD, [name, ""])
        await client.write(Op.USER_GRANT, ["root", "root"])
        await client.write(Op.AUTH_ENABLE, [True])
        with pytest.raises(InvalidArgument, match="scans too many keys"):
            await SimClient(node, login=Login("root")).write(Op.TXN, TOO_MUCH)
        with pytest.raises(PermissionDenied):
            await SimClient(node, login=Login("ann")).write(Op.TXN, TOO_MUCH)

    play(scenario)
