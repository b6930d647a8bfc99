"""Server reflection as clients use it: Google's descriptor pool must accept the files."""

from __future__ import annotations

from collections.abc import Callable, Iterator

import grpc
import pytest
from google.protobuf import descriptor_pb2
from google.protobuf.descriptor_pool import DescriptorPool

from coord.etcd.encoding.protobuf import read, write
from coord.etcd.services.handler_table import HANDLERS
from coord.etcd.services.unary import UNARY_CALLS

SERVICES = {
    "etcdserverpb.KV",
    "etcdserverpb.Watch",
    "etcdserverpb.Lease",
    "etcdserverpb.Cluster",
    "etcdserverpb.Maintenance",
    "etcdserverpb.Auth",
    "v3lockpb.Lock",
    "v3electionpb.Election",
    "grpc.health.v1.Health",
    "grpc.reflection.v1.ServerReflection",
    "grpc.reflection.v1alpha.ServerReflection",
}
Ask = Callable[..., list[object]]


@pytest.fixture(params=["v1", "v1alpha"])
def reflect(channel: grpc.Channel, request: pytest.FixtureRequest) -> Ask:
    """Sends one question, given as fields of a `ServerReflectionRequest`, and returns the answer."""
    path = f"/grpc.reflection.{request.param}.ServerReflection/ServerReflectionInfo"

    def ask(**question: object) -> list[object]:
        names = ("host", "file_by_filename", "file_containing_symbol", "extension", "extended", "list_services")
        message = write("ServerReflectionRequest", [question.get(name) for name in names])
        (answer,) = channel.stream_stream(path)(iter([message]), timeout=30)
        return read("ServerReflectionResponse", answer)[2:]

    return ask


def files_with(reflect: Ask, symbol: str) -> Iterator[descriptor_pb2.FileDescriptorProto]:
    (files,), *rest = reflect(file_containing_symbol=symbol)  # type: ignore[misc]
    assert rest == [None, None, None]
    return map(descriptor_pb2.FileDescriptorProto.FromString, files)


@pytest.mark.slow
def test_each_service_is_listed_and_its_files_are_complete(reflect: Ask) -> None:
    _, _, (services,), _ = reflect(list_services="")  # type: ignore[misc]
    assert sorted(name for (name,) in services) == sorted(SERVICES)
    for service in SERVICES:
        pool = DescriptorPool()
        files = {file.name: file for file in files_with(reflect, service)}
        while files:
            ready = next(name for name, file in files.items() if not files.keys() & set(file.dependency))
            pool.AddSerializedFile(files.pop(ready).SerializeToString())
        found = pool.FindServiceByName(service)
        paths = {f"/{service}/{method.name}" for method in found.methods}
        assert paths == {path for path in (*UNARY_CALLS, *HANDLERS) if path.startswith(f"/{service}/")}
        assert {method.input_type.file.package for method in found.methods} == {service.rpartition(".")[0]}


def test_types_are_those_of_etcd_s_proto_files(reflect: Ask) -> None:
    pool = DescriptorPool()
    # A file precedes the files that it imports, hence the reversed order.
    for file in reversed(list(files_with(reflect, "etcdserverpb.KV.Range"))):
        pool.AddSerializedFile(file.SerializeToString())
    assert pool.FindEnumTypeByName("etcdserverpb.RangeRequest.SortOrder").values_by_name["DESCEND"].number == 2
    assert pool.FindEnumTypeByName("etcdserverpb.AlarmType").values_by_name["CORRUPT"].number == 2
    assert pool.FindEnumTypeByName("mvccpb.Event.EventType")
    compare = pool.FindMessageTypeByName("etcdserverpb.Compare")
    (choice,) = compare.oneofs
    assert (choice.name, [field.number for field in choice.fields]) == ("target_union", [4, 5, 6, 7, 8])
    assert compare.fields_by_name["range_end"].number == 64
    assert pool.FindMessageTypeByName("etcdserverpb.RangeResponse").fields_by_name["kvs"].is_repeated
    watch = pool.FindMethodByName("etcdserverpb.Watch.Watch")
    assert (watch.client_streaming, watch.server_streaming) == (True, True)
    listed = pool.FindMethodByName("etcdserverpb.Cluster.MemberList")
    assert listed.output_type.full_name == "etcdserverpb.MemberListResponse"


def test_a_file_is_found_by_its_name_and_an_unknown_one_is_an_error(reflect: Ask) -> None:
    ((file,),), *_ = reflect(file_by_filename="grpc/health/v1/health.proto")  # type: ignore[misc]
    assert descriptor_pb2.FileDescriptorProto.FromString(file).package == "grpc.health.v1"
    for question in ({"file_by_filename": "x.proto"}, {"file_containing_symbol": "x.Y"}, {"extended": "x.Y"}):
        *_, error = reflect(**question)
        assert error == [5, f"{next(iter(question.values()))} is not known to this server's gRPC reflection service"]
    assert reflect(extended="etcdserverpb.PutRequest")[1] == ["etcdserverpb.PutRequest", []]
