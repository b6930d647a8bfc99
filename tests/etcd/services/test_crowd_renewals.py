"""In a crowd, periodic renewals share a round. No other renewal waits."""

import pytest
import trio

from coord.etcd.encoding.protobuf import write
from coord.protocol.ops import Op
from coord.testing.sim.node import SimClient
from tests.etcd.in_memory import GrpcClient
from tests.node.conftest import play
from tests.transport.http2.helpers import prefixed


@pytest.mark.parametrize(
    ("is_crowd", "pause_s", "leases", "waits"),
    [
        (True, 10, [1], True),
        (False, 10, [1], False),
        (True, 1, [1], False),
        (True, 26, [1], False),
        (True, 10, [2], False),
        (True, 10, [1, 2], False),
    ],
)
def test_only_a_renewal_with_time_to_spare_waits_for_the_tick(is_crowd, pause_s, leases, waits, monkeypatch):
    if is_crowd:
        monkeypatch.setattr("coord.etcd.services.lease.CROWD_CONNECTIONS", 0)

    async def scenario(host, node):
        granter = SimClient(node)
        client = GrpcClient(node)
        for lease in (1, 2):
            await granter.write(Op.LEASE_GRANT, [30, lease])
        stream = client.open("/etcdserverpb.Lease/LeaseKeepAlive", "LeaseKeepAliveRequest", 1)

        async def renewed():
            await client.run(0.1)
            return [lease for _, lease, ttl in client.messages(stream, "LeaseKeepAliveResponse") if ttl == 30]

        assert await renewed() == [1]
        await trio.sleep(pause_s)
        for lease in leases:
            client.send(stream, prefixed(write("LeaseKeepAliveRequest", [lease])))
        assert await renewed() == ([1] if waits else [1, *leases])
        client.socket.each_tick()
        assert await renewed() == [1, *leases]

    play(scenario)
