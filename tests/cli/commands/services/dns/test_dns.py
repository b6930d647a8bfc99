"""`coord dns`: its answers, and what it knows of a simulated cluster."""

from __future__ import annotations

import json
import random
import socket
import sys
from contextlib import asynccontextmanager
from copy import deepcopy
from functools import partial
from zlib import crc32

import pytest
import trio
from dns import asyncquery, flags, message, rcode, rdatatype

from bench.launcher import free_port
from coord.cli.commands.services.dns import aliases as dns_aliases
from coord.cli.commands.services.dns import catalog, hosts, names
from coord.cli.commands.services.dns import records as dns_records
from coord.cli.commands.services.dns import server as dns_server
from coord.cli.commands.services.dns.records import ServiceRecords
from coord.cli.commands.services.dns.zone import Zone
from coord.client.client import Client
from coord.errors import ResourceExhausted
from tests.cli.runners import clean_environ, run_here

BIG = [f"10.0.{number // 250}.{number % 250}:80" for number in range(600)]
SERVICES = {
    b"api": ["10.0.0.1:80", "10.0.0.1:81", "[fe80::1%eth0]:82", "10.0.0.2", "a;b:1", "a:99999"],
    b"db": ["https://db.example/path"],
    b"slow": ["slow.example:1"],
    b"mixed": ["slow.example:1", "10.0.0.1"],
    b"big": BIG,
    b"more": ["10.9.9.9:80", *reversed(BIG)],
    b"forty": BIG[:40],
    b"alias": ["DB.Service.coord:5432"],
    b"chain": ["http://alias.service.coord./path", "api.service.coord", "0a000003.addr.coord", "10.0.0.4"],
    b"self": ["self.service.coord:1", "10.0.0.5"],
    b"ping": ["pong.service.coord:1"],
    b"pong": ["ping.service.coord:1"],
    b"to-loop": ["ping.service.coord", "db.service.coord"],
    b"far-from-loop": ["to-loop.service.coord"],
    b"dangling": ["none.service.coord:1"],
    b"diamond": ["dangling.service.coord", "none.service.coord"],
    b"to-slow": ["slow.service.coord"],
    b"beside-slow": ["slow.example", "none.service.coord"],
}
V6 = "fe800000000000000000000000000001.addr.coord."
OWN_IP = bytes([127, 0, 0, 5])


def records_of(addresses, resolved, ttl_s=0):
    records = ServiceRecords(ttl_s, resolved)
    for address in addresses:
        records.add(address)
    return records


def zone_of(ttl_s=0, udp_bytes_max=8192):
    async def lookup(name, is_leaf):
        if name.lower() not in SERVICES:
            return rcode.NXDOMAIN
        return records_of(SERVICES[name.lower()], {"db.example": [bytes([10, 0, 0, 9])]}, ttl_s).records()

    return Zone(lookup, ttl_s, udp_bytes_max)


ZONE = zone_of()


def respond(wire, zone=ZONE, is_tcp=False):
    return trio.run(partial(zone.respond, wire, OWN_IP, is_tcp=is_tcp))


def ask(name, kind="A", zone=ZONE, payload=None, is_tcp=False):
    wire = respond(message.make_query(name, kind, payload=payload).to_wire(), zone, is_tcp)
    response = message.from_wire(wire)
    response.wire = wire  # the oldest dnspython that is allowed does not keep it
    return response


def summary(response):
    return sorted(str(one) for records in response.answer for one in records) or rcode.to_text(response.rcode())


