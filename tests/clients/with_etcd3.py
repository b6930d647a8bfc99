"""A user's program with `etcd3`. Any difference from etcd ends it with a traceback.

It takes the address of a node, and credentials if that is secured. With several addresses, it also watches while nodes
are killed: see `run_through_failovers`.
"""

from __future__ import annotations

import queue
import sys
import threading
import time
from collections.abc import Callable, Iterator
from itertools import cycle

import etcd3
import grpc
import pytest

TIMEOUT_S = 60
TRY_S = 5
PAUSE_S = 0.05
CREDENTIALS = sys.argv[2:]
"""For a secured cluster: the CA, a certificate, its key, a user and a password."""


def connect(address: str, timeout_s: float = TIMEOUT_S) -> etcd3.Etcd3Client:
    host, _, port = address.rpartition(":")
    settings = dict(zip(("ca_cert", "cert_cert", "cert_key", "user", "password"), CREDENTIALS, strict=False))
    return etcd3.client(host=host, port=int(port), timeout=timeout_s, **settings)


def keys(client: etcd3.Etcd3Client) -> None:
    client.delete_prefix("/")
    client.put("/keys/1", "one")
    client.put("/keys/2", "two")
    value, about = client.get("/keys/1")
    assert (value, about.key, about.version) == (b"one", b"/keys/1", 1)
    assert client.get("/keys/3") == (None, None)
    found = client.get_prefix("/keys/", sort_order="descend")
    assert [(about.key, value) for value, about in found] == [(b"/keys/2", b"two"), (b"/keys/1", b"one")]
    assert client.put_if_not_exists("/keys/3", "three")
    assert not client.put_if_not_exists("/keys/3", "four")
    assert client.replace("/keys/3", "three", "four")
    assert client.delete("/keys/3")
    assert client.delete_prefix("/keys/").deleted == 2


def transactions(client: etcd3.Etcd3Client) -> None:
    client.put("/txn", "old")
    of = client.transactions
    compares = [of.value("/txn") == "old", of.version("/txn") == 1, of.create("/txn") > 0, of.mod("/none") == 0]
    nested = of.txn(compare=[], success=[of.put("/nested", "1")], failure=[])
    is_done, results = client.transaction(compares, [of.put("/txn", "new"), of.get("/txn"), nested], [])
    assert is_done
    assert results[1][0][0] == b"new"
    is_done, results = client.transaction(compares, [], [of.delete("/txn")])
    assert not is_done
    assert results[0].response_delete_range.deleted == 1


def watches(client: etcd3.Etcd3Client) -> None:
    seen: queue.Queue[object] = queue.Queue()
    watch_id = client.add_watch_prefix_callback("/watches/", seen.put)
    first = client.put("/watches/1", "a").header.revision
    assert [event.value for event in seen.get(timeout=TIMEOUT_S).events] == [b"a"]
    client.cancel_watch(watch_id)
    last = client.put("/watches/1", "b").header.revision
    events, cancel = client.watch("/watches/1", start_revision=first)
    assert [next(events).value, next(events).value] == [b"a", b"b"]
    client.delete("/watches/1")
    assert isinstance(next(events), etcd3.events.DeleteEvent)
    cancel()
    assert list(events) == []
    assert seen.empty(), "a watch that was cancelled sees nothing more"
    client.compact(last)
    events, cancel = client.watch("/watches/1", start_revision=first)
    with pytest.raises(etcd3.exceptions.RevisionCompactedError) as caught:
        next(events)
    assert caught.value.compacted_revision == last


def leases(client: etcd3.Etcd3Client) -> None:
    lease = client.lease(60)
    client.put("/leased", "", lease=lease)
    assert lease.refresh()[0].TTL == 60
    assert 0 < lease.remaining_ttl <= 60
    assert (lease.granted_ttl, list(lease.keys)) == (60, [b"/leased"])
    lease.revoke()
    assert client.get("/leased") == (None, None)


def locks(client: etcd3.Etcd3Client) -> None:
    with client.lock("name", ttl=60) as lock:
        assert lock.is_acquired()
        assert not client.lock("name", ttl=60).is_acquired()
        lock.refresh()
    assert not lock.is_acquired()


def members(client: etcd3.Etcd3Client, address: str) -> None:
    known = {member.id: member for member in client.members}
    scheme = "https" if CREDENTIALS else "http"
    assert f"{scheme}://{address}" in [url for member in known.values() for url in member.client_urls]
    status = client.status()
    assert status.leader.id in known
    assert status.db_size > 0
    if not CREDENTIALS:  # this call has no token, so etcd refuses it too
        assert client.hash()


def alarms(client: etcd3.Etcd3Client) -> None:
    member = next(client.members).id
    assert [alarm.member_id for alarm in client.create_alarm(member)] == [member]
    assert [alarm.member_id for alarm in client.list_alarms()] == [member]
    client.disarm_alarm(member)
    assert list(client.list_alarms()) == []


class Nodes:
    """This client connects to one node, so the program itself switches to the next when that node is gone."""

    def __init__(self, addresses: list[str]) -> None:
        self._addresses = cycle(addresses)
        self._client: etcd3.Etcd3Client | None = None

    def ask[Answer](self, call: Callable[[etcd3.Etcd3Client], Answer]) -> Answer:
        while True:
            try:
                if self._client is None:
                    self._client = connect(next(self._addresses), TRY_S)
                return call(self._client)
            except (etcd3.exceptions.Etcd3Exception, grpc.RpcError) as error:
                print(f"goes on elsewhere after {error!r}", flush=True)
            if self._client is not None:
                self._client.close()
                self._client = None
            time.sleep(PAUSE_S)


def follow(nodes: Nodes, key: str, revision: int) -> None:
    """Print all values, starting at a revision."""

    def take(client: etcd3.Etcd3Client) -> None:
        nonlocal revision
        events, _ = client.watch(key, start_revision=revision)
        for event in events:
            print(f"saw {event.value.decode()}", flush=True)
            revision = event.mod_revision + 1

    nodes.ask(take)


def keep(nodes: Nodes, lease: int) -> None:
    while True:
        nodes.ask(lambda client: list(client.refresh_lease(lease)))
        time.sleep(1)


def failovers(addresses: list[str], lines: Iterator[str]) -> None:
    nodes = Nodes(addresses)
    lock = nodes.ask(lambda client: client.lock("failovers", ttl=30))
    assert lock.acquire()
    threading.Thread(target=keep, args=(Nodes(addresses), lock.lease.id), daemon=True).start()
    revision = nodes.ask(lambda client: client.put("/failovers", "")).header.revision + 1
    threading.Thread(target=follow, args=(Nodes(addresses), "/failovers", revision), daemon=True).start()
    print("watching", flush=True)
    for line in lines:
        value = line.rstrip()
        nodes.ask(lambda client, value=value: client.put("/failovers", value))
    assert nodes.ask(lambda client: client.get(lock.key))[0] == lock.uuid, "the lock is held"
    nodes.ask(lambda client: client.revoke_lease(lock.lease.id))


def main(address: str, *others: str) -> None:
    with connect(address) as client:
        for step in (keys, transactions, watches, leases, locks, alarms):
            step(client)
        members(client, address)
    if others:
        failovers([address, *others], sys.stdin)


main(*sys.argv[1].split(","))
