"""`coord history`, `coord diff` and `coord revert` against a node."""

from __future__ import annotations

import json
import shlex
from collections.abc import Iterator
from importlib import import_module

import pytest

import coord
from tests.cli.runners import clean_environ, node, run_here

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def client(tmp_path_factory: pytest.TempPathFactory) -> Iterator[coord.BlockingClient]:
    with node(tmp_path_factory.mktemp("past") / "n1") as server, coord.connect_sync(server.endpoint) as connected:
        yield connected


def say(client: coord.BlockingClient, line: str) -> tuple[int, str]:
    status, out, err = run_here(shlex.split(line), clean_environ(COORD_ENDPOINTS=client.endpoints[0]))
    return status, (out + err).decode()


def test_history_shows_any_value_on_one_line(client: coord.BlockingClient) -> None:
    first = client.put("h", b"\x1b[2J\n\xff")
    client.delete("h")
    client.put("h", b"x" * 100_000)
    status, text = say(client, "history h")
    new, deleted, old = text.splitlines()
    assert status == 0
    assert len(new) < 200
    assert "(100000 bytes)" in new
    assert deleted.endswith("Z  removed")
    assert old.split()[0] == str(first)
    assert old.endswith(r'"\x1b[2J\n\xff"')
    page = json.loads(say(client, "history h --limit 2 -w json")[1])
    assert ([one["change"] for one in page["versions"]], page["next_revision"]) == (["added", "removed"], first)
    assert "removed" not in say(client, f"diff --from 1 --to {old.split()[1]} h")[1]
    lines = [json.loads(one) for one in say(client, "history h -w jsonl")[1].splitlines()]
    assert (lines[0]["value"], lines[2]["value_base64"], lines[3]["key"]) == ("x" * 100_000, "G1sySgr/", "h")
    assert say(client, "history h --rev 1") == (0, '"h" has no versions up to revision 1.\n')
    assert "--hex has no effect" in say(client, "history h --hex")[1]
    assert '"Change" : "added"' in say(client, "diff --from 1 h -w fields")[1]
    assert say(client, "history never") == (0, '"never" has no versions.\n')


def test_revert_puts_back_all_but_leased_keys(client: coord.BlockingClient) -> None:
    lease = client.lease_grant(600).id
    client.put("r/then", b"1", lease=lease)
    target = max(client.put_many({"r/changed": b"1", "r/gone": b"1", "r/now": b"1"}))
    client.put_many({"r/changed": b"2", "r/then": b"2", **{f"r/new{number}": b"2" for number in range(1100)}})
    client.put("r/now", b"2", lease=lease)
    client.delete("r/gone")
    newest = client.revision
    assert "1100 added, 3 changed, 1 removed" in say(client, f"diff --from {target} --to now r/")[1]
    assert 'changed  "r/changed"  "2" -> "1"' in say(client, f"revert --to {target} r/ --dry-run")[1]
    status, text = say(client, f"revert --to {target} r/")
    assert status
    assert "--yes" in text
    status, text = say(client, f"revert --to {target} r/ --yes")
    assert (status, text.count("is left alone")) == (0, 2)
    found = client.range_response("r/", prefix=True)
    assert {pair.key: pair.value for pair in found.kvs} == {
        b"r/changed": b"1",
        b"r/gone": b"1",
        b"r/now": b"2",
        b"r/then": b"2",
    }
    assert found.header.revision == newest + 1


def test_revert_is_refused_if_a_key_is_deleted_while_it_asks(
    client: coord.BlockingClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = client.put("m/stays", b"1")
    client.put("m/new", b"1")
    monkeypatch.setattr(
        import_module("coord.cli.commands.past.revert"), "_confirm", lambda *_, **__: client.delete("m/stays")
    )
    status, text = say(client, f"revert --to {target} m/")
    assert status
    assert "somebody wrote" in text
    assert client.get("m/new")


def test_revert_says_that_it_is_too_large(client: coord.BlockingClient) -> None:
    target = [client.put(f"big/{number}", b"x" * 800_000) for number in range(2)][-1]
    client.delete("big/", prefix=True)
    status, text = say(client, f"revert --to {target} big/ --yes")
    assert status
    assert "revert longer prefixes" in text
    assert say(client, f"revert --to {target} big/0 --yes")[0] == 0


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("diff", "needs --from"),
        ("diff --from 0", "from 1 on"),
        ("revert --to soon", "10m ago"),
        ("diff --from 99999999", "no revision 99999999 yet"),
    ],
)
def test_bad_input_gets_a_sentence(client: coord.BlockingClient, line: str, words: str) -> None:
    status, text = say(client, line)
    assert status
    assert words in text