@pytest.mark.parametrize(
    ("query", "answer"),
    [
        ("aPi.Service.COORD A", ["10.0.0.1", "10.0.0.2"]),
        ("api.service.coord AAAA", ["fe80::1"]),
        ("api.service.coord ANY", ["10.0.0.1", "10.0.0.2", "fe80::1"]),
        ("api.service.coord SRV", ["1 1 80 0a000001.addr.coord.", "1 1 81 0a000001.addr.coord.", f"1 1 82 {V6}"]),
        (f"{V6} AAAA", ["fe80::1"]),
        ("db.service.coord A", ["10.0.0.9"]),
        ("db.service.coord CNAME", "NOERROR"),
        ("_db._tcp.service.coord SRV", ["1 1 443 db.example."]),
        ("_http._tcp.db.service.coord SRV", ["1 1 443 db.example."]),
        ("slow.service.coord A", "SERVFAIL"),
        ("slow.service.coord MX", "NOERROR"),
        ("slow.service.coord SRV", ["1 1 1 slow.example."]),
        ("mixed.service.coord AAAA", "NOERROR"),
        ("alias.service.coord A", ["10.0.0.9"]),
        ("alias.service.coord AAAA", "NOERROR"),
        ("alias.service.coord SRV", ["1 1 5432 db.service.coord."]),
        ("chain.service.coord A", ["10.0.0.1", "10.0.0.2", "10.0.0.3", "10.0.0.4", "10.0.0.9"]),
        ("chain.service.coord AAAA", ["fe80::1"]),
        ("self.service.coord A", ["10.0.0.5"]),
        ("self.service.coord AAAA", "NOERROR"),
        ("ping.service.coord A", "SERVFAIL"),
        ("to-loop.service.coord A", ["10.0.0.9"]),
        ("far-from-loop.service.coord A", ["10.0.0.9"]),
        ("diamond.service.coord A", "NOERROR"),
        ("to-slow.service.coord A", "SERVFAIL"),
        ("beside-slow.service.coord A", "SERVFAIL"),
        ("api.service.coord MX", "NOERROR"),
        ("service.coord A", "NOERROR"),
        ("coord NS", ["ns.coord."]),
        ("coord SOA", ["ns.coord. hostmaster.coord. 1 3600 600 86400 0"]),
        ("ns.coord A", ["127.0.0.5"]),
        ("none.service.coord A", "NXDOMAIN"),
        ("xyz.addr.coord A", "NXDOMAIN"),
        ("db.example A", "REFUSED"),
        ("coord AXFR", "REFUSED"),
    ],
)
@pytest.mark.parametrize("payload", [None, 1232])
def test_answers(query, answer, payload):
    response = ask(*query.split(), payload=payload)
    assert summary(response) == answer
    assert response.flags & (flags.AA | flags.TC) == (0 if answer in ("SERVFAIL", "REFUSED") else flags.AA)
    assert bool(response.authority) == (answer in ("NOERROR", "NXDOMAIN"))
    assert response.edns == (0 if payload else -1)


def test_srv_records_come_with_each_address_once_and_all_have_the_ttl():
    zone = zone_of(ttl_s=7)
    for name, additional in [
        ("api", ["0a000001.addr.coord. 7 IN A 10.0.0.1", f"{V6} 7 IN AAAA fe80::1"]),
        ("db", ["db.example. 7 IN A 10.0.0.9"]),
        ("alias", ["db.service.coord. 7 IN A 10.0.0.9"]),
    ]:
        response = ask(f"{name}.service.coord", "SRV", zone)
        assert sorted(map(str, response.additional)) == additional
        assert int.from_bytes(response.wire[10:12]) == len(additional)
        assert response.answer[0].ttl == 7
    (soa,) = (ask("none.service.coord", "A", zone)).authority
    assert (str(soa.name), soa.ttl, soa[0].minimum) == ("coord.", 7, 7)


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["A", "SRV"])
@pytest.mark.parametrize(
    ("payload", "setting", "size"), [(None, 8192, 512), (100, 8192, 512), (4096, 8192, 4096), (4096, 1232, 1232)]
)
def test_a_cut_answer_fills_the_size_of_the_client_within_the_setting(kind, payload, setting, size):
    response = ask("big.service.coord", kind, zone_of(udp_bytes_max=setting), payload)
    assert response.flags & flags.TC
    assert size - (16 if kind == "A" else 39) < len(response.wire) <= size


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["A", "SRV"])
def test_a_cut_answer_has_a_stable_set_in_random_order_and_tcp_has_all(kind):
    first, second, grown = [ask(f"{name}.service.coord", kind) for name in ("big", "big", "more")]
    assert summary(first) == summary(second)
    assert list(first.answer[0]) != list(second.answer[0])
    assert len(set(summary(first)) - set(summary(grown))) <= 1
    assert len(summary(ask("big.service.coord", kind, is_tcp=True))) == len(BIG)


