"""The page does not show old data as current when its node is cut off or frozen."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from coord.node.inspect.incidents import FRESH_S
from tests.integration.processes import ProcessCluster
from tests.ui.harness import show


def test_a_key_is_marked_as_old_while_its_node_is_cut_off(page: Page, nodes: ProcessCluster) -> None:
    panel = page.locator(".chosen")
    nodes.put("mode", b"old")
    show(page, "#/keys?search=mode&key=mode")
    for name in ("n2", "n3"):
        nodes.pause(name)
    expect(panel).to_contain_text("This data is out of date")
    nodes.restore()
    nodes.put("mode", b"new")
    expect(panel.locator("pre.value")).to_have_text("new")
    expect(panel).not_to_contain_text("out of date")


def test_a_lost_quorum_does_not_go_on_after_the_recovery(page: Page, nodes: ProcessCluster) -> None:
    lasting = page.locator(".incidents > li").filter(has_text="quorum lost").filter(has_text="goes on")
    for name in ("n2", "n3"):
        nodes[name].kill()
    show(page, "#/incidents")
    expect(lasting).to_have_count(1)
    nodes.start()
    nodes.put("recovered")
    # Opening the view again makes exactly one new request, whose answer must already be right.
    show(page, "#/none")
    page.wait_for_timeout(1000 * FRESH_S)
    show(page, "#/incidents")
    expect(page.locator(".incidents")).to_contain_text("quorum lost")
    assert lasting.count() == 0 or "This analysis is" in page.locator("main").inner_text()
    expect(lasting).to_have_count(0)


def test_a_frozen_node_is_noticed_beside_search_results(page: Page, nodes: ProcessCluster) -> None:
    page.clock.install()
    show(page, "#/keys?search=anything")
    page.reload()
    expect(page.locator(".tree")).to_contain_text("No key has this in its name")
    nodes.pause("n1")
    page.clock.run_for(12_000)
    assert "n1, which served this page, does not answer" in page.locator(".banner").inner_text()
    nodes.resume("n1")
