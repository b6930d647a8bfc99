"""`coord clients` and `coord du` against a real node."""

from __future__ import annotations

import json
from contextlib import closing
from http.client import HTTPConnection

import pytest

from coord.cli.main import main
from coord.client.sync.client import connect_sync
from coord.testing.local_node import local_node


@pytest.mark.slow
def test_both_commands_show_words_columns_and_json(capfd: pytest.CaptureFixture[str]) -> None:
    with local_node() as endpoint, closing(HTTPConnection(endpoint)) as web, connect_sync(endpoint) as client:

        def coord(*words: str, status: int = 0) -> str:
            assert bool(main([*words, "--endpoints", endpoint])) == bool(status)
            return "".join(capfd.readouterr())

        assert coord("du") == "There is no key that you may read.\n"
        for key, size in (("a/1", 3000), ("a/1", 0), (b"\x1b\n\xff/x", 2000), ("job1", 0), ("job2", 0)):
            client.put(key, bytes(size))
        assert [line.split()[0] for line in coord("du").splitlines()] == [
            *("PREFIX", "a/", "\\x1b\\n\\xff/", "job*", "(total)")
        ]
        answer = json.loads(coord("du", "--limit", "1", "-w", "json"))
        (row,) = answer["prefixes"]
        assert (row["keys"], row["old_versions"], row["history_bytes"] // 100, answer["left_out"]) == (1, 1, 30, 2)

        web.request("POST", "/v3/lease/grant", b'{"TTL":600}', {"User-Agent": "probe"})
        web.getresponse().read()
        web.request("POST", "/v3/watch", b'{"create_request":{"key":"YQ=="}}', {"User-Agent": "probe"})
        with web.getresponse() as stream:
            stream.readline()
            first = json.loads(coord("clients", "--sort", "watches", "-w", "json"))["clients"][0]
            assert [first[name] for name in ("name", "protocol", "watches", "leases")] == ["probe", "JSON", 1, 1]
            assert "These are the first 1 of" in coord("clients", "--limit", "1")
        assert "--sort must be one of" in coord("clients", "--sort", "colour", status=1)
        assert "--depth must be at least 1" in coord("du", "--depth", "0", status=1)