def test_a_query_follows_only_so_many_aliases(monkeypatch):
    monkeypatch.setattr(dns_aliases, "ALIASES_MAX", 3)
    for number in range(4):
        monkeypatch.setitem(
            SERVICES, b"n%d" % number, [f"n{number - 1}.service.coord" if number else "db.service.coord"]
        )
    assert [summary(ask(f"{name}.service.coord")) for name in ("n2", "n3")] == [["10.0.0.9"], "SERVFAIL"]


def test_an_answer_has_the_case_of_its_query():
    response = ask("aLiAs.sErViCe.CoOrD")
    assert [str(section[0].name) for section in (response.question, response.answer)] == ["aLiAs.sErViCe.CoOrD."] * 2


def test_addresses_that_do_not_fit_cut_no_answer():
    response = ask("forty.service.coord", "SRV", payload=2000)
    assert (len(summary(response)), response.flags & flags.TC) == (40, 0)
    assert 0 < len(response.additional) < 40
    assert len(response.wire) <= 2000


def test_a_damaged_query_raises_nothing_and_a_response_gets_no_response():
    chance = random.Random(0)
    query = message.make_query("db.service.coord", "SRV", use_edns=0, id=1).to_wire()

    async def main():
        for place in list(range(len(query))) * 8:
            for damaged in (query[:place], query[:place] + chance.randbytes(1) + query[place + 1 :]):
                response = await ZONE.respond(damaged, OWN_IP, is_tcp=False)
                assert await ZONE.respond(response, OWN_IP, is_tcp=False) == b""

    trio.run(main)


@pytest.mark.parametrize("flag", ["--ttl=-1", "--ttl=2d", "--max-udp-size=511", "--max-udp-size=65508"])
def test_a_flag_out_of_range_is_refused(flag):
    status, _, said = run_here(["dns", flag], clean_environ())
    assert status == 128
    assert f"{flag.partition('=')[0]} must be between " in said.decode()


if sys.platform == "linux":  # elsewhere, loopback has one address

    def test_a_response_comes_from_the_address_that_was_asked():
        async def main():
            with trio.socket.socket(type=socket.SOCK_DGRAM) as udp:
                udp.setsockopt(socket.SOL_SOCKET, socket.SO_BINDTODEVICE, b"lo")
                dns_server._receive_destinations(udp)
                await udp.bind(("0.0.0.0", port := free_port()))
                async with trio.open_nursery() as nursery:
                    nursery.start_soon(dns_server._serve_udp, udp, ZONE)
                    query = message.make_query("ns.coord", "A")
                    response = await asyncquery.udp(query, "127.0.0.5", 60, port, source="127.0.0.1")
                    nursery.cancel_scope.cancel()
            return summary(response)

        assert trio.run(main) == ["127.0.0.5"]


class Resolver(dict):
    """Maps a host to an address, to an error code, or to None for silence."""

    asked = 0

    async def getaddrinfo(self, host, *_):
        self.asked += 1
        if (found := self[host.decode()]) is None:
            await trio.sleep_forever()
        if isinstance(found, int):
            raise socket.gaierror(found, "no luck")
        return [(0, 0, 0, "", (found, 0))]


async def register(client, name="api", address="10.0.0.1:80", lease=7):
    await client.lease_grant(6000, lease=lease)
    await client.put(f"{name}/instance/{lease:x}", json.dumps({"address": address}).encode(), lease=lease)


@asynccontextmanager
async def serving(client, report=print, prefix=b""):
    """Yield a function that returns the summary of an answer."""
    async with trio.open_nursery() as nursery:
        known = catalog.Catalog(client, nursery, prefix, 0, report)

        async def answer(name, kind="A"):
            query = message.make_query(f"{name}.service.coord", kind).to_wire()
            return summary(message.from_wire(await Zone(known.lookup, 0, 512).respond(query, OWN_IP, is_tcp=False)))

        answer.catalog = known
        yield answer
        nursery.cancel_scope.cancel()


