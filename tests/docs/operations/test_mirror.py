"""The manual's mirrors move keys from etcd and back. Without etcd, a coord node stands in for it."""

from __future__ import annotations

from pathlib import Path

import pytest

from bench.launcher import until
from tests.docs.test_walkthrough import BLOCK, Shell
from tests.integration.copying.mirrors import TIMEOUT_S, sides, wait_equal

PAGE = Path(__file__).parents[3] / "docs" / "from-etcd.md"


@pytest.mark.slow
@pytest.mark.parametrize("kind", ["coord", pytest.param("etcd", marks=pytest.mark.conformance)])
def test_the_page_moves_keys_from_etcd_and_back(kind: str, tmp_path: Path) -> None:
    _, _, _, follow, finish, _, back, keep, _ = BLOCK.findall(PAGE.read_text(encoding="utf-8"))
    (tmp_path / "shell").mkdir()
    shell = Shell(tmp_path / "shell")
    with sides(tmp_path, kind, "coord") as (etcd, ours):
        shell.ports["7379"] = ours.endpoint.partition(":")[2]

        def run(block: str) -> str:
            return shell.run(block.replace("127.0.0.1:2379", etcd.endpoint))

        try:
            etcd.put("cfg/color", "blue")
            run(f"{follow.strip()} > told.txt &")
            wait_equal(etcd, ours)
            etcd.put("cfg/size", "9")
            wait_equal(etcd, ours)
            assert "The cluster now has 2 keys, 0 leases, 0 users, 0 roles." in run(finish)
            ours.delete("cfg/color")
            assert "Both clusters have the same keys (1 in total)," in run(back)
            assert etcd.values() == {"cfg/size": "9"}
            run(f"{keep.strip()} > told.txt &")
            until(lambda: etcd.values("copy/") == {"copy/cfg/size": "9"}, TIMEOUT_S, "a copy")
        finally:
            shell.close()
