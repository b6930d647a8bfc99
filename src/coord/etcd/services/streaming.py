"""The calls that have their own class."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from coord.etcd.services import auth as users
from coord.etcd.services import concurrency as contending
from coord.etcd.services.handler import CallStream, KeepAlive
from coord.etcd.services.health import HealthCheck, HealthWatch
from coord.etcd.services.maintenance import Snapshot
from coord.etcd.services.reflection import Reflection
from coord.etcd.services.watch import WatchStream

STREAMS: Final[Mapping[str, type[CallStream]]] = {
    "/etcdserverpb.Watch/Watch": WatchStream,
    "/etcdserverpb.Lease/LeaseKeepAlive": KeepAlive,
    "/etcdserverpb.Maintenance/Snapshot": Snapshot,
    "/v3lockpb.Lock/Lock": contending.Lock,
    "/v3lockpb.Lock/Unlock": contending.Unlock,
    "/v3electionpb.Election/Campaign": contending.Campaign,
    "/v3electionpb.Election/Proclaim": contending.Proclaim,
    "/v3electionpb.Election/Leader": contending.Leader,
    "/v3electionpb.Election/Observe": contending.Observe,
    "/v3electionpb.Election/Resign": contending.Resign,
    "/etcdserverpb.Auth/Authenticate": users.Authenticate,
    "/etcdserverpb.Auth/UserAdd": users.UserAdd,
    "/etcdserverpb.Auth/UserChangePassword": users.UserChangePassword,
    "/grpc.health.v1.Health/Check": HealthCheck,
    "/grpc.health.v1.Health/Watch": HealthWatch,
    "/grpc.reflection.v1.ServerReflection/ServerReflectionInfo": Reflection,
    "/grpc.reflection.v1alpha.ServerReflection/ServerReflectionInfo": Reflection,
}
"""By the path of the method."""
