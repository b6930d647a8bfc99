"""Imports read what exports print. A wrong line stops them before anything is written."""

from __future__ import annotations

import codecs
import gzip
import io
import json
import threading
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Any, cast
from unittest.mock import Mock, call

import pytest
from attrs import define, field

from coord.cli.commands.backups.import_export.import_ import import_
from coord.cli.flags import parse
from coord.cli.global_flags import settings_of
from coord.cli.stdio import report_ignored
from coord.client import requests
from coord.client.requests import Request
from coord.client.responses import Header, RangeResponse, TxnResponse
from coord.client.sync.client import BlockingClient
from coord.client.txn import Operation
from coord.client.work_keys.catalog import Catalog
from coord.codec import encode
from coord.command_base.errors import CommandError
from coord.copying.importer import json_lines, json_text
from coord.copying.importer.batch import batch
from coord.copying.importer.etcd_snapshot import compare_counts
from coord.copying.importer.keys import ImportResult, import_keys
from coord.errors import QuotaExceeded, ResourceExhausted, lease_not_found
from coord.limits import MAX_REQUEST_BYTES_DEFAULT
from coord.mvcc.auth.rows import StoredAuth
from coord.protocol.access.user_limits import limit_text
from coord.protocol.entries import encode_import_step, encode_version
from coord.protocol.features import NEWEST
from coord.protocol.ops import Op
from coord.types import KeyValue
from tests.mvcc.rig import Rig


def read_pairs(data: bytes, name: str) -> tuple[dict[bytes, bytes], int]:
    return json_lines.read_pairs(io.BytesIO(data), name, report_ignored)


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
def test_text_is_read_as_other_programs_save_it(data: bytes, monkeypatch: pytest.MonkeyPatch) -> None:
    for chunk_bytes in (*range(2, 30), 1000):
        monkeypatch.setattr(json_text, "_CHUNK_BYTES", chunk_bytes)
        assert read_pairs(data, "cfg.jsonl") == ({b"a": "ß\u2028".encode(), b"b": b""}, 0)


@pytest.mark.parametrize(
    ("wrong", "message"),
    [
        (b"x", "is not valid JSON at column 1"),
        (b'{"key":"a","value":"cut', "is not valid JSON at column 20"),
        (b"[[]]", "is not a JSON object with the fields key and value"),
        (b'[{"key":"a","value":"YQ=="}]', "is in a list, and does not show whether its value is text or Base64"),
        (b'[{"key":"a","flags":0,"value":"db.internal"}]', "has a value that is not valid Base64"),
        (b'[{"key":"a","flags":0,"value":""}', "is not valid JSON at column 34"),
        (b'[{"key":"a","flags":0,"value":""},]', "is not valid JSON at column 35"),
        (b'{"header":{},"kvs":[{"key":"aw==","value":""}]}', "has a duplicate key"),
        (b'{"header":{},"kvs":[{"key":"a/b"}]}', "has a key that is not valid Base64"),
        (b'{"header":{},"kvs":{"key":"YQ=="}}', "has no key"),
        (b'{"header":{},"other":[]}', "has no key"),
        (b'{"header":{},1:2}', "is not valid JSON at column 14"),
        (b'{"header"{}}', "is not valid JSON at column 10"),
        (b'{"header":{}' + b',"a":1' * 100 + b"}", "has an object with more than 100 fields"),
        (b'{"header":{},"count":3}', "has a count of keys, but not the keys"),
        (b'{"header":{},"deleted":1,"prev_kvs":[{"key":"YQ=="}]}', "has no key"),
        (b'{"key":"a/b","mod_revision":2}\n{"key":"a/c","mod_revision":2}', "has no value"),
        (b"1", "is not a JSON object with the fields key and value"),
        (b'{"key":"a"}', "has no value"),
        (b'{"key":1,"value":""}', "has a key that is not a JSON string"),
        (b'{"key":"a","value":{"port":80}}', "has a value that is not a JSON string"),
        (b'{"key":"","value":""}', "has an empty key"),
        (b'{"key":"a","value_base64":"?"}', "has a value_base64 that is not valid Base64"),
        (b'{"key":"a","value":"\\ud800"}', "has a value that is not valid Unicode"),
        (b'{"key":"a","value":"\xdf"}', "is not valid UTF-8"),
        (b'{"key":"a","value":"1","value":"2"}', "has a duplicate field"),
        (b'{"key":"a","value":"1","value_base64":""}', "has both value and value_base64"),
        (b'{"key":"k","value":""}', "has a duplicate key"),
    ],
)
@pytest.mark.parametrize("chunk_bytes", [17, 30, 1000])
def test_a_wrong_line_is_named(wrong: bytes, message: str, chunk_bytes: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_text, "_CHUNK_BYTES", chunk_bytes)
    monkeypatch.setattr(json_text, "_AHEAD_CHARACTERS", 10)
    with pytest.raises(CommandError, match=f"cfg.jsonl, line 2 {message}: nothing was written"):
        read_pairs(b'{"key":"k","value":"v"}\r\n' + wrong, "cfg.jsonl")


