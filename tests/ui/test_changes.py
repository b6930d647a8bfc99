"""The page's dialog shows what a change really does, and refuses the reverts that `coord revert` refuses."""

from __future__ import annotations

from urllib.parse import quote

from playwright.sync_api import Page, expect

import coord
from tests.cli.runners import clean_environ, run_here
from tests.ui.harness import press, show

TTL_S = 600
OF_LOCK = "a client's entry in a lock"


def test_the_keys_of_locks_services_leases_and_queues_are_not_reverted(
    page: Page, client: coord.BlockingClient
) -> None:
    with client.session(TTL_S) as session, session.lock("ended-lock"), session.register("ended-api", "10.0.0.5:80"):
        refusals = {pair.key.decode(): OF_LOCK for pair in client.range("ended-", prefix=True) if pair.lease}
        assert len(refusals) == 2
        client.put("had-lease", b"old", lease=session.lease)
    client.put("has-lease", b"old")
    client.put("has-lease", b"new", ttl=TTL_S)
    for key in ("marked~coord-queue", "once/indexed", "indexed/once/~coord-job") * 2:
        client.put(key, b"")
    refusals |= {
        "had-lease": "coord revert --one-key",
        "has-lease": "coord revert --one-key",
        "marked~coord-queue": "belongs to the queue “marked”",
        "once/indexed": "belongs to the job “indexed”",
    }
    for key, words in refusals.items():
        show(page, f"#/keys?key={key}")
        expect(page.locator(".chosen")).to_contain_text(words)
        expect(page.get_by_role("button", name="Revert to this")).to_have_count(0)


def test_a_revert_is_refused_if_the_key_got_a_lease_meanwhile(page: Page, client: coord.BlockingClient) -> None:
    for value in (b"old", b"new"):
        client.put("gets-lease", value)
    show(page, "#/keys?key=gets-lease")
    press(page, "Revert to this")
    client.put("gets-lease", b"leased", ttl=TTL_S)
    for words in ("Conflict", "coord revert --one-key"):
        press(page, "Revert")
        expect(page.locator("dialog")).to_contain_text(words)
    assert client.get("gets-lease").value == b"leased"


def test_a_revert_is_logged_as_one(page: Page, client: coord.BlockingClient) -> None:
    client.put("logged", b"old")
    revision = client.put("logged", b"new") + 1
    show(page, "#/keys?key=logged")
    press(page, "Revert to this")
    press(page, "Revert")
    expect(page.locator("dialog")).to_have_count(0)
    _, out, _ = run_here(["explain"], clean_environ(COORD_ENDPOINTS=client.endpoints[0]))
    assert f"reverted the key logged (revision {revision})" in " ".join(out.decode().split())


def test_a_new_key_forgets_the_clash_of_its_previous_name(page: Page, client: coord.BlockingClient) -> None:
    taken = {"clash/a": b"first", "clash/b": b"second"}
    client.put_many(taken)
    dialog = page.locator("dialog")
    show(page, "#/keys")
    press(page, "New")
    page.locator("textarea").fill("mine")
    for name in (*taken, "clash/free"):
        dialog.locator("input").fill(name)
        press(page, "Review")
        expect(dialog.locator("del, ins")).to_have_text(["+ mine"])
        press(page, "Create")
        if name in taken:
            expect(dialog).to_contain_text("This key already exists")
            expect(dialog.locator("del")).to_contain_text(taken[name].decode())
            press(page, "Back")
    expect(dialog).to_have_count(0)
    assert [pair.value for pair in client.range("clash/", prefix=True)] == [b"first", b"second", b"mine"]


def test_a_conflict_stays_visible_in_the_editor_and_the_next_preview(page: Page, client: coord.BlockingClient) -> None:
    dialog = page.locator("dialog")
    client.put("merged", b"a=1\nb=1")
    show(page, "#/keys?key=merged")
    press(page, "Edit")
    page.locator("textarea").fill("a=2\nb=1")
    client.put("merged", b"a=1\nb=2")
    press(page, "Review")
    press(page, "Save")
    expect(dialog).to_contain_text("Conflict")
    press(page, "Back")
    expect(dialog.locator("del, ins")).to_have_text(["− b=1", "+ b=2"])
    expect(dialog).not_to_contain_text("preview")
    page.locator("textarea").fill("a=2\nb=2")
    press(page, "Review")
    expect(dialog).to_contain_text("Conflict")
    press(page, "Save")
    expect(dialog).to_have_count(0)
    assert client.get("merged").value == b"a=2\nb=2"


def test_an_edit_whose_lease_ends_warns_and_revives_no_lock(page: Page, client: coord.BlockingClient) -> None:
    for name, words, is_saved in (("plain", "saved without one", True), ("{:x}", OF_LOCK, False)):
        lease = client.lease_grant(TTL_S).id
        key = f"revoked/{name.format(lease)}"
        client.put(key, b"old", lease=lease)
        show(page, f"#/keys?key={key}")
        press(page, "Edit")
        client.lease_revoke(lease)
        press(page, "Review")
        press(page, "Save")
        expect(page.locator("dialog")).to_contain_text("deleted this key")
        if is_saved:
            expect(page.locator("dialog")).to_contain_text(words)
            press(page, "Save")
            expect(page.locator("dialog")).to_have_count(0)
        else:
            press(page, "Save")
            expect(page.locator("dialog")).to_contain_text(words)
        assert (client.get(key) is not None) == is_saved


def test_empty_values_and_line_ends_show_as_changes(page: Page, client: coord.BlockingClient) -> None:
    for value in (b"a\r\nb", b"a\nb"):
        client.put("line-ends", value)
    show(page, "#/keys?key=line-ends")
    expect(page.locator(".compared :is(del, ins)")).to_have_text([r"− a\r", "+ a"])
    press(page, "New")
    page.locator("dialog input").fill("empty")
    press(page, "Review")
    expect(page.locator("dialog")).to_contain_text("The key is created with an empty value.")
    press(page, "Create")
    expect(page.locator(".chosen h2")).to_have_text("empty")
    press(page, "Delete")
    expect(page.locator("dialog")).to_contain_text("The key is deleted.")
    press(page, "Delete")
    expect(page.locator(".compared")).to_contain_text("The key is deleted.")


def test_a_delete_dialog_does_not_follow_the_user_to_another_key(page: Page, client: coord.BlockingClient) -> None:
    client.put_many({"left/a": b"a", "left/b": b"b"})
    show(page, "#/none")
    show(page, "#/keys?key=left/a")
    press(page, "Delete")
    page.go_back()
    show(page, "#/keys?key=left/b")
    expect(page.locator("dialog")).to_have_count(0)


def test_the_item_of_a_queue_is_not_edited(page: Page, client: coord.BlockingClient) -> None:
    queue = client.queue("unedited")
    queue.put(b"work")
    with client.session(TTL_S) as session, queue.claim(session):
        (held,) = client.range("unedited/held/item-", prefix=True)
        show(page, f"#/keys?key={quote(held.key)}")
        for button in ("Edit", "Review", "Save"):
            press(page, button)
        expect(page.locator("dialog")).to_contain_text("belongs to the queue “unedited”")
        assert client.get(held.key) == held


def test_the_change_in_a_long_line_is_marked(page: Page, client: coord.BlockingClient) -> None:
    for digit in b"12":
        client.put("long-line", b'["%b", %c, "%b"]' % (b"a" * 470_000, digit, b"b" * 470_000))
    show(page, "#/keys?key=long-line")
    expect(page.locator(".compared mark")).to_have_text(["1", "2"])
    assert len(page.locator(".compared").inner_text()) < 1000
