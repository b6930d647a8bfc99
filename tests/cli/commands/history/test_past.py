"""`coord history`, `coord diff` and `coord revert` against a node."""

from __future__ import annotations

import json
import os
import pty
import shlex
import subprocess
import sys
from collections.abc import Callable, Iterator
from importlib import import_module
from pathlib import Path
from typing import Any

import pytest

import coord
from coord import op
from coord.client.admin.authors import Author
from coord.client.admin.history import revert_report
from coord.client.sync import for_commands
from coord.errors import FailedPrecondition, PermissionDenied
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
    assert deleted.endswith("  removed")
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
    new = {f"r/new{number}": b"2" for number in range(1100)}
    client.put_many({"r/changed": b"2", "r/then": b"2", **new}, timeout=60)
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
        import_module("coord.cli.commands.history.revert"), "confirm", lambda *_, **__: client.delete("m/stays")
    )
    status, text = say(client, f"revert --to {target} m/")
    assert status
    assert "another client wrote" in text
    assert client.get("m/new")


def test_revert_says_that_it_is_too_large(client: coord.BlockingClient) -> None:
    target = [client.put(f"big/{number}", b"x" * 800_000) for number in range(2)][-1]
    client.delete("big/", prefix=True)
    status, text = say(client, f"revert --to {target} big/ --yes")
    assert status
    assert "run it for longer prefixes" in text
    assert say(client, f"revert --to {target} big/0 --yes")[0] == 0


@pytest.mark.parametrize(
    ("line", "words"),
    [
        ("diff", "needs --from"),
        ("diff --from 0", "a revision of at least 1"),
        ("revert --to soon", "10m ago"),
        ("diff --from 99999999", "no revision 99999999 yet"),
    ],
)
def test_bad_input_gets_a_sentence(client: coord.BlockingClient, line: str, words: str) -> None:
    status, text = say(client, line)
    assert status
    assert words in text


def before_each(monkeypatch: pytest.MonkeyPatch, method: str, act: Callable[[], object]) -> None:
    """Let another client write just before each such request of the command."""
    original = getattr(coord.BlockingClient, method)

    def late(*arguments: Any, **options: Any) -> Any:
        act()
        return original(*arguments, **options)

    monkeypatch.setattr(coord.BlockingClient, method, late)


@pytest.fixture
def busy(client: coord.BlockingClient, monkeypatch: pytest.MonkeyPatch) -> int:
    """Spoil 300 keys below `b/`, among which a lock is taken before each write. Return the good revision."""
    client.delete("b/", prefix=True)
    target = max(client.put_many({"b/same": b"1", **{f"b/{number:03}": b"1" for number in range(299)}}))
    client.put_many({f"b/{number:03}": b"2" for number in range(300)})
    client.delete("b/200")

    def lock() -> None:
        lease = client.lease_grant(600).id
        client.delete("b/150/", prefix=True)
        client.put(f"b/150/{lease:x}", b"", lease=lease)

    lock()
    for method in ("revert", "txn"):
        before_each(monkeypatch, method, lock)
    return target


@pytest.mark.parametrize(("key", "value"), [("b/same", b"1"), ("b/007", b"2")])
def test_writes_that_alter_no_plan_never_stop_a_revert(
    client: coord.BlockingClient, busy: int, monkeypatch: pytest.MonkeyPatch, key: str, value: bytes
) -> None:
    before_each(monkeypatch, "txn", lambda: client.put(key, value))
    status, text = say(client, f"revert --to {busy} b/ --yes")
    assert (status, "Warning" in text) == (0, False)
    found = client.range_response("b/", range_end="b/s")
    pairs = [(pair.value, pair.mod_revision) for pair in found.kvs if not pair.lease]
    assert (pairs, len(found.kvs)) == ([(b"1", found.header.revision)] * 299, 300)


@pytest.mark.parametrize(
    ("method", "key", "value"),
    [("txn", "b/298", b"3"), ("txn", "b/298", None), ("txn", "b/200", b"3"), ("revert", "b/new", b"3")],
)
def test_a_write_that_alters_the_plan_at_the_last_moment_stops_all_of_it(
    client: coord.BlockingClient, busy: int, monkeypatch: pytest.MonkeyPatch, method: str, key: str, value: bytes | None
) -> None:
    before_each(monkeypatch, method, lambda: client.put(key, value) if value else client.delete(key))
    status, text = say(client, f"revert --to {busy} b/ --yes")
    assert (status, f'another client wrote "{key}"' in text) == (1, True)
    assert [pair.key for pair in client.range_response("b/", prefix=True).kvs if pair.value == b"1"] == [b"b/same"]


