"""Imports read what exports print. A wrong line stops them before anything is written."""

from __future__ import annotations

import codecs
import gzip
import json
from collections.abc import Sequence
from typing import Any, cast

import pytest
from attrs import define, field

from coord.cli.bringing import bring
from coord.cli.exchange import import_
from coord.cli.failure import CommandError
from coord.cli.flags import parse
from coord.cli.global_flags import settings_of
from coord.cli.json_lines import read_pairs
from coord.client.blocking import BlockingClient
from coord.client.responses import Header, RangeResponse, TxnResponse
from coord.client.txn import Operation, nested
from coord.limits import MAX_TXN_OPS_DEFAULT
from coord.protocol.check import check_write
from coord.protocol.ops import Op
from coord.types import KeyValue, LeaseId, Revision


def test_text_and_bytes_are_read_and_leased_keys_left_out() -> None:
    lines = [b'{"key":"a","value":"\xc3\x9f"}', b"", b'{"key_base64":"/w==","value_base64":"AA=="}']
    leased = b'{"key":"b","value":"","lease":"1f"}'
    assert read_pairs(b"\n".join([*lines, leased]), "cfg.jsonl") == ({b"a": "ß".encode(), b"\xff": b"\0"}, 1)


OBJECTS = [{"key": "a", "value": "ß\u2028"}, {"key": "b", "value": "", "lease": "0"}]
LINES = "".join(json.dumps(item, ensure_ascii=False) + "\n" for item in OBJECTS)


@pytest.mark.parametrize(
    "data",
    [
        pytest.param(LINES.replace("\n", "\r\n").encode("utf-8-sig"), id="Notepad"),
        pytest.param(LINES.replace("\n", "\r\n").encode("utf-16"), id="PowerShell"),
        pytest.param(codecs.BOM_UTF16_BE + LINES.encode("utf-16-be"), id="big-endian"),
        pytest.param(LINES.replace("\n", "\n\ufeff").encode(), id="joined by cat"),
        pytest.param("\n".join(json.dumps(item, indent=2) for item in OBJECTS).encode(), id="jq ."),
    ],
)
def test_text_is_read_as_other_programs_save_it(data: bytes) -> None:
    assert read_pairs(data, "cfg.jsonl") == ({b"a": "ß\u2028".encode(), b"b": b""}, 0)


@pytest.mark.parametrize(
    ("wrong", "told"),
    [
        (b"x", "is no JSON at column 1"),
        (b'{"key":"a","value":"cut', "is no JSON at column 20"),
        (b"[]", "is not an object with key and value"),
        (b"1", "is not an object with key and value"),
        (b'{"key":"a"}', "has no value"),
        (b'{"key":1,"value":""}', "has a key that is not in quotes"),
        (b'{"key":"a","value":{"port":80}}', "has a value that is not in quotes"),
        (b'{"key":"","value":""}', "has an empty key"),
        (b'{"key":"a","value_base64":"?"}', "has a value_base64 that is no Base64"),
        (b'{"key":"a","value":"\\ud800"}', "has a value that is no Unicode"),
        (b'{"key":"a","value":"\xdf"}', "is not in UTF-8"),
        (b'{"key":"k","value":""}', "has a key for the second time"),
    ],
)
def test_a_wrong_line_is_named(wrong: bytes, told: str) -> None:
    with pytest.raises(CommandError, match=f"cfg.jsonl, line 2 {told}: nothing was written"):
        read_pairs(b'{"key":"k","value":"v"}\r\n' + wrong, "cfg.jsonl")


def test_a_compressed_file_is_no_text() -> None:
    with pytest.raises(CommandError, match=r"cfg\.gz is no text"):
        read_pairs(gzip.compress(LINES.encode()), "cfg.gz")


class Killed(BaseException):
    """Ends an import at once, as SIGKILL does."""


@define
class Cluster:
    """The keys of a cluster. It kills its client before it takes more than `left` writes."""

    left: int
    keys: dict[bytes, bytes] = field(factory=dict)

    def txn(self, *, then: Sequence[Operation]) -> TxnResponse:
        header = Header(1, 1, Revision(1), 1)
        if then[0].code is Op.RANGE:
            found = [[key for key in list(self.keys) if key == operation.arguments[0]] for operation in then]
            pairs = [
                [KeyValue(key, Revision(1), Revision(1), 1, LeaseId(0), self.keys[key]) for key in keys]
                for keys in found
            ]
            return TxnResponse(header, True, [RangeResponse(header, kvs, False, len(kvs)) for kvs in pairs])
        if not self.left:
            raise Killed
        self.left -= 1
        whole = nested([], then, [])
        assert check_write([1, int(whole.code), None, whole.arguments], MAX_TXN_OPS_DEFAULT) is None
        for part in then:
            self.keys.update({key: value for _, (key, value, *_) in part.arguments[1]})
        return TxnResponse(header, True, [])


def bring_killed(cluster: Cluster, items: Sequence[tuple[bytes, bytes, int]]) -> Any:
    try:
        return bring(cast(BlockingClient, cluster), items, is_trial=False)
    except Killed:
        return None


def test_a_killed_import_of_4096_changes_leaves_nothing_or_all() -> None:
    old = {b"same%d" % number: b"" for number in range(150)}
    changes = {b"new%d" % number: b"x" for number in range(4096)}
    items = [(key, value, 0) for key, value in {**changes, **old}.items()]
    for left in (0, 1):
        cluster = Cluster(left, dict(old))
        bring_killed(cluster, items)
        assert cluster.keys == ({**old, **changes} if left else old)


def test_a_larger_import_goes_on_when_it_is_run_again() -> None:
    items = [(b"%d" % number, b"x", 0) for number in range(10_000)]
    cluster = Cluster(1)
    assert bring_killed(cluster, items) is None
    assert len(cluster.keys) == 256
    cluster.left = 40
    assert (bring_killed(cluster, items).same, len(cluster.keys)) == (256, 10_000)


def test_large_values_are_written_in_parts_that_a_node_takes() -> None:
    cluster = Cluster(9)
    bring_killed(cluster, [(b"%d" % number, b"x" * 400_000, 0) for number in range(4)])
    assert (len(cluster.keys), cluster.left) == (4, 7)


@pytest.mark.parametrize(
    ("words", "told"),
    [
        (["127.0.0.1:1"], "a running etcd needs its scheme: coord import http://127.0.0.1:1"),
        (["cfg.jsonl", "--replace"], "--replace takes the URL of a running etcd"),
        (["http://127.0.0.1:1", "--dry-run"], "--dry-run takes a file"),
    ],
)
def test_a_file_and_a_running_cluster_are_not_mixed_up(words: list[str], told: str) -> None:
    with pytest.raises(CommandError) as caught:
        import_.run(parse(words, import_.flags), settings_of(parse([], []), {}))
    assert told in f"{caught.value.text} {caught.value.hint}"
