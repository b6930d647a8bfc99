"""An import decodes the JSON of Consul and of etcdctl, and takes no text for Base64."""

from __future__ import annotations

import io
import json
from base64 import b64encode
from typing import Any

import pytest

from coord.cli.output.json import document
from coord.command_base.errors import CommandError
from coord.copying.importer import json_lines, json_text
from coord.limits import MAX_REQUEST_BYTES_MAX

OF_ETCDCTL = (
    '{"header":{"cluster_id":18218386406156257437,"member_id":10372157587105853246,"revision":4,"raft_term":2},"kvs":['
    '{"key":"Y2ZnL2E=","create_revision":2,"mod_revision":2,"version":1,"value":"NTQzMg=="},'
    '{"key":"Y2ZnLw==","create_revision":3,"mod_revision":3,"version":1},'
    '{"key":"Y2ZnL2w=","create_revision":4,"mod_revision":4,"version":1,"value":"eA==","lease":3404337354471053063}'
    '],"count":3}\n'
)
ANSWER = json.loads(OF_ETCDCTL)
OF_CONSUL = [{"key": "cfg/", "flags": 0, "value": ""}, {"key": "cfg/a", "flags": 0, "value": "NTQzMg=="}]
PAIRS = {b"cfg/": b"", b"cfg/a": b"5432"}


def read(text: str, encoding: str = "utf-8") -> tuple[dict[bytes, bytes], int, str]:
    said: list[str] = []
    return *json_lines.read_pairs(io.BytesIO(text.encode(encoding)), "f", said.extend), "\n".join(said)


def lines(*records: dict[str, Any], sort_keys: bool = False) -> str:
    return "\n".join(json.dumps(record, sort_keys=sort_keys) for record in records)


