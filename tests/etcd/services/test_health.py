"""gRPC's health service, called with Google's gRPC library on a real node."""

from __future__ import annotations

import grpc
import pytest

from coord.etcd.encoding.protobuf import read, write

HEALTH = "/grpc.health.v1.Health/"


@pytest.mark.slow
@pytest.mark.parametrize(("service", "status"), [("", 1), ("etcdserverpb.KV", 3)])
def test_a_watch_sends_the_status_and_stays_open(channel: grpc.Channel, service: str, status: int) -> None:
    watch = channel.unary_stream(HEALTH + "Watch")(write("HealthCheckRequest", [service]), timeout=30)
    assert read("HealthCheckResponse", next(watch)) == [status]
    assert watch.is_active()
    watch.cancel()


@pytest.mark.slow
def test_only_the_empty_service_name_is_known(channel: grpc.Channel) -> None:
    check = channel.unary_unary(HEALTH + "Check")
    assert read("HealthCheckResponse", check(b"", timeout=30)) == [1]
    with pytest.raises(grpc.RpcError) as caught:
        check(write("HealthCheckRequest", ["etcdserverpb.KV"]), timeout=30)
    assert (caught.value.code(), caught.value.details()) == (grpc.StatusCode.NOT_FOUND, "unknown service")