@pytest.mark.coord_cluster(size=1)
async def test_an_answer_follows_changes_and_outlasts_an_outage_and_other_names(coord_cluster, monkeypatch):
    monkeypatch.setattr(catalog, "SERVICES_MAX", 3)
    said = []
    async with coord_cluster.client() as client, serving(client, said.append) as answer:
        assert await answer("api") == "NXDOMAIN"
        await register(client)
        await trio.sleep(1)
        for name in "abcd/":
            assert await answer(name) == "NXDOMAIN"
        assert len(answer.catalog._entries) == 3
        await coord_cluster.kill("n1")
        await trio.sleep(30)
        assert await answer("aPI") == ["10.0.0.1"]
        assert await answer("new") == "SERVFAIL"
        began = trio.current_time()
        assert [await answer("d") for _ in range(5)] == ["NXDOMAIN"] * 5
        assert trio.current_time() - began < 2 * catalog.SLOW_S
        assert said == [f"Warning: {catalog.UNREACHABLE}"]
        await coord_cluster.start("n1")
        await client.lease_revoke(7)
        await trio.sleep(1)
        assert await answer("api") == "NXDOMAIN"


@pytest.mark.coord_cluster(size=1)
async def test_a_service_is_found_in_any_case_and_through_an_outage(coord_cluster, monkeypatch):
    monkeypatch.setattr(catalog, "SERVICES_MAX", 3)
    async with coord_cluster.client() as client, serving(client, prefix=b"Prod/") as answer:
        await register(client, "Prod/Orders.EU")
        for name in ("orders.eu", "oRDeRs.eU", "ORDERS.EU", "_http._TCP.orders.eu"):
            assert await answer(name) == ["10.0.0.1"]
        assert set(answer.catalog._entries) == {b"orders.eu", b"Orders.EU"}, "a random case costs no watch"
        await register(client, "Prod/New", "10.0.0.2", 8)
        assert [await answer(name) for name in ("New", "new")] == [["10.0.0.2"]] * 2, "before the next list"
        assert await answer("eu") == "NOERROR"
        assert await answer("new") == ["10.0.0.2"]
        await answer("other")
        await coord_cluster.kill("n1")
        assert await answer("new") == ["10.0.0.2"]


@pytest.mark.coord_cluster(size=1)
async def test_of_names_that_differ_only_in_case_one_is_served_and_the_others_are_reported(coord_cluster):
    said = []
    async with coord_cluster.client() as client, serving(client, said.append) as answer:
        for lease, name in enumerate(("api", "Api", "API"), 1):
            await register(client, name, f"10.0.0.{lease}", lease)
        for lease in (1, 2, 3):
            assert [await answer(name) for name in ("api", "API", "Api", "aPi")] == [[f"10.0.0.{lease}"]] * 4
            await trio.sleep(1)
            assert said == [
                f'Warning: DNS ignores case, so the service "api" hides "{name}"' for name in ("API", "Api")
            ]
            await client.lease_revoke(lease)
            await trio.sleep(1)
        assert await answer("API") == "NXDOMAIN"


@pytest.mark.coord_cluster(size=1)
async def test_no_other_case_stands_in_for_a_service_that_cannot_be_read(coord_cluster, monkeypatch):
    monkeypatch.setattr(catalog, "SERVICES_MAX", 2)
    async with coord_cluster.client() as client, serving(client) as answer:
        await register(client, "Api")
        assert await answer("api") == ["10.0.0.1"]
        await answer("other")
        await register(client, "api", "10.0.0.2", 8)
        await trio.sleep(names.LIST_AGE_S)
        await answer("another")
        await coord_cluster.kill("n1")
        assert await answer("Api") == "SERVFAIL"