def test_unknown_fields_are_reported_once(capsys: pytest.CaptureFixture[str]) -> None:
    read_pairs(b'{"key":"a","value":"","version":1}\n{"key":"b","value":"","ttl":5}{"key":"c","value":"","ttl":5}', "f")
    assert capsys.readouterr().err == "Warning: f, from line 2 on: ignoring the unknown field 'ttl'\n"


@pytest.mark.parametrize("limit", ["json_lines.IMPORT_BYTES_MAX", "json_text.TEXT_BYTES_MAX"])
def test_too_many_lines_are_refused(limit: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(f"coord.copying.importer.{limit}", 3)
    with pytest.raises(CommandError, match=r"f has more than .* nothing was written"):
        read_pairs(LINES.encode(), "f")


def test_a_compressed_file_is_refused_as_text_input() -> None:
    with pytest.raises(CommandError, match=r"cfg\.gz is not a text file"):
        read_pairs(gzip.compress(LINES.encode()), "cfg.gz")
    assert json_text.is_binary(b"coord-snapshot\r\n")


class Killed(BaseException):
    """Ends an import at once, as SIGKILL does."""


@define
class Cluster:
    """A state machine, as a client sees it. It kills the client before it takes more than `left` writes."""

    left: int
    rig: Rig = field(factory=Rig)
    lease: int = 77
    largest_bytes: int = 0
    namespace: str = ""
    _one_at_a_time: threading.Lock = field(factory=threading.Lock)

    def __attrs_post_init__(self) -> None:
        self.rig.apply(encode_version(NEWEST))

    def write(self, op: int, *arguments: Any) -> Any:
        with self._one_at_a_time:
            if not self.left:
                raise Killed
            self.left -= 1
            self.largest_bytes = max(self.largest_bytes, len(encode(list(arguments))))
            answer = self.rig.write(int(op), *arguments)
            assert answer.ok, answer
            self.lead()
            return answer.result

    def lead(self) -> None:
        for due in list(self.rig.machine.imports.due()):
            self.rig.apply(encode_import_step(*due, 0))

    def run_to_end(self) -> tuple[int, int, int]:
        """Go on without the client. Return how many keys, leases and roles there are then."""
        self.rig.expire(self.lease)
        while not self.rig.machine.imports.is_empty:
            self.lead()
        return len(self.rig.keys()), len(list(self.rig.machine.leases())), len(self.rig.machine.auth.roles)

    @contextmanager
    def session(self, ttl: int) -> Iterator[Cluster]:
        self.write(Op.LEASE_GRANT, ttl, self.lease)
        yield self

    def txn(self, *, then: Sequence[Operation]) -> TxnResponse:
        request = requests.txn([], then, [])
        return request.parse(Header(1, 1, 1, 1), self.write(Op.TXN, *request.arguments))

    @property
    def _driver(self) -> Cluster:
        return self

    def send(self, request: Request[Any], timeout: float | None) -> Any:
        return self.write(request.code, *request.arguments)


def run_import(cluster: Cluster, count: int, value: bytes, *, has_more: bool) -> bool:
    """Return False if the import was killed."""
    try:
        with batch(cast(BlockingClient, cluster)) as changes:
            if has_more:
                changes.write(Op.LEASE_GRANT, 60, 5)
            for number in range(count):
                changes.put((b"%d" % number, value, 5 if has_more else 0))
            if has_more:
                changes.write(Op.ROLE_ADD, "app")
    except Killed:
        return False
    return True


@pytest.mark.slow
@pytest.mark.nightly_but(2)
@pytest.mark.parametrize(
    ("count", "value", "has_more"),
    [(4096, b"x", False), (4097, b"x", False), (4, b"x" * 400_000, False), (1, b"x", True), (600, b"x", True)],
    ids=["one transaction", "many keys", "large values", "a lease and a role", "all of it"],
)
def test_a_killed_import_leaves_nothing_or_all(
    count: int, value: bytes, has_more: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(time, "sleep", lambda _: None)
    nothing = (0, 0, 0)
    whole = (count, int(has_more), int(has_more))
    found = []
    for left in range(100):
        cluster = Cluster(left)
        is_done = run_import(cluster, count, value, has_more=has_more)
        assert not is_done or cluster.rig.machine.imports.is_empty, "it ends when all is written"
        found.append(cluster.run_to_end())
        if is_done:
            break
    assert found == sorted(found), "one step decides"
    assert set(found) == {nothing, whole}
    assert cluster.largest_bytes < MAX_REQUEST_BYTES_DEFAULT
    assert (left == 1) == (count == 4096)


def test_long_keys_fit_into_a_request_with_their_compares(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(time, "sleep", lambda _: None)
    cluster = Cluster(100)
    with batch(cast(BlockingClient, cluster)) as changes:
        for number in range(1000):
            changes.put((b"%1000d" % number, b"", 0))
    assert cluster.largest_bytes < MAX_REQUEST_BYTES_DEFAULT


@pytest.mark.parametrize(("kind", "spared"), [("one transaction", 2), ("with a role", 2), ("of a mirror", 0)])
def test_only_the_batch_of_a_mirror_replaces_keys_that_got_a_lease_before_its_commit(kind: str, spared: int) -> None:
    cluster = Cluster(100)
    with batch(cast(BlockingClient, cluster), replaces_leased=kind == "of a mirror") as changes:
        for number in range(40):
            changes.put((b"%d" % number, b"copy", 0))
        if kind == "with a role":
            changes.write(Op.ROLE_ADD, "app")
        cluster.write(Op.LEASE_GRANT, 60, 5)
        for key in (b"1", b"2"):
            cluster.write(Op.PUT, key, b"", 5)
    assert (changes.spared, len(cluster.rig.machine.lease_keys(5))) == (spared, spared)
    assert cluster.run_to_end() == (40, 1, kind == "with a role")


def test_an_import_prints_no_counts_that_it_cannot_know(monkeypatch: pytest.MonkeyPatch) -> None:
    cluster = Cluster(100)

    def call(_: object, op: Op, arguments: list[Any]) -> Any:
        if op is Op.IMPORT_SPARE and cluster.rig.keys():
            raise lease_not_found()
        return cluster.write(op, *arguments)

    monkeypatch.setattr("coord.copying.importer.batch._call", call)
    with pytest.raises(CommandError, match="the import is finished, but the changed keys could not be counted"):
        run_import(cluster, 1, b"", has_more=True)


@define
class LimitedCluster(Cluster):
    """Refuses each write of an import at first."""

    refusal: Exception = field(factory=lambda: ResourceExhausted(limit_text("ann", "write_bytes", 1)))
    _refused: set[bytes] = field(factory=set)

    def write(self, op: int, *arguments: Any) -> Any:
        is_poll = op == Op.IMPORT_COMMIT and not arguments[1]
        if op == Op.LEASE_GRANT or is_poll or (request := encode(list(arguments))) in self._refused:
            return super().write(op, *arguments)
        self._refused.add(request)
        raise self.refusal


@pytest.mark.parametrize("count", [1, 4])
def test_an_import_waits_at_a_limit_but_not_at_a_quota(
    count: int, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("coord.copying.importer.batch.PAUSE_S", 0)
    assert run_import(cluster := LimitedCluster(100), count, bytes(400_000), has_more=False)
    assert cluster.run_to_end()[0] == count
    assert "the import is waiting for the cluster: coord: too many requests" in caplog.text
    with pytest.raises(QuotaExceeded):
        run_import(LimitedCluster(100, refusal=QuotaExceeded("full")), count, bytes(400_000), has_more=False)


def test_an_interrupt_ends_an_import_that_waits_at_a_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.copying.importer.batch.PAUSE_S", 3600)
    cluster = LimitedCluster(100)
    with suppress(KeyboardInterrupt), batch(cast(BlockingClient, cluster)) as changes:
        changes.put((b"key", b"", 0))
        changes.store()
        raise KeyboardInterrupt
    assert cluster.run_to_end()[0] == 0


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["127.0.0.1:1"], "from a running etcd, give a URL with a scheme: coord import http://127.0.0.1:1"),
        (["cfg.jsonl", "--replace"], "--replace works only with the URL of a running etcd"),
        (["http://127.0.0.1:1", "--dry-run"], "--dry-run works only with a file"),
    ],
)
def test_a_file_and_a_running_cluster_are_not_mixed_up(words: list[str], message: str) -> None:
    with pytest.raises(CommandError) as caught:
        import_.run(parse(words, import_.flags), settings_of(parse([], []), {}))
    assert message in f"{caught.value.text} {caught.value.hint}"


def test_an_import_takes_no_lease_from_a_key() -> None:
    """The export of a standby has the key of a lock without its lease."""
    present = [KeyValue(b"lock/1f", 2, 2, 1, 0x1F, b"now"), KeyValue(b"cfg", 3, 3, 1, 0, b"now")]
    client = Mock(**{"txn.return_value.responses": [Mock(RangeResponse, kvs=present)]})
    changes = Mock()
    items = [(key, b"copy", 0) for key in (b"lock/1f", b"cfg", b"new", b"lock/2f")]
    result = import_keys(client, changes, items, False, Catalog())
    assert changes.put.call_args_list == [call(item) for item in items[1:]]
    assert (result.keys, result.changes, result.left_out) == (4, 3, 1)
    result.settle(Mock(spared=1, is_unguarded=True))
    assert (result.changes, result.left_out, result.is_unguarded) == (2, 2, True)


@pytest.mark.parametrize(("here", "has_all"), [(2, False), (3, True)])
def test_only_a_key_that_was_left_out_may_be_missing_after_an_import(here: int, has_all: bool) -> None:
    client = Mock(**{"range_response.return_value.count": here})
    result = ImportResult(is_dry_run=False, keys=5, changes=2, same=1)
    assert compare_counts(client, result, "file", 5, 0, StoredAuth()) is has_all
    assert result.counts["file"]["keys"] == 5
