"""A client without certificate and password, which no member may ever serve."""

from __future__ import annotations

import json
import socket
import ssl
import threading
from collections.abc import Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, suppress
from http.client import HTTPConnection, HTTPException, HTTPSConnection

import coord
from coord.errors import CoordError

_PAUSE_S = 0.1
_UNVERIFIED = ssl.create_default_context()
_UNVERIFIED.check_hostname = False
_UNVERIFIED.verify_mode = ssl.CERT_NONE


@contextmanager
def trying(hosts: Sequence[str]) -> Iterator[None]:
    """Try to read and to write at each host during the block, also before it exists."""
    done = threading.Event()
    with ThreadPoolExecutor(len(hosts)) as pool:
        strangers = {host: pool.submit(_keep_trying, host, done) for host in hosts}
        try:
            yield
        finally:
            done.set()
    for host, stranger in strangers.items():
        assert stranger.result(), f"the stranger has never reached {host}"


def _keep_trying(host: str, done: threading.Event) -> int:
    """Return how often the port was open."""
    rounds = 0
    while not done.wait(_PAUSE_S):
        try:
            with socket.create_connection((host, 7379), timeout=1) as connection:
                address = connection.getpeername()[0]
        except OSError:
            continue
        rounds += 1
        assert not (served := list(_successes(address))), f"{host} has served a stranger: {served}"
    return rounds


def _successes(address: str) -> Iterator[str]:
    for call in ("range", "put"):
        for connection in (
            HTTPConnection(address, 7379, timeout=1),
            HTTPSConnection(address, 7379, timeout=1, context=_UNVERIFIED),
        ):
            with suppress(OSError, HTTPException), closing(connection):
                connection.request("POST", f"/v3/kv/{call}", json.dumps({"key": "YQ=="}))
                if connection.getresponse().status == 200:
                    yield f"{call} by {type(connection).__name__}"
    options = {"tls": coord.Tls(verify=False), "timeout": 1, "profile": ""}
    with suppress(CoordError), coord.connect_sync(f"https://{address}:7379", **options) as client:
        with suppress(CoordError):
            yield f"get: {client.get('a')}"
        yield f"put: {client.put('a', b'')}"
