"""The protobuf reader and writer, compared with Google's for messages of every kind, and for invalid input."""

from __future__ import annotations

from contextlib import suppress
from itertools import product
from typing import Any

import pytest
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import Message
from google.protobuf.message_factory import GetMessageClass
from hypothesis import given
from hypothesis import strategies as st

from coord.errors import DecodeError
from coord.etcd.encoding.protobuf import read, write
from coord.etcd.encoding.schema import ENUMS, PACKAGES, Field
from coord.etcd.services.handler_table import proto_files

DEPTH = 3
NAMES = sorted(f"{package}.{name}" for package in ("mvccpb", "etcdserverpb", "authpb") for name in PACKAGES[package])
FIELDS = {name: fields for messages in PACKAGES.values() for name, fields in messages.items()}
SCALARS: dict[str, st.SearchStrategy[Any]] = {
    "int64": st.integers(-(1 << 63), (1 << 63) - 1) | st.integers(0, 1 << 22),
    "uint64": st.integers(0, (1 << 64) - 1),
    "uint32": st.integers(0, (1 << 32) - 1),
    "bool": st.booleans(),
    "string": st.text(max_size=9),
    "bytes": st.binary(max_size=9) | st.just(bytes(300)),
}


def google() -> DescriptorPool:
    pool = DescriptorPool()
    for name in ("kv.proto", "auth.proto", "rpc.proto"):
        pool.AddSerializedFile(proto_files()[name].data)
    return pool


POOL = google()


def values_of(name: str, depth: int = 0) -> st.SearchStrategy[list[Any]]:
    """Generate values for a message. At most one field of a `oneof` is set."""

    def value(field: Field) -> st.SearchStrategy[Any]:
        if field.type in FIELDS:
            one = st.none() if depth >= DEPTH else st.deferred(lambda: values_of(field.type, depth + 1))
            return (
                st.just([])
                if field.is_repeated and depth >= DEPTH
                else st.lists(one, max_size=2)
                if field.is_repeated
                else st.none() | one
            )
        one = st.integers(0, len(ENUMS[field.type]) - 1) if field.type in ENUMS else SCALARS[field.type]
        return st.lists(one, max_size=3) if field.is_repeated else one

    fields = FIELDS[name]
    choices = [place for place, field in enumerate(fields) if field.is_oneof]

    def choose(drawn: tuple[list[Any], int]) -> list[Any]:
        values, chosen = drawn
        return [None if place in choices and place != chosen else one for place, one in enumerate(values)]

    return st.tuples(st.tuples(*map(value, fields)).map(list), st.sampled_from(choices or [-1])).map(choose)


def fill(message: Message, name: str, values: list[Any]) -> Message:
    """Set the same values in Google's message."""
    for field, value in zip(FIELDS[name], values, strict=True):
        if value is None:
            continue
        if field.type not in FIELDS:
            if field.is_repeated:
                getattr(message, field.name).extend(value)
            else:
                setattr(message, field.name, value)
        elif field.is_repeated:
            for one in value:
                fill(getattr(message, field.name).add(), field.type, one)
        else:
            inner = getattr(message, field.name)
            inner.SetInParent()
            fill(inner, field.type, value)
    return message


@pytest.mark.slow
@given(st.data())
def test_encoding_round_trips_with_googles_protobuf_library(data: st.DataObject) -> None:
    full_name = data.draw(st.sampled_from(NAMES))
    name = full_name.rpartition(".")[2]
    values = data.draw(values_of(name))
    kind = GetMessageClass(POOL.FindMessageTypeByName(full_name))
    theirs = fill(kind(), name, values)
    assert kind.FromString(write(name, values)) == theirs
    assert read(name, theirs.SerializeToString()) == values


def test_a_key_value_keeps_any_choice_of_its_fields() -> None:
    kind = GetMessageClass(POOL.FindMessageTypeByName("mvccpb.Event"))
    for pair in product((b"", b"k"), (0, 1), (0, 1, 2), (0, 3), (b"", b"v"), (0, -4)):
        values = [0, list(pair), None]
        assert kind.FromString(write("Event", values)) == fill(kind(), "Event", values)


@pytest.mark.parametrize("name", ["TxnRequest", "RangeRequest", "WatchRequest"])
@given(data=st.binary(max_size=60))
def test_any_bytes_decode_or_raise_a_decode_error(name: str, data: bytes) -> None:
    with suppress(DecodeError):
        assert len(read(name, data)) == len(FIELDS[name])
