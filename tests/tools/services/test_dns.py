"""`coord dns`: its answers, and what it knows of a simulated cluster."""

from __future__ import annotations

import random

import pytest
import trio
from dns import flags, message, rcode

from coord.client.recipes.discovery.instances import Instance
from coord.tools.services import catalog
from coord.tools.services.dns_zone import respond

SERVICES = {
    b"api": ["10.0.0.1:80", "10.0.0.1:81", "[fe80::1%eth0]:82", "10.0.0.2", "a;b:1", "a:99999"],
    b"db": ["https://db.example/path"],
    b"Big": [f"10.0.0.{number}:80" for number in range(100)],
}
V6 = "fe800000000000000000000000000001.addr.coord."


async def lookup(name):
    if name == b"secret":
        raise PermissionError
    return None if name == b"unread" else list(map(Instance, SERVICES.get(name, ())))


async def ask(name, kind="A", source=lookup, is_tcp=False):
    return message.from_wire(await respond(message.make_query(name, kind).to_wire(), source, is_tcp=is_tcp))


def summary(response):
    return sorted(str(one) for records in response.answer for one in records) or rcode.to_text(response.rcode())


@pytest.mark.parametrize(
    ("query", "answer"),
    [
        ("aPi.Service.COORD A", ["10.0.0.1", "10.0.0.2"]),
        ("api.service.coord AAAA", ["fe80::1"]),
        ("api.service.coord SRV", ["1 1 80 0a000001.addr.coord.", "1 1 81 0a000001.addr.coord.", f"1 1 82 {V6}"]),
        (f"{V6} AAAA", ["fe80::1"]),
        ("db.service.coord A", ["db.example."]),
        ("_db._tcp.service.coord SRV", ["1 1 443 db.example."]),
        ("_http._tcp.db.service.coord SRV", ["1 1 443 db.example."]),
        ("api.service.coord MX", "NOERROR"),
        ("service.coord A", "NOERROR"),
        ("none.service.coord A", "NXDOMAIN"),
        ("xyz.addr.coord A", "NXDOMAIN"),
        ("unread.service.coord A", "SERVFAIL"),
        ("secret.service.coord A", "REFUSED"),
        ("db.example A", "REFUSED"),
        ("coord AXFR", "REFUSED"),
    ],
)
def test_answers(query, answer):
    assert summary(trio.run(ask, *query.split())) == answer


@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_a_large_answer_is_truncated_by_udp_and_whole_by_tcp(kind):
    part = trio.run(ask, "Big.service.coord", kind)
    assert part.flags & flags.TC
    assert part.answer
    assert len(summary(trio.run(ask, "Big.service.coord", kind, lookup, True))) == 100


def test_a_damaged_query_raises_nothing_and_a_response_gets_no_response():
    async def main():
        chance, query = random.Random(0), message.make_query("db.service.coord", "SRV", use_edns=0, id=1).to_wire()
        for place in list(range(len(query))) * 8:
            for damaged in (query[:place], query[:place] + chance.randbytes(1) + query[place + 1 :]):
                assert await respond(await respond(damaged, lookup, is_tcp=False), lookup, is_tcp=False) == b""

    trio.run(main)


async def register(client):
    await client.lease_grant(600, lease=7)
    await client.put("api/instance/7", b'{"address": "10.0.0.1:80"}', lease=7)


@pytest.mark.coord_cluster(size=1)
async def test_an_answer_follows_changes_and_outlasts_an_outage_and_other_names(coord_cluster, monkeypatch):
    monkeypatch.setattr(catalog, "SERVICES_MAX", 3)
    said = []
    async with coord_cluster.client() as client, trio.open_nursery() as nursery:
        known = catalog.Catalog(client, nursery, b"", said.append)
        assert await known.instances(b"api") == ()
        await register(client)
        await trio.sleep(1)
        for name in (b"a", b"b", b"c", b"d", b"/"):
            assert await known.instances(name) == ()
        assert len(known._entries) == 3
        await coord_cluster.kill("n1")
        await trio.sleep(30)
        assert await known.instances(b"api") == (Instance("10.0.0.1:80"),)
        assert await known.instances(b"new") is None
        assert said == [f"Warning: {catalog.UNREACHABLE}"]
        await coord_cluster.start("n1")
        await client.lease_revoke(7)
        await trio.sleep(1)
        assert await known.instances(b"api") == ()
        nursery.cancel_scope.cancel()


@pytest.mark.slow
@pytest.mark.coord_cluster(size=1)
async def test_a_revoked_permission_ends_the_answers(coord_cluster):
    async with coord_cluster.client() as client:
        await register(client)
        await client.set_cluster_version()
        await client.role_add("dns")
        await client.role_grant("dns", "read", "api/instance/", prefix=True)
        for user in ("root", "dns"):
            await client.user_add(user, "secret")
            await client.user_grant(user, user)
        await client.auth_enable(insecure=True)
    async with (
        coord_cluster.client(user="root", password="secret") as root,
        coord_cluster.client(user="dns", password="secret") as client,
        trio.open_nursery() as nursery,
    ):
        known = catalog.Catalog(client, nursery, b"", print)
        assert await known.instances(b"api")
        await root.role_revoke("dns", "api/instance/", prefix=True)
        await trio.sleep(1)
        with pytest.raises(PermissionError):
            await known.instances(b"api")
        nursery.cancel_scope.cancel()


@pytest.mark.coord_cluster(size=1)
async def test_a_first_query_waits_for_its_answer_however_many_came_before(coord_cluster, monkeypatch):
    monkeypatch.setattr(catalog, "WAITERS_MAX", 2)
    async with coord_cluster.client() as client, trio.open_nursery() as nursery:
        known = catalog.Catalog(client, nursery, b"", print)
        for name in (b"a", b"b", b"c", b"d"):
            assert await known.instances(name) == ()
        nursery.cancel_scope.cancel()
