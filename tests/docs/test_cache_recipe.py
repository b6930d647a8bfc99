"""The manual's cache loads anew when its generation has changed, and only then."""

from tests.client.recipes.blocking_rig import a_client, served
from tests.docs.test_examples import CONNECTS, examples


def test_a_new_generation_clears_the_cache():
    (code,) = (code for _, code in examples("python", "docs/client.md") if "def price(" in code)
    recipe = {}
    exec(CONNECTS.split(code)[0], recipe)
    with served() as (_, listener), a_client(listener) as client, client.view("generations/") as generations:
        for loads in (1, 2):
            assert [recipe["price"](generations, "tea") for _ in range(3)] == [3] * 3
            assert recipe["load_price"].cache_info().misses == loads
            recipe["forget_prices"](client, generations)
            assert generations["generations/prices"] == b"%d" % loads
