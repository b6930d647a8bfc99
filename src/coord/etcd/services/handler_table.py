"""The table of etcd's streaming calls, and of the unary ones that need more than the plain translation of `unary.py`.

To add one, put its messages into `encoding/schema.py`, write a `StreamHandler` in the file of its service, and list it.
"""

from __future__ import annotations

from collections.abc import Mapping
from functools import cache
from typing import Final

from coord.etcd.encoding.descriptors import File, Method, files_of
from coord.etcd.services import auth, concurrency, health, lease, maintenance, range_stream, reflection, watch
from coord.etcd.services.handler import StreamHandler
from coord.etcd.services.unary import UNARY_CALLS


@cache
def proto_files() -> dict[str, File]:
    """Return the descriptors of all services, by file name."""
    methods = [Method(path, call.request_type, call.response_type) for path, call in UNARY_CALLS.items()]
    methods += [
        Method(path, one.request_type, one.response_type, one.is_client_streaming, one.is_server_streaming)
        for path, one in HANDLERS.items()
    ]
    return files_of(methods)


class _Reflection(reflection.Reflection):
    files = proto_files


HANDLERS: Final[Mapping[str, type[StreamHandler]]] = {
    "/etcdserverpb.KV/RangeStream": range_stream.RangeStream,
    "/etcdserverpb.Watch/Watch": watch.WatchStream,
    "/etcdserverpb.Lease/LeaseKeepAlive": lease.KeepAlive,
    "/etcdserverpb.Maintenance/Defragment": maintenance.Defragment,
    "/etcdserverpb.Maintenance/MoveLeader": maintenance.MoveLeader,
    "/etcdserverpb.Maintenance/Snapshot": maintenance.Snapshot,
    "/v3lockpb.Lock/Lock": concurrency.Lock,
    "/v3lockpb.Lock/Unlock": concurrency.Unlock,
    "/v3electionpb.Election/Campaign": concurrency.Campaign,
    "/v3electionpb.Election/Proclaim": concurrency.Proclaim,
    "/v3electionpb.Election/Leader": concurrency.Leader,
    "/v3electionpb.Election/Observe": concurrency.Observe,
    "/v3electionpb.Election/Resign": concurrency.Resign,
    "/etcdserverpb.Auth/Authenticate": auth.Authenticate,
    "/etcdserverpb.Auth/UserAdd": auth.UserAdd,
    "/etcdserverpb.Auth/UserChangePassword": auth.UserChangePassword,
    "/grpc.health.v1.Health/Check": health.HealthCheck,
    "/grpc.health.v1.Health/Watch": health.HealthWatch,
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": _Reflection,
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": _Reflection,
}
"""The handler class for each gRPC method, by the method's path."""