@pytest.mark.parametrize(
    ("text", "leased"),
    [
        pytest.param(json.dumps(OF_CONSUL, indent="\t"), 0, id="Consul"),
        pytest.param(json.dumps([OF_CONSUL[0] | {"value": None}, OF_CONSUL[1]]), 0, id="null"),
        pytest.param(f"[]{json.dumps(OF_CONSUL[:1])}\n{json.dumps(OF_CONSUL[1:])}", 0, id="several lists"),
        pytest.param(OF_ETCDCTL, 1, id="etcdctl"),
        pytest.param(json.dumps(ANSWER, indent=2, sort_keys=True), 1, id="jq -S"),
        pytest.param(json.dumps(json.loads(OF_ETCDCTL, parse_int=str)), 1, id="etcd's gateway"),
        pytest.param('{"header":{}}{"header":{},"count":"0"}' + OF_ETCDCTL, 1, id="after empty ranges"),
    ],
)
@pytest.mark.parametrize("encoding", ["utf-8", "utf-8-sig", "utf-16"])
def test_the_whole_output_is_decoded_without_a_word(
    text: str, leased: int, encoding: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(json_text, "_AHEAD_CHARACTERS", 24)
    for chunk_bytes in (2, 3, 7, 31, 1000):
        monkeypatch.setattr(json_text, "_CHUNK_BYTES", chunk_bytes)
        assert read(text.replace("\n", "\r\n"), encoding) == (PAIRS, leased, "")


def test_bytes_that_look_like_a_word_are_decoded_in_the_whole_output() -> None:
    assert read('[{"key":"a","flags":0,"value":"true"}]') == ({b"a": b"\xb6\xbb\x9e"}, 0, "")
    assert read('{"kvs":[{"key":"true","value":""}]}') == ({b"\xb6\xbb\x9e": b""}, 0, "")


@pytest.mark.nightly
@pytest.mark.slow
def test_the_largest_value_is_read_although_an_export_escapes_each_of_its_bytes() -> None:
    value = "\0" * (MAX_REQUEST_BYTES_MAX - 100)
    pairs, _, _ = read(document({"key": "a", "value": value}).decode())
    assert len(pairs[b"a"]) == len(value)


def test_an_output_may_be_larger_than_any_record(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_text, "_CHUNK_BYTES", 100)
    monkeypatch.setattr(json_text, "_VALUE_CHARACTERS_MAX", 1000)
    records = [{"key": b64encode(b"%d" % number).decode(), "flags": 0, "value": ""} for number in range(500)]
    assert [len(read(json.dumps(whole))[0]) for whole in (records, {"header": {}, "kvs": records})] == [500, 500]
    with pytest.raises(CommandError, match="line 1 has a record that is larger than any node accepts"):
        read(json.dumps([{"key": "a", "flags": 0, "value": "AAAA" * 300}]))


EXPORTED = {"key": "app/salt", "value": "c2VjcmV0", "create_revision": 2, "mod_revision": 2, "version": 1}


@pytest.mark.parametrize(
    "text",
    [
        lines(*OF_CONSUL),
        lines(*ANSWER["kvs"]),
        lines(ANSWER["kvs"][1]),
        json.dumps(ANSWER["kvs"], indent=2),
        lines({"key": "a", "flags": None, "value": "Yg=="}),
        lines({"key": "a", "flags": 0, "value": "5432"}),
        '[{"key": "a", "flags": "0", "value": "Yg=="}]',
        lines({"key": "YQ==", "value": "Yg==", "mod_revision": 2}),
        lines(EXPORTED | {"key": "cfg/a"}, EXPORTED, sort_keys=True),
    ],
)
def test_single_records_that_may_be_base64_are_refused(text: str) -> None:
    with pytest.raises(CommandError, match="may be text or Base64: nothing was written") as refused:
        read(text)
    assert "import the whole output" in refused.value.hint
    assert ("jq -c '.[] | {key" in refused.value.hint) == text.startswith("[")


@pytest.mark.parametrize(
    ("records", "warning"),
    [
        ([{"key": "YQ==", "value": "Yg==", "create_revision": 2, "mod_revision": 2, "version": 1}], ""),
        ([EXPORTED], ""),
        ([{"key": "YQ==", "value": "Yg=="}], ""),
        ([{"count": 1, "key": "a", "value": "Yg=="}], "ignoring the unknown field 'count'"),
        ([{"key": "a", "flags": "rw", "value": "Yg=="}], "ignoring the unknown field 'flags'"),
        ([{"key": "a/b", "mod_revision": 2, "value": "Yg=="}], ""),
        ([{"key": "a", "flags": 0, "value": "db.internal"}, {"key": "b", "flags": 0, "value": ""}], ""),
    ],
    ids=["coord", "an export", "by hand", "count", "other flags", "sorted", "decoded"],
)
def test_text_stays_text(records: list[dict[str, Any]], warning: str) -> None:
    found, _, said = read(lines(*records))
    assert found == {record["key"].encode(): record["value"].encode() for record in records}
    assert warning in said if warning else not said


def test_a_field_that_names_its_base64_is_never_in_doubt() -> None:
    records = [{"key": "YQ==", "flags": 0, "value_base64": "Yg=="}, {"key_base64": "YQ==", "flags": 0, "value": "Yg=="}]
    assert read(json.dumps(records)) == ({b"YQ==": b"b", b"a": b"Yg=="}, 0, "")


def test_what_is_lost_is_said() -> None:
    said = read(json.dumps([OF_CONSUL[0], OF_CONSUL[1] | {"flags": 42, "namespace": "a"}], indent=1))[2]
    assert said == "\n".join(
        f"f, from line 7 on: ignoring the unknown field '{name}'" for name in ("flags", "namespace")
    )
    assert read(json.dumps(ANSWER | {"more": True, "count": 9})) == (
        PAIRS,
        1,
        "f has only the first 3 keys of a range: export it without --limit to get all keys",
    )


def test_keys_without_values_empty_no_key() -> None:
    with pytest.raises(CommandError, match="f has keys, but no values: nothing was written"):
        read(json.dumps(ANSWER | {"kvs": ANSWER["kvs"][1:2]}))


@pytest.mark.parametrize(
    ("text", "hint"),
    [
        ('[{"key":"a","flags":0,"value":"red"}]', "import the output of 'consul kv export' without editing it"),
        ('[{"key":"a","flags":0,"value":""}', "may be truncated"),
        ("key=value", json_text.EXAMPLE),
    ],
)
def test_a_refusal_says_what_to_do(text: str, hint: str) -> None:
    with pytest.raises(CommandError) as caught:
        read(text)
    assert hint in caught.value.hint


def test_a_column_is_counted_across_chunks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(json_text, "_CHUNK_BYTES", 100)
    for text, place in (
        ("[]" * 500 + "x", "1 is not valid JSON at column 1001"),
        ("[]" * 500 + "\n x", "2 .* column 2:"),
    ):
        with pytest.raises(CommandError, match=f"line {place}"):
            read(text)


def test_an_output_that_is_cut_off_is_refused() -> None:
    for text in (OF_ETCDCTL.strip(), json.dumps(OF_CONSUL)):
        for end in range(1, len(text)):
            with pytest.raises(CommandError, match="is not valid JSON"):
                read(text[:end])