@pytest.mark.coord_cluster(size=1)
async def test_an_alias_follows_its_service_without_the_resolver(coord_cluster):
    resolver = Resolver({"db.coord": "10.0.0.9"})
    trio.socket.set_custom_hostname_resolver(resolver)
    async with coord_cluster.client() as client, serving(client) as answer:
        await register(client, "shop", "Blue.service.coord:80", 1)
        await register(client, "Blue", "10.0.0.1:80", 2)
        assert (await answer("shop"), resolver.asked) == (["10.0.0.1"], 0)
        await register(client, "Blue", "db.coord:80", 3)
        await client.lease_revoke(2)
        await trio.sleep(1)
        assert await answer("shop") == ["10.0.0.9"]
        await client.lease_revoke(3)
        await register(client, "shop", "unread.service.coord:80", 4)
        await trio.sleep(1)
        await coord_cluster.kill("n1")
        assert await answer("shop") == "SERVFAIL"


@pytest.mark.coord_cluster(size=1)
async def test_a_change_builds_only_its_own_records_and_a_query_none(coord_cluster, monkeypatch):
    built = []
    record = dns_records.record
    monkeypatch.setattr(dns_records, "record", lambda *given: built.append(given) or record(*given))
    async with coord_cluster.client() as client, serving(client) as answer:
        for count in range(1, 5):
            await register(client, "Api", f"10.0.0.{count}:80", count)
            await trio.sleep(1)
            assert [len(await answer("Api", kind)) for kind in ("A", "SRV", "A")] == [count] * 3
            assert len(built) == 3 * count


@pytest.mark.slow
@pytest.mark.parametrize("seed", range(3))
def test_the_records_do_not_depend_on_the_changes_that_led_to_them(seed):
    choose = random.Random(seed).choice
    addresses = [
        *BIG[:8],
        *SERVICES[b"api"],
        "http://10.0.0.1",
        "db:80",
        "http://db",
        "db.:80",
        "db",
        "a.service.coord:1",
    ]
    resolved, present = {}, set()
    records = ServiceRecords(0, resolved)

    def content(one):
        return one.by_type, one.additional, one.is_unresolved, set(one.ips), one.aliases

    for _ in range(300):
        earlier = records.records()
        assert records.records() is earlier
        earlier_content = deepcopy(content(earlier))
        address = choose(addresses)
        present ^= {address}
        (records.add if address in present else records.discard)(address)
        if (host := choose(["db", "db."])) in records.host_names:
            resolved[host] = choose([[], [bytes([10, 0, 0, 1])], [bytes([10, 0, 0, 99]), bytes(16)]])
            records.note_resolved(host)
        fresh = records_of(sorted(present), resolved)
        assert (content(records.records()), records.host_names) == (content(fresh.records()), fresh.host_names)
        assert content(earlier) == earlier_content


def test_an_alias_without_a_port_has_addresses_but_no_srv_record():
    own = records_of(["a.service.coord", "b.service.coord:1"], {}).records()
    ips_of = {"a.service.coord": [bytes([10, 0, 0, 1])], "b.service.coord": []}
    records = dns_records.with_alias_ips(own, ips_of, 0)
    assert (len(records.by_type[rdatatype.A]), list(records.additional)) == (1, own.by_type[rdatatype.SRV])


def test_the_addresses_of_an_alias_are_in_the_same_order_in_every_process():
    async def find(_):
        return records_of(BIG[:20], {}).records()

    records = trio.run(dns_aliases.with_aliases, records_of(["a.service.coord:1"], {}).records(), find, 0)
    (additional,) = records.additional.values()
    assert (len(additional), additional) == (20, sorted(additional))


@pytest.mark.coord_cluster(size=1)
async def test_a_service_is_served_although_a_limit_refuses_its_watch(coord_cluster, monkeypatch):
    def refuse(*_, **__):
        raise ResourceExhausted("coord: too many requests: user 'dns' is at its limit of watches")

    monkeypatch.setattr(Client, "watch", refuse)
    async with coord_cluster.client() as client, serving(client) as answer:
        await register(client)
        assert await answer("api") == ["10.0.0.1"]
        await register(client, "api", "10.0.0.2:80", 8)
        await trio.sleep(1)
        assert sorted(await answer("api")) == ["10.0.0.1", "10.0.0.2"]


