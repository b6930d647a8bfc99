"""The manual's rate limit admits what it says."""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor

from tests.client.recipes.blocking_rig import a_client, served
from tests.docs.test_examples import CONNECTS, examples


def test_each_period_admits_its_limit_and_a_clock_that_is_behind_gets_no_more() -> None:
    (code,) = (code for _, code in examples("python", "docs/client.md") if "def admit(" in code)
    recipe = {}
    exec(CONNECTS.split(code)[0], recipe)

    def is_admitted(_):
        try:
            recipe["admit"](client, "rate", 3, 60)
        except recipe["OverLimit"]:
            return False
        return True

    with served() as (_, listener), a_client(listener) as client, ThreadPoolExecutor(5) as pool:
        for now_s, admitted in ((600, 3), (659, 0), (660, 3), (659, 0)):
            recipe["time_ns"] = lambda now_s=now_s: now_s * 10**9
            assert sum(pool.map(is_admitted, range(5))) == admitted
