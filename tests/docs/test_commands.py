"""The commands on the page about locks, elections and queues from the shell, run unchanged in one shell."""

from __future__ import annotations

import re
from pathlib import Path

import pytest

from tests.docs.test_walkthrough import BLOCK, Shell

PAGE = Path(__file__).parents[2] / "docs" / "commands.md"
KEY = "[0-9a-f]+"
BEGUN = f"until coord get --prefix '' --keys-only | grep -qE '/{KEY}$'; do sleep 0.1; done; sleep 1"
"""Waits until the background command has created its key, and one more second for its output."""
PRINTED = (
    # The output of each block, in the order of the page.
    r"one host at a time\n",
    r"the dump\n",
    r"OK\n1\n",
    rf"key jobs/nightly/{KEY}, token \d+\nexit status 3\n",
    r"somebody has it\n"
    rf"NAME .*\njobs/nightly +holds +coord.* {KEY}\n",
    r"beside other readers\ntwo hosts at a time\n",
    rf"db/primary/{KEY}\n10\.0\.0\.1:5432\ndb/primary/{KEY}\n10\.0\.0\.1:5432\n",
    r"OK\nresize 7\.png, attempt 1\n",
    r"build 1\n11\n",
)


@pytest.mark.slow
def test_the_page_runs_unchanged(client_shell: Shell) -> None:
    blocks = BLOCK.findall(PAGE.read_text(encoding="utf-8"))
    assert len(blocks) == len(PRINTED)
    for block, printed in zip(blocks, PRINTED, strict=True):
        # Wait for events instead of fixed times, because the machine may be slow.
        waiting = re.sub(r"^sleep 1\.5$", lambda _: BEGUN, block, flags=re.MULTILINE)
        if "sleep 3 &" in waiting:
            waiting = waiting.replace("sleep 3 &", "sh -c 'until [ -e looked ]; do sleep 0.1; done' &")
            waiting = waiting.replace("\nwait", "\ntouch looked; wait")
        said = client_shell.run(waiting.replace("timeout 3", "timeout 6"))
        assert re.fullmatch(printed, said), f"{block}\nprinted:\n{said}"
    left = client_shell.run("coord get --prefix '' --keys-only; coord lease list")
    # The teams of other tests share this cluster, and their leases may still live.
    left = left.replace("you do not have permission to list all leases, so only your own are shown (0 of 0)\n", "")
    assert left == "builds\n\nimages~coord-queue\n\nnightly-last\n\nnightly-runs\n\nfound 0 leases\n"