@pytest.mark.coord_cluster(size=1)
async def test_a_late_answer_of_one_member_does_not_replace_that_of_the_quorum(coord_cluster, monkeypatch):
    range_response = Client.range_response

    async def read_slowly(*given, serializable=False, **options):
        found = await range_response(*given, serializable=serializable, **options)
        await trio.sleep(5 if serializable else 2 * catalog.SLOW_S)
        return found

    monkeypatch.setattr(Client, "range_response", read_slowly)
    async with coord_cluster.client() as client, serving(client) as answer:
        await register(client)
        assert await answer("api") == ["10.0.0.1"]
        await client.lease_revoke(7)
        await trio.sleep(10)
        assert await answer("api") == "NXDOMAIN"


def test_records_have_the_order_in_which_every_release_truncates_them():
    records = records_of(BIG[:50], {}).records().by_type
    assert records[rdatatype.A] == sorted(records[rdatatype.A], key=lambda one: crc32(one[-4:]))
    assert records[rdatatype.SRV] == sorted(records[rdatatype.SRV], key=crc32)


@pytest.mark.slow
@pytest.mark.coord_cluster(size=3)
async def test_without_a_quorum_one_member_answers_but_proves_no_service_empty(coord_cluster):
    async with coord_cluster.client() as client:
        await register(client)
    await trio.sleep(1)
    for name in ("n1", "n2"):
        await coord_cluster.kill(name)
    await trio.sleep(10)
    async with coord_cluster.client() as client, serving(client) as answer:
        for _ in range(2):
            assert (await answer("api"), await answer("none")) == (["10.0.0.1"], "SERVFAIL")
            await trio.sleep(20)
        await coord_cluster.start("n1")
        await register(client, address="10.0.0.2:80", lease=8)
        await trio.sleep(10)
        assert (await answer("api"), await answer("none")) == (["10.0.0.1", "10.0.0.2"], "NXDOMAIN")


@pytest.mark.slow
@pytest.mark.coord_cluster(size=1)
async def test_host_names_are_resolved_in_the_background(coord_cluster):
    resolver = Resolver(db="10.0.0.1", silent=None)
    said = []
    trio.socket.set_custom_hostname_resolver(resolver)
    async with coord_cluster.client() as client, serving(client, said.append) as answer:
        await register(client, "db", "db:5432")
        began = trio.current_time()
        assert [await answer("db") for _ in range(3)] == [["10.0.0.1"]] * 3
        assert trio.current_time() - began < catalog.SLOW_S
        assert resolver.asked == 1
        for found, expected, wait_s in [
            ("10.0.0.2", ["10.0.0.2"], hosts.REFRESH_S),
            (socket.EAI_AGAIN, ["10.0.0.2"], hosts.REFRESH_S),
            (socket.EAI_NONAME, "NOERROR", hosts.RETRY_S),
            ("10.0.0.3", ["10.0.0.3"], hosts.RETRY_S),
        ]:
            resolver["db"] = found
            await trio.sleep(wait_s + 0.1)
            assert await answer("db") == expected
        assert said == ["Warning: the host db cannot be resolved: no luck", "the host db can be resolved again"]
        await client.lease_revoke(7)
        await trio.sleep(1)
        asked = resolver.asked
        await trio.sleep(100)
        assert resolver.asked == asked

        await register(client, "web", "silent:80", 8)
        began = trio.current_time()
        assert (await answer("web"), await answer("web", "SRV")) == ("SERVFAIL", ["1 1 80 silent."])
        assert trio.current_time() - began < 2 * catalog.SLOW_S
        await register(client, "web", "db:80", 9)
        await trio.sleep(1)
        assert await answer("web") == ["10.0.0.3"]


