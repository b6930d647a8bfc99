"""Only a reload keeps a login, and the next person at the browser gets nothing of the previous one."""

from __future__ import annotations

import re
from collections.abc import Iterator

import pytest
from playwright.sync_api import Browser, Page, expect

import coord
from tests.integration.processes import ProcessCluster
from tests.ui.harness import log_in, page_of, press, show

NO_PAGESWAP = "addEventListener('pageswap', (event) => event.stopImmediatePropagation())"
"""Makes Chromium like a browser that does not tell a page why it ends."""


@pytest.fixture
def tab(browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient) -> Iterator[Page]:
    """A page of n2 on which root is logged in."""
    with page_of(browser, nodes["n2"]) as page:
        enter(page, "root")
        yield page


def enter(page: Page, user: str) -> None:
    log_in(page, user, f"password of {user}")
    expect(page.get_by_role("button", name=f"Log out {user}")).to_be_visible()


def serve_plain_page(page: Page, url: str) -> None:
    # Without an icon, the browser would ask the node for one, and log the 404.
    page.route(url, lambda route: route.fulfill(content_type="text/html", body="<link rel=icon href=data:,>down"))


def expect_form(page: Page, node: str) -> None:
    expect(page.locator(".connected")).to_contain_text(node)
    expect(page.get_by_label("Password")).to_be_visible()


@pytest.mark.parametrize("script", ["", NO_PAGESWAP], ids=["chromium", "without_pageswap"])
def test_no_member_lets_the_next_person_in_after_a_logout(tab: Page, script: str) -> None:
    tab.add_init_script(script)
    for _ in range(2):
        tab.reload()
        expect(tab.get_by_role("button", name="Log out root")).to_be_visible()
    tab.get_by_role("link", name="n1").click()
    expect_form(tab, "n1")
    enter(tab, "root")
    press(tab, "Log out root")
    expect_form(tab, "n1")
    tab.go_back()
    expect_form(tab, "n2")
    tab.reload()
    expect_form(tab, "n2")


def test_a_page_that_the_tab_has_left_keeps_no_token(tab: Page, nodes: ProcessCluster) -> None:
    assert tab.evaluate("sessionStorage.length") == 0
    serve_plain_page(tab, "**/elsewhere")
    tab.goto(f"http://{nodes['n2'].endpoint}/elsewhere")
    assert tab.evaluate("sessionStorage.length + localStorage.length") == 0
    assert tab.context.cookies() == []


def test_the_reload_of_an_error_page_gets_no_login(tab: Page, nodes: ProcessCluster) -> None:
    tab.add_init_script(NO_PAGESWAP)
    tab.reload()
    tab.get_by_role("link", name="n1").click()
    expect_form(tab, "n1")
    # A proxy's error page stands in for the page, so no script of coord runs that could remove the token.
    serve_plain_page(tab, "**/ui")
    tab.go_back()
    expect(tab.locator("body")).to_have_text("down")
    tab.unroute("**/ui")
    tab.wait_for_timeout(300)
    tab.reload()
    expect_form(tab, "n2")


def test_a_page_in_the_back_forward_cache_is_empty_and_returns_without_its_login(tab: Page) -> None:
    # Playwright turns that cache off, so send the events of a page that enters the cache and leaves it.
    send = "(name) => dispatchEvent(new PageTransitionEvent(name, { persisted: true }))"
    expect(tab.locator(".verdict")).to_be_visible()
    tab.evaluate(send, "pagehide")
    assert "Healthy" not in tab.locator("body").inner_text()
    tab.evaluate(send, "pageshow")
    expect_form(tab, "n2")


def test_the_next_user_sees_no_key_or_search_of_the_previous_one(tab: Page, root: coord.BlockingClient) -> None:
    def check() -> None:
        expect(tab).not_to_have_url(re.compile("secret"))
        assert "secret" not in tab.locator("body").inner_text()

    root.put_many({"secret/a": b"", "secret/b": b""})
    for name in "ab":
        show(tab, f"#/keys?search=secret&key=secret/{name}")
    press(tab, "Log out root")
    expect_form(tab, "n2")
    check()
    enter(tab, "guest")
    for step in (lambda: None, tab.go_back, tab.go_forward):
        step()
        check()
        expect(tab.get_by_label("Search keys")).to_have_value("")
    press(tab, "Log out guest")
    expect_form(tab, "n2")
    enter(tab, "root")
    expect(tab.locator(".chosen h2")).to_have_text("secret/b")


def test_changes_are_offered_only_for_keys_that_the_user_may_write(
    browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient
) -> None:
    root.role_add("editor")
    root.role_grant("editor", "read", "offered/", prefix=True)
    root.role_grant("editor", "write", "offered/b/", prefix=True)
    root.role_grant("editor", "readwrite", "offered/d")
    root.user_grant("guest", "editor")
    with page_of(browser, nodes["n1"]) as page:
        enter(page, "guest")
        for name, is_offered in {"b/1": True, "b0": False, "d": True, "d1": False, "a": False}.items():
            for value in (b"old", b"new"):
                root.put(f"offered/{name}", value)
            show(page, f"#/keys?key=offered/{name}")
            expect(page.locator(".compared")).to_be_visible()
            expect(page.get_by_role("button", name=re.compile("Edit|Delete|Revert"))).to_have_count(3 * is_offered)
        root.role_grant("editor", "write", "offered/a")
        expect(page.get_by_role("button", name="Edit")).to_be_visible()
    root.role_delete("editor")


def test_the_form_goes_when_authentication_is_disabled(
    browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient, client: coord.BlockingClient
) -> None:
    with page_of(browser, nodes["n1"]) as page:
        expect_form(page, "n1")
        root.auth_disable()
        try:
            expect(page.locator(".verdict")).to_be_visible()
        finally:
            client.auth_enable(insecure=True)
