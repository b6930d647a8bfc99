"""`coord.js` on a user's own site."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page

import coord
from bench.launcher import until
from tests.integration.processes import ProcessCluster
from tests.ui.harness import PATIENCE_S, page_at

CONNECT = """async (options) => {
  Object.assign(window, await import("./coord.js"));
  window.client = connect(options);
}"""


@pytest.fixture
def own_page(browser: Browser, nodes: ProcessCluster, site: str) -> Iterator[Page]:
    """A page with the module's names, and with a `client` of n2."""
    with page_at(browser, site) as page:
        page.evaluate(CONNECT, {"endpoints": [nodes["n2"].endpoint], "timeoutMs": int(1000 * PATIENCE_S)})
        yield page


def test_a_transaction_takes_the_branch_that_its_compares_choose(own_page: Page, client: coord.BlockingClient) -> None:
    client.put("txn/old", b"")
    swap = """async (modRevision) => {
      const { succeeded, results } = await client.txn({
        compares: [compare("txn/color", "modRevision", "=", modRevision)],
        success: [op.put("txn/color", "blü"), op.delete("txn/old")],
        failure: [op.range("txn/", { prefix: true })],
      });
      return [succeeded, results.at(-1).deleted ?? results[0].pairs.map(({ key, value }) => [text(key), text(value)])];
    }"""
    revision = own_page.evaluate("client.put('txn/color', 'green')")
    assert own_page.evaluate(swap, revision) == [True, 1]
    assert own_page.evaluate(swap, revision) == [False, [["txn/color", "blü"]]]
    assert client.get("txn/color").value == "blü".encode()
    assert own_page.evaluate("client.get('txn/old')") is None


def test_a_watch_resumes_without_a_gap_or_a_repeat(own_page: Page, nodes: ProcessCluster) -> None:
    def wait_for(revision: int) -> None:
        until(lambda: own_page.evaluate("seen.at(-1)?.[0]") == revision, PATIENCE_S, f"the event of {revision}")

    before = nodes.put("watched/a", b"before")
    own_page.evaluate(
        """(startRevision) => {
          window.seen = [];
          const onEvents = (events, revision) => seen.push([revision, ...events.map(({ pair }) => text(pair.value))]);
          client.watch("watched/", { prefix: true, startRevision, onEvents });
        }""",
        before,
    )
    wait_for(before)
    nodes["n2"].kill()
    meanwhile = nodes.put("watched/b", b"meanwhile")
    nodes.start()
    after = nodes.put("watched/a", b"after")
    wait_for(after)
    assert own_page.evaluate("seen") == [[before, "before"], [meanwhile, "meanwhile"], [after, "after"]]


def test_a_foreign_origin_gets_no_connection(browser: Browser, nodes: ProcessCluster, site: str) -> None:
    first_state = """async (endpoints) => {
      const { connect } = await import("./coord.js");
      return new Promise((onState) => connect({ endpoints, onState }));
    }"""
    with page_at(browser, site.replace("127.0.0.1", "localhost")) as page:
        assert page.evaluate(first_state, nodes["n2"].endpoint) == "disconnected"
