"""The page does not show old data as current when its node is cut off or frozen, or a list is costly."""

from __future__ import annotations

from playwright.sync_api import Page, expect

from coord.node.inspect.incidents import FRESH_S
from tests.integration.processes import ProcessCluster
from tests.ui.harness import press, show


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


def test_search_results_tell_their_time_and_can_be_refreshed(page: Page, nodes: ProcessCluster) -> None:
    nodes.put("found/old")
    show(page, "#/keys?search=found/")
    expect(page.locator(".tree .age time")).to_be_visible()
    nodes.put("found/new")
    press(page, "Refresh")
    expect(page.locator("a.row")).to_have_text(["found/new", "found/old"])


def test_a_costly_list_tells_its_time_and_does_not_hold_up_a_cheap_one(page: Page) -> None:
    show(page, "#/none")
    page.clock.install(time=0)
    page.clock.pause_at(3600)
    page.evaluate(
        """async () => {
          const { client } = (await import("/ui/page/session.js")).session, LOCKS = 70, SERVICES = 71;
          window.locksAsked = 0;
          client.range = async () => ({ pairs: [] });
          client.request = async (method) => {
            if (method === LOCKS) locksAsked++;
            if (method === SERVICES) await new Promise((resolve) => setTimeout(resolve, 200));
            return { result: [[], false, 0] };
          };
          location.hash = "#/locks";
        }"""
    )
    expect(page.locator("main")).to_contain_text("There is no lock")
    page.clock.run_for(30_000)
    assert page.evaluate("locksAsked") > 25
    expect(page.locator(".card:has(.age) h2")).to_have_text(["Services"])
