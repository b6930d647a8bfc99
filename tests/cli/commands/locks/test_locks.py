"""`coord locks break` ends no session that may be a waiter's."""

from __future__ import annotations

import json
from base64 import b64encode
from contextlib import closing
from http.client import HTTPConnection
from pathlib import Path

import pytest

import coord
from bench.launcher import until
from tests.cli.commands.history.test_past import say
from tests.cli.runners import node

pytestmark = pytest.mark.slow


def test_a_break_does_not_guess(tmp_path: Path) -> None:
    with node(tmp_path / "n1") as server, coord.connect_sync(server.endpoint, timeout=60) as client:
        client.put("job/data", b"")
        lease = client.lease_grant(600).id
        client.put(f"job/{lease:x}", b"", lease=lease)
        assert say(client, "locks")[1].splitlines()[1].split()[:2] == ["job", "unknown"]
        status, text = say(client, "locks break job --yes")
        assert (status, "job/data" in text, f"--lease={lease:016x}" in text) == (1, True, True)
        assert "held or awaited" in say(client, f"locks break job --yes --lease={lease:x}")[1]
        assert not client.leases()

        lease = client.lease_grant(600).id
        with closing(HTTPConnection(server.endpoint.removeprefix("http://"))) as caller:
            caller.request("POST", "/v3/lock/lock", json.dumps({"name": b64encode(b"job").decode(), "lease": lease}))
            until(lambda: "waits #1" in say(client, "locks")[1], 60, "the waiter in the list")
            assert "Nobody holds the lock job" in say(client, "locks break job --yes")[1]
            assert "ask that owner to release the key" in say(client, "locks break job --yes")[1]
            assert say(client, f"locks break job --yes --lease={lease:x}")[0] == 1
            assert lease in client.leases()
            assert "coord once" not in say(client, "locks")[1]

        with client.session() as session:
            session.once("report", repr, every="1h")
        with closing(HTTPConnection(server.endpoint.removeprefix("http://"))) as caller:
            caller.request("POST", "/v3/lock/lock", json.dumps({"name": b64encode(b"report").decode(), "lease": lease}))
            until(lambda: "belongs to the 'coord once' job report" in say(client, "locks")[1], 60, "the cause")
