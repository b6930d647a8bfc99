"""An operator's routine: the drill restores a backup, keys are copied as text, and a full store gets space."""

from __future__ import annotations

import time
from pathlib import Path

import pytest

import coord
from coord.errors import ResourceExhausted
from coord.protocol.features import OLDEST
from tests.docs.test_walkthrough import BLOCK, SECTION, Shell
from tests.store.offline.test_restore import make_snapshot

pytestmark = pytest.mark.slow

SERVE = """
export COORD_ENDPOINTS=127.0.0.1:7379
coord serve --listen-client-urls=http://127.0.0.1:7379 --listen-peer-urls=http://127.0.0.1:7380 2> log.txt &
until coord endpoint health > health.txt 2>&1; do sleep 0.5; done
"""
PAGE = Path(__file__).parents[3] / "docs" / "operations.md"


@pytest.mark.nightly
def test_the_restore_drill_has_all_data(shell: Shell) -> None:
    sections = SECTION.split(PAGE.with_name("backups.md").read_text(encoding="utf-8"))
    restore, compare = BLOCK.findall(sections[sections.index("Practise a restore") + 1])
    file, _ = make_snapshot(shell.directory, OLDEST)
    file.rename(shell.directory / "coord.snapshot")
    said = shell.run(restore)
    assert "Restored 2 keys" in said
    assert "Authentication was disabled in the backup, but this cluster requires it" in said
    assert "Authentication Status: true" in shell.run("coord auth status --profile drill/client.toml")
    assert shell.run(compare) == "0 added, 0 removed, 0 changed, 2 same\n"


@pytest.mark.nightly
def test_keys_are_copied_as_text(shell: Shell) -> None:
    sections = SECTION.split(PAGE.read_text(encoding="utf-8"))
    (block,) = BLOCK.findall(sections[sections.index("Copy keys as text") + 1])
    export, *imports = block.splitlines()
    shell.run(SERVE)
    pairs = {b"cfg/plain": b"text", b"cfg/lines": b"a\nb", b"cfg/\xff\x00": b"\xfe", b"cfg/empty": b""}
    with coord.connect_sync(f"127.0.0.1:{shell.ports['7379']}") as client:
        client.put_many(pairs)
        shell.run(export)
        client.put("cfg/plain", b"other")
        client.delete(b"cfg/\xff\x00")
        trial, done = (shell.run(line).splitlines() for line in imports)
        assert trial[-1] == "2 keys would be written, 2 already had the same value"
        assert done[-1] == "2 keys were written, 2 already had the same value"
        assert {pair.key: pair.value for pair in client.range("", prefix=True)} == pairs


def test_the_runbook_makes_a_full_store_take_writes_again(shell: Shell) -> None:
    """S46: the keys that stay share their pages with those that go."""
    sections = SECTION.split(PAGE.read_text(encoding="utf-8"))
    (runbook,) = BLOCK.findall(sections[sections.index("Handle a full store or disk") + 1])
    shell.run(SERVE.replace("coord serve", "coord serve --quota-backend-bytes=2MiB"))
    with coord.connect_sync(f"127.0.0.1:{shell.ports['7379']}", timeout=60) as client:

        def put(number: int) -> None:
            keys = [f"{prefix}/{number}/{part}" for part in range(20) for prefix in ("old", "needed")]
            client.txn(when=[], then=[coord.op.put(key, bytes(700)) for key in keys])

        number = 0
        # Writes that wait for a flush count as larger than they will be, so an alarm can come early, and clear again.
        while True:
            is_full = client.status().db_size_in_use >= 0.9 * 2**21
            try:
                put(number)
                number += 1
            except ResourceExhausted:
                time.sleep(0.1)
                if is_full and client.alarms().alarms:
                    break
        assert "NOSPACE" in shell.run(runbook)
        shell.run("for _ in $(seq 60); do coord alarm list | grep -q NOSPACE || break; sleep 0.5; done")
        for more in range(number // 4):
            put(number + more)
        assert len(list(client.range("needed/", prefix=True))) == 20 * (number + number // 4)