def test_a_write_that_no_compare_covers_stays_and_is_named(
    client: coord.BlockingClient, busy: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    before_each(monkeypatch, "txn", lambda: client.put("b/same", b"3"))
    assert 'wrote "b/same" during the revert' in say(client, f"revert --to {busy} b/ --yes")[1]
    assert client.get("b/same").value == b"3"


def test_one_key_goes_back_with_its_lease_while_that_lives(client: coord.BlockingClient) -> None:
    lease = client.lease_grant(600).id
    target = client.put("one", b"1", lease=lease)
    client.put_many({"one": b"2", "one more": b"2"})
    assert "--one-key" in say(client, f"revert --to {target} one --dry-run")[1]
    say(client, f"revert --to {target} one --one-key --yes")
    assert (client.get("one").value, client.get("one").lease) == (b"1", lease)
    client.lease_revoke(lease)
    assert "has expired or was revoked" in say(client, f"revert --to {target} one --one-key --yes")[1]
    assert (client.get("one").value, client.get("one more").value) == (b"1", b"2")


@pytest.mark.parametrize("keys", ["undone/", "undone/a --one-key"])
def test_explain_calls_a_revert_a_revert(client: coord.BlockingClient, keys: str) -> None:
    target = client.put("undone/a", b"1")
    revision = client.put("undone/a", b"2") + 1
    say(client, f"revert --to {target} {keys} --yes")
    for line, words in (("explain", "reverted the key undone/a"), ("explain --key undone/a", "undone/a in a revert")):
        assert f"{words} (revision {revision})" in " ".join(say(client, line)[1].split())


def test_a_revert_to_a_version_with_a_lease_is_logged(client: coord.BlockingClient) -> None:
    target = client.put("team/leased", b"1", ttl=600)
    revision = client.put("team/leased", b"2") + 1
    assert "Warning" not in say(client, f"revert --namespace team/ --to {target} leased --one-key --yes")[1]
    assert f"reverted the key team/leased (revision {revision})" in " ".join(say(client, "explain")[1].split())


def test_a_revert_on_a_busy_prefix_is_logged(client: coord.BlockingClient, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("coord.cli.commands.history.revert_write._guarding_prefix", lambda *_: None)
    target = client.put("crowded/a", b"1")
    client.put("crowded/a", b"2")
    revision = client.put("crowded/b", b"2") + 1
    say(client, f"revert --to {target} crowded/ --yes")
    words = f"reverted 2 keys with the prefix crowded/ (revision {revision})"
    assert words in " ".join(say(client, "explain")[1].split())


def test_a_revert_whose_report_fails_succeeds_with_a_warning(
    client: coord.BlockingClient, monkeypatch: pytest.MonkeyPatch
) -> None:
    target = client.put("unreported", b"1")
    client.put("unreported", b"2")
    wrong = revert_report([b"unreported", b"unwritten"], target)
    monkeypatch.setattr("coord.cli.commands.history.revert_write.revert_report", lambda *_: wrong)
    status, text = say(client, f"revert --to {target} unreported --one-key --yes")
    assert (status, client.get("unreported").value) == (0, b"1")
    assert "may not call it a revert" in text
    assert "did not write these keys" in text


def test_a_user_of_one_key_reverts_it_without_a_refusal_and_claims_no_other_write(tmp_path: Path) -> None:
    with node(tmp_path / "n1") as server, coord.connect_sync(server.endpoint) as admin:
        target = admin.put("port", b"1")
        by_root = admin.put("port", b"2")
        for line in (
            "user add root:pw",
            "user grant-role root root",
            "user add ann:pw",
            "role add ports",
            "role grant-permission ports readwrite port",
            "user grant-role ann ports",
            "auth enable",
            f"--user ann:pw revert --to {target} port --one-key --yes",
        ):
            assert say(admin, line)[0] == 0
        with coord.connect_sync(server.endpoint, user="ann", password="pw") as ann:
            with pytest.raises(FailedPrecondition, match="did not write these keys"):
                for_commands.send(ann, revert_report([b"port"], by_root))
            with pytest.raises(PermissionDenied):
                for_commands.send(ann, revert_report([b"port", b"zone"], by_root + 1))
        text = " ".join(say(admin, "--user root:pw explain --verbose")[1].split())
        assert f"reverted the key port (revision {by_root + 1})" in text
        assert f"(revision {by_root})" not in text
        assert "client.write.denied" not in text


def test_not_even_one_key_of_a_lock_goes_back(client: coord.BlockingClient) -> None:
    before = client.put("before", b"")
    with client.session() as session:
        with session.lock("guard") as lock:
            revert = f"revert {lock.key.decode()} --one-key --yes --to"
            assert "which only that client may write" in say(client, f"{revert} {before}")[1]
            client.put("k", b"", fence=lock)
        assert "is left alone" in say(client, f"{revert} {lock.fence}")[1]
    assert "has expired or was revoked" not in say(client, f"{revert} {lock.fence}")[1]
    assert client.get(lock.key) is None


@pytest.mark.parametrize("line", ["revert --dry-run --to", "diff --from", "diff --from 1 --to"])
def test_a_command_says_which_moment_it_has_read(client: coord.BlockingClient, line: str) -> None:
    client.put("t", b"1")
    listed = say(client, "history t")[1].split()[1]
    assert f"{line.rpartition(' ')[2]} is {listed}, " in say(client, f"{line} {listed} t")[1]


def test_a_version_that_a_compaction_has_kept_is_put_back(tmp_path: Path) -> None:
    with node(tmp_path / "n1") as server, coord.connect_sync(server.endpoint) as client:
        gone = client.put("c/a", b"0")
        first = client.put("c/a", b"1")
        last = client.put("c/ab", b"1")
        client.compact(client.put("other", b""))
        client.put_many({"c/a": b"2", "c/ab": b"2"})
        for line, status, words, values in (
            (f"{gone} c/a", 1, "has been compacted", b"22"),
            (f"{first} c/", 1, "specify the whole key", b"22"),
            (f"{first} c/a", 0, "Only the key", b"12"),
            (f"{last} c/", 0, "keys that were deleted between the two revisions cannot be restored", b"11"),
        ):
            said = say(client, f"revert --yes --to {line}")
            assert (said[0], words in said[1]) == (status, True), said
            assert client.get("c/a").value + client.get("c/ab").value == values


def test_history_shows_authors_but_leaves_piped_text_as_it_was(client, monkeypatch) -> None:
    with coord.connect_sync(client.endpoints, name="deploy\x1b[2J\n") as other:
        other.put("who", b"1")
    piped = say(client, "history who")[1]
    assert piped.endswith('added    "1"\n')
    shown = piped.rstrip() + "  by deploy\\x1b[2J\\n from 127.0.0.1\n"
    assert say(client, "history who --authors")[1] == shown
    author = {"kind": "write", "name": "deploy\x1b[2J\n", "user": "", "address": "127.0.0.1"}
    document = json.loads(say(client, "history who -w json")[1])
    assert (document["versions"][0]["author"], document["silent"]) == (author, {})
    assert "author" not in say(client, "history who -w json --authors=false")[1]
    assert client.history("who", authors=True).versions[0].author == Author(**author)
    controller, terminal = pty.openpty()
    try:
        command = [sys.executable, "-m", "coord", "history", "who"]
        subprocess.run(command, env=clean_environ(COORD_ENDPOINTS=client.endpoints[0]), stdout=terminal, check=True)
        assert os.read(controller, 1000).decode().endswith("from 127.0.0.1\r\n")
    finally:
        os.close(controller)
        os.close(terminal)


def test_history_of_a_prefix_has_deleted_keys_and_one_line_for_each_write(client) -> None:
    first = min(client.put_many({f"ns/p/{number:04}": b"x" for number in range(1050)}, timeout=60))
    client.txn(then=[op.put("ns/p/0000", b"y"), op.delete("ns/p/0001"), op.put("ns/outside", b"")])
    client.delete("ns/p/", prefix=True)
    *rows, last = say(client, "history p/ --prefix --namespace ns/")[1].splitlines()
    assert len(rows) == 100
    assert 'removed  1049 keys: "p/0000", "p/0002", "p/0003", …  by ' in rows[0]
    assert 'changed  2 keys, 1 of them removed: "p/0000", "p/0001"  by ' in rows[1]
    assert 'added    "p/1049"  "x"  by ' in rows[2]
    assert last == f"There are older changes: to list them, use --rev={first + 951}."
    assert len(say(client, f"history ns/p/ --prefix --rev={first + 951} --limit=0")[1].splitlines()) == 952
    document = json.loads(say(client, f"history ns/p/ --prefix --since {first + 1} -w json")[1])
    assert (len(document["changes"]), document["more"]) == (1051, False)
    assert all(change["author"] for change in document["changes"])
    assert (document["changes"][0]["deletes"], len(document["changes"][0]["keys"])) == (1049, 100)
    line = json.loads(say(client, "history ns/p/ --prefix --limit=1 -w jsonl")[1].splitlines()[0])
    assert line["keys"][0] == {"key": "ns/p/0000", "change": "removed", "lease": 0}
    assert say(client, "history never/ --prefix") == (0, 'No key that begins with "never/" has changed.\n')


def test_since_takes_a_revision_or_a_time_that_history_has_shown(client) -> None:
    client.put("since", b"1")
    second = client.put("since", b"2")
    (row,) = say(client, f"history since --since {second}")[1].splitlines()
    assert row in say(client, f"history since --since {row.split()[1]}")[1]
    assert f"has no versions since {second + 1}." in say(client, f"history since --since {second + 1}")[1]
    assert "has changed since 2099-01-01." in say(client, "history since --prefix --since 2099-01-01")[1]


def test_a_small_import_is_recognisable_by_its_author(client) -> None:
    environ = clean_environ(COORD_ENDPOINTS=client.endpoints[0])
    assert run_here(["import", "-"], environ, b'{"key":"imported","value":"x"}\n')[0] == 0
    assert "  by coord import[" in say(client, "history imported --authors")[1]