@pytest.mark.slow
@pytest.mark.coord_cluster(size=1)
async def test_hosts_whose_name_server_is_silent_delay_no_other_host(coord_cluster):
    class Threaded(Resolver):
        async def getaddrinfo(self, host, *_):
            async with trio.to_thread.current_default_thread_limiter():
                await trio.sleep(30 if host.startswith(b"silent") else 0)
                return await super().getaddrinfo(host)

    silent = {f"silent{number}": socket.EAI_AGAIN for number in range(1, 61)}
    trio.socket.set_custom_hostname_resolver(Threaded(silent, db="10.0.0.1"))
    async with coord_cluster.client() as client, serving(client) as answer:
        for lease, host in enumerate(silent, 1):
            await register(client, "abc"[lease % 3], host, lease)
        assert [await answer(name) for name in "abc"] == ["SERVFAIL"] * 3
        await trio.sleep(70)
        for lease, name in enumerate("ad", 100):
            await register(client, name, "db", lease)
            await trio.sleep(1)
            assert await answer(name) == ["10.0.0.1"]


@pytest.mark.coord_cluster(size=1)
async def test_a_name_exists_while_a_service_lies_below_it(coord_cluster):
    async with coord_cluster.client() as client, serving(client, prefix=b"a.b/") as answer:
        await register(client, "a.b/api.v2.eu")
        for name, code in {"v2.eu": "NOERROR", "EU": "NOERROR", "v2": "NXDOMAIN", "u": "NXDOMAIN"}.items():
            assert await answer(name) == code
        # Nothing lies below these names, and HAProxy keeps its servers after an empty answer.
        assert [await answer(name, "SRV") for name in ("_eu._tcp", "_http._tcp.eu")] == ["NXDOMAIN"] * 2
        await register(client, "a.b/api.v2", lease=8)
        assert (await answer("api.v2"), await answer("v2")) == (["10.0.0.1"], "NOERROR")
        for lease in (7, 8):
            await client.lease_revoke(lease)
        await trio.sleep(names.LIST_AGE_S)
        assert (await answer("eu"), await answer("v2")) == ("NXDOMAIN", "NXDOMAIN")


@pytest.mark.coord_cluster(size=1)
async def test_no_name_is_denied_by_a_list_that_is_cut(coord_cluster, monkeypatch):
    monkeypatch.setattr("coord.node.locks.lists.LOCK_LIST_BYTES_MAX", 1)
    said = []
    async with coord_cluster.client() as client, serving(client, said.append) as answer:
        await register(client, "a")
        await register(client, "b.v2", lease=8)
        for _ in range(2):
            assert await answer("v2") == "NOERROR"
            await trio.sleep(names.LIST_AGE_S)
    assert ["there are too many services to list" in text for text in said] == [True]


@pytest.mark.slow
@pytest.mark.coord_cluster(size=1)
async def test_a_revoked_permission_ends_the_answers(coord_cluster):
    async with coord_cluster.client() as client:
        await register(client, "api.v2")
        await client.set_cluster_version()
        await client.role_add("dns")
        await client.role_grant("dns", "read", "api.v2/instance/", prefix=True)
        await register(client, "Web", lease=8)
        await client.role_grant("dns", "read", "Web/instance/", prefix=True)
        for user in ("root", "dns"):
            await client.user_add(user, "secret")
            await client.user_grant(user, user)
        await client.auth_enable(insecure=True)
    async with (
        coord_cluster.client(user="root", password="secret") as root,
        coord_cluster.client(user="dns", password="secret") as client,
        serving(client) as answer,
    ):
        assert [await answer(name) for name in ("v2", "v3", "api.v2")] == ["NOERROR", "REFUSED", ["10.0.0.1"]]
        assert await answer("wEB") == ["10.0.0.1"]
        await root.role_revoke("dns", "api.v2/instance/", prefix=True)
        await trio.sleep(1)
        assert await answer("api.v2") == "REFUSED"


@pytest.mark.coord_cluster(size=1)
async def test_a_first_query_waits_for_its_answer_however_many_came_before(coord_cluster, monkeypatch):
    monkeypatch.setattr(catalog, "WAITERS_MAX", 2)
    async with coord_cluster.client() as client, serving(client) as answer:
        for name in "abcd":
            assert await answer(name) == "NXDOMAIN"
