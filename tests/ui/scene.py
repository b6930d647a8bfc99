"""Fills a cluster with the keys, locks, services and load of a small company, for pictures of the page."""

from __future__ import annotations

import json
import threading
from collections.abc import Iterator
from contextlib import ExitStack, contextmanager, suppress
from itertools import count

import coord
from coord.errors import CoordError

MARKUP = "<img src=x onerror=alert(1)>"


@contextmanager
def scene(endpoints: str) -> Iterator[None]:
    stop = threading.Event()
    with ExitStack() as stack:

        def client(name: str) -> coord.BlockingClient:
            return stack.enter_context(coord.connect_sync(endpoints, name=name))

        _write_keys(client("deploy[311]@ci-1"))
        for number in (1, 2, 3):
            session = stack.enter_context(client(f"api[{870 + number}]@web-{number}").session(30))
            stack.enter_context(session.register("api", f"10.0.0.{number}:8080", metadata={"zone": "ab"[number % 2]}))
            if number < 3:
                stack.enter_context(session.semaphore("exports", 3))
        stack.enter_context(stack.enter_context(client("report[4121]@batch-1").session(20)).lock("nightly-report"))
        for number in (2, 3):
            waiter = client(f"report[{4120 + number}]@batch-{number}")
            lease = stack.enter_context(waiter.session(20)).lease
            waiter.put(f"nightly-report/{lease:x}", b"", lease=lease)
        load = threading.Thread(target=_load, args=(client("worker[77]@batch-1"), stop))
        load.start()
        stack.callback(load.join)
        stack.callback(stop.set)
        yield


def _write_keys(client: coord.BlockingClient) -> None:
    for replicas, release in ((2, "4.1.0"), (4, "4.1.0"), (6, "4.2.1")):
        settings = {"release": release, "replicas": replicas, "database": {"host": "db.internal", "pool": 20}}
        client.put("config/api/settings", json.dumps(settings).encode())
    for key in ("config/api/motd", "config/flags/checkout", "config/web/theme", "greeting", MARKUP):
        client.put(key, MARKUP.encode() if key == MARKUP else b"on")
    client.put(b"blobs/\xff\x00", bytes(range(256)))
    for number in range(130):
        client.put(f"users/{number:04}", b"x" * 300)


def _load(client: coord.BlockingClient, stop: threading.Event) -> None:
    for number in count():
        if stop.wait(0.02 + 0.01 * (number // 60 % 4)):
            return
        with suppress(CoordError):
            client.put(f"jobs/{number % 12}", b"%d" % number)
