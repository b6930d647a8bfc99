"""The page's list of a queue's items, and its rule of which keys are items."""

from __future__ import annotations

import re
from contextlib import ExitStack

import pytest
from playwright.sync_api import Browser, Locator, Page, expect

import coord
from tests.integration.processes import ProcessCluster
from tests.ui.harness import log_in, page_of, show
from tests.ui.scene import MARKUP

TTL_S = 600
OWN_ID = re.compile(r"^[0-9a-f]{13}c0d$")


def column(page: Page, title: str, card: str = "Items") -> Locator:
    return page.locator(f"[aria-label={card}] [data-title={title}]")


def test_items_are_listed_with_their_states(page: Page, client: coord.BlockingClient) -> None:
    queue = client.queue("listed/büro")
    with client.session(TTL_S) as session:
        for name in ("a/ü~", "reused"):
            queue.put(b"bad", id=name)
            with pytest.raises(RuntimeError), queue.claim(session, attempts=1):
                raise RuntimeError(MARKUP)
        queue.put(b"runs", id="reused")
        with queue.claim(session):
            queue.put(MARKUP.encode()[:80], id=MARKUP)
            queue.put(b"\xff" + b"x" * 100)
            queue.put(bytes(100 * 1024), id="large", delay=600)
            show(page, "#/locks?prefix=listed")
            page.get_by_role("link", name="listed/büro").click()
            expect(column(page, "Id")).to_have_text(["reused", MARKUP, OWN_ID, "large"])
            expect(column(page, "State")).to_have_text(["running", "waiting", "waiting", "delayed"])
            expect(column(page, "Attempts")).to_have_text(["1", "0", "0", "0"])
            expect(column(page, "Value")).to_have_text(["runs", MARKUP[:80], "\\xff" + "x" * 79 + "…", "100 KiB"])
            page.get_by_role("link", name="Set aside").click()
            expect(column(page, "Id")).to_have_text(["a/ü~", OWN_ID])
            expect(column(page, "State")).to_contain_text([MARKUP, MARKUP])


def test_pages_skip_other_keys_and_damaged_records(page: Page, client: coord.BlockingClient) -> None:
    queue = client.queue("paged")
    for number in range(45):
        queue.put(b"", id=f"item {number}", delay=600 + number if number >= 30 else 0)
    for first in (2027011000000000, 9000000000000000):
        for start in (first, first + 100):
            client.put_many({f"paged/{number:016}": b"" for number in range(start, start + 100)})
    client.put_many({f"paged/1/{number}": b"" for number in range(110)})
    ids = [item.id for item in queue.items()]
    damaged = max(kv.key for kv in client.range("paged/records/", prefix=True))
    client.put(damaged, b"null")
    ids[-1] = damaged[-16:].decode()
    show(page, "#/locks?prefix=paged&queue=paged")
    expect(column(page, "Waiting", "Queues")).to_have_text(["30"])
    for start in (0, 20):
        expect(column(page, "Id")).to_have_text(ids[start : start + 20])
        page.get_by_role("link", name="Next page").click()
    expect(column(page, "Id")).to_have_text(ids[40:])
    expect(page.get_by_role("link", name="Next page")).to_have_count(0)


@pytest.mark.parametrize("origin", ["own", "adopted", "put-back"])
def test_old_ids_are_items_only_if_adopted_or_put_back(page: Page, client: coord.BlockingClient, origin: str) -> None:
    name, is_item = f"old-ids-{origin}", origin != "own"
    client.queue(name).put(b"", id="new")
    client.put(aside := f"{name}/set-aside/2027011000000001", b"")
    client.txn(then=[coord.op.delete(aside)] + [coord.op.put(f"{name}/2027011000000001")] * (origin == "put-back"))
    for value in (b"1", b"2"):
        client.put(f"{name}/2027011000000001", value)
    if origin == "adopted":
        client.put(f"{name}~coord-queue", b"")
    show(page, f"#/locks?prefix={name}&queue={name}")
    expect(column(page, "Id")).to_have_text(["2027011000000001"] * is_item + ["new"])
    expect(column(page, "Waiting", "Queues")).to_have_text([str(1 + is_item)])
    show(page, f"#/keys?key={name}/2027011000000001")
    expect(page.get_by_role("button", name="Revert to this")).to_have_count(int(not is_item))
    expect(page.get_by_text("belongs to the queue")).to_have_count(int(is_item))


def test_a_restricted_user_sees_only_its_items(
    browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient
) -> None:
    for name in ("granted", "withheld"):
        root.queue(name).put(name.encode(), id=f"of {name}")
    with ExitStack() as stack:
        root.role_add("reader")
        stack.callback(root.role_delete, "reader")
        root.role_grant("reader", "read", "granted/", prefix=True)
        root.user_grant("guest", "reader")
        page = stack.enter_context(page_of(browser, nodes["n1"]))
        log_in(page, "guest", "password of guest")
        expect(page.get_by_role("button", name="Log out guest")).to_be_visible()
        show(page, "#/locks?queue=granted")
        expect(column(page, "Id")).to_have_text(["of granted"])
        expect(column(page, "Value")).to_have_text(["granted"])
        show(page, "#/locks?queue=withheld")
        expect(page.get_by_label("Items", exact=True)).to_contain_text("You do not have permission")
