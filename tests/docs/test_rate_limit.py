"""The manual's rate limit admits what it says."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from tests.client.recipes.blocking_rig import a_client, served
from tests.docs.test_examples import CONNECTS, examples


def test_each_window_admits_its_limit_also_after_the_period_has_changed() -> None:
    (code,) = (code for _, code in examples("python", "docs/client.md") if "def admit(" in code)
    recipe = {}
    exec(CONNECTS.split(code)[0], recipe)

    def is_admitted(period_s):
        try:
            recipe["admit"](client, "rate", 3, period_s)
        except recipe["OverLimit"]:
            return False
        return True

    with served() as (node, listener), a_client(listener) as client, ThreadPoolExecutor(5) as pool:
        for period_s in (60, 3600, 10):
            assert [sum(pool.map(is_admitted, [period_s] * 5)) for _ in range(2)] == [3, 0]
            (lease,) = node.leases_left
            assert node.rig.machine.lease_ttl(lease) == period_s
            client.lease_revoke(lease)
