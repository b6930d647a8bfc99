"""The page, as a user meets it. Each test also fails for an error in the console."""

from __future__ import annotations

import re
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack
from pathlib import Path
from threading import Event
from urllib.parse import quote

import pytest
from playwright.sync_api import Browser, Page, expect

import coord
from bench.launcher import until
from tests.integration.processes import ProcessCluster
from tests.integration.secured import PASSWORD, USER, SecuredCluster
from tests.ui.harness import PATIENCE_S, log_in, page_at, page_of, press, proxy, show, three_nodes
from tests.ui.scene import MARKUP

VIEWS = ("cluster", "locks", "keys", "incidents", "clients")
TTL_S = 600


def test_a_killed_leader_shows_within_three_seconds(browser: Browser, nodes: ProcessCluster) -> None:
    leader = nodes.leader()
    with page_of(browser, next(node for node in nodes.running if node.name != leader)) as page:
        row = page.get_by_role("row").filter(has=page.get_by_role("link", name=leader))
        expect(page.locator(".verdict")).to_contain_text("Healthy: the cluster can tolerate one member failure")
        expect(row).to_contain_text("fine")
        # The page notes the time itself, because the driver looks only twice a second, and later on a busy machine.
        row.evaluate(
            """(row) => new MutationObserver(() => {
              if (row.textContent.includes("does not answer")) window.shownMs ??= Date.now();
            }).observe(row, { subtree: true, childList: true, characterData: true })"""
        )
        killed_s = time.time()
        nodes[leader].kill()
        expect(row).to_contain_text("does not answer")
        assert 0 < page.evaluate("shownMs") / 1000 - killed_s < 3
        expect(page.locator(".verdict")).to_contain_text(
            f"Degraded: {leader} does not answer; the cluster cannot tolerate another member failure"
        )
        expect(page.get_by_role("cell", name="leader", exact=True)).to_have_count(1)
        expect(row).not_to_contain_text("leader")
        show(page, "#/incidents")
        expect(page.locator(".incidents")).to_contain_text(leader)


def test_each_member_shows_its_round_trips(page: Page, nodes: ProcessCluster) -> None:
    show(page, "#/cluster")
    expect(page.get_by_role("columnheader").nth(5)).to_have_text("Round trip")
    names = {node.name for node in nodes.running}
    duration = r"[\d.,]+\s(µs|ms|s)"
    for name in names:
        row = page.get_by_role("row").filter(has=page.get_by_role("cell").first.filter(has_text=name))
        shown = row.get_by_role("cell").nth(5).locator("span")
        expect(shown).to_have_text(re.compile(f"^{duration}$"))
        for other in names - {name}:
            expect(shown).to_have_attribute("title", re.compile(f"{other}: {duration}"))


def test_a_waiter_becomes_the_holder(page: Page, nodes: ProcessCluster) -> None:
    is_done = Event()

    def wait_and_hold() -> None:
        with (
            coord.connect_sync(nodes.endpoints, name="second", timeout=PATIENCE_S) as client,
            client.session(TTL_S) as session,
            session.lock("report"),
        ):
            is_done.wait()

    show(page, "#/locks?prefix=report")
    first, second = (page.get_by_role("row").filter(has_text=name) for name in ("first", "second"))
    with ThreadPoolExecutor() as pool, ExitStack() as stack:
        stack.callback(is_done.set)
        client = stack.enter_context(coord.connect_sync(nodes.endpoints, name="first", timeout=PATIENCE_S))
        with stack.enter_context(client.session(TTL_S)).lock("report"):
            waiter = pool.submit(wait_and_hold)
            expect(first).to_contain_text("holds")
            expect(second).to_contain_text("waits #1")
        expect(second).to_contain_text("holds")
        expect(first).to_have_count(0)
    waiter.result()


def test_an_edit_meets_a_conflict(page: Page, client: coord.BlockingClient) -> None:
    client.put("edited", b"old")
    show(page, "#/keys?key=edited")
    press(page, "Edit")
    page.locator("textarea").fill("mine")
    revision = client.put("edited", b"theirs")
    # The page behind the dialog moves on. The edit must stay bound to the version that it began with.
    expect(page.locator("pre.value")).to_have_text("theirs")
    press(page, "Review")
    press(page, "Save")
    expect(page.locator("dialog")).to_contain_text(f"Conflict: another client wrote this key at revision {revision}")
    assert client.get("edited").value == b"theirs"
    press(page, "Save")
    expect(page.locator("pre.value")).to_have_text("mine")


@pytest.mark.parametrize(("count", "padding"), [(25, 0), (3, 600_000)], ids=["many", "large"])
def test_versions_on_different_pages_are_compared_and_reverted(
    page: Page, client: coord.BlockingClient, count: int, padding: int
) -> None:
    key = f"paged/{count}"
    values = [b"v%d\n\n\n\n" % number + b"x" * padding for number in range(count)]
    first, *_ = (client.put(key, value) for value in values)
    show(page, f"#/keys?key={key}&from={first}")
    changes = page.locator(".compared :is(del, ins)")
    expect(changes).to_have_text(["− v0", f"+ v{count - 1}"])
    press(page, "Older versions")
    expect(page.get_by_label(f"Compare from revision {first}", exact=True)).to_be_checked()
    expect(changes).to_have_text(["− v0", f"+ v{count - 1}"])
    press(page, "Revert to this")
    press(page, "Revert")
    expect(page.locator("dialog")).to_have_count(0)
    assert client.get(key).value == values[0]


def test_a_link_names_a_revision_as_large_as_those_after_a_restore(page: Page, client: coord.BlockingClient) -> None:
    client.put("far", b"v")
    sent: list[bytes] = []
    page.on("websocket", lambda socket: socket.on("framesent", lambda frame: sent.append(frame)))
    page.reload()
    show(page, f"#/keys?key=far&until={2**53 - 1}")
    assert any((2**53 - 1).to_bytes(8) in frame for frame in sent)


def test_a_user_sees_its_limits_beside_their_use(
    browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient
) -> None:
    root.user_limit("guest", write_bytes_per_s=2048, leases=4)
    with (
        coord.connect_sync(nodes.endpoints, user="guest", password="password of guest") as guest,
        guest.session(TTL_S),
        page_of(browser, nodes["n1"]) as page,
    ):
        log_in(page, "guest", "password of guest")
        expect(page.get_by_role("button", name="Log out guest")).to_be_visible()
        show(page, "#/clients")
        expect(page.get_by_role("row").filter(has_text="25 %")).to_contain_text("guestleases14")
        expect(page.get_by_role("row").filter(has_text="write bytes")).to_contain_text("KiB/s")


def test_a_user_without_a_right_sees_nothing(
    browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient
) -> None:
    root.put_many({"payroll/known": b"secret value", "payroll/secret": b""})
    frames: list[bytes] = []
    with (
        root.session(TTL_S) as session,
        session.lock("secret-lock"),
        session.register("secret-service", "secret-host:1"),
        page_of(browser, nodes["n1"]) as page,
    ):
        page.on("websocket", lambda socket: socket.on("framereceived", lambda frame: frames.append(frame)))
        page.reload()
        log_in(page, "guest", "password of guest")
        expect(page.get_by_role("button", name="Log out guest")).to_be_visible()
        for route, words in {
            "#/locks": "There is no lock that you may see",
            "#/keys": "There is no key that you may see",
            "#/keys?key=payroll/known": "You do not have permission",
            "#/incidents": "You see only your own lost locks and leases",
            "#/clients": "There is nothing here that you may see",
        }.items():
            show(page, route)
            expect(page.locator("main")).to_contain_text(words)
        assert frames
        assert not [frame for frame in frames if b"secret" in frame]

        press(page, "Log out guest")
        log_in(page, "root", "password of root")
        expect(page.locator("main")).to_contain_text("payroll/")
        assert [frame for frame in frames if b"secret" in frame]


def test_a_team_sees_its_own_and_no_names_of_others(
    browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient
) -> None:
    frames: list[bytes] = []
    with ExitStack() as stack:
        for team in ("ours", "theirs"):
            root.user_add(team, "password")
            root.role_add(team)
            root.role_grant(team, "readwrite", f"{team}/", prefix=True)
            root.user_grant(team, team)
            root.quota_set(f"{team}/", keys_max=1000)
            stack.callback(root.quota_remove, f"{team}/")
            login = {"user": team, "password": "password", "namespace": f"{team}/", "name": f"{team}-program"}
            client = stack.enter_context(coord.connect_sync(nodes.endpoints, timeout=PATIENCE_S, **login))
            lease = client.lease_grant(TTL_S).id
            client.put(f"broken/{lease:x}", b"", lease=lease)
            root.break_lock(root.locks(f"{team}/broken").locks[0].holders[0])
            session = stack.enter_context(client.session(TTL_S))
            stack.enter_context(session.lock("lock"))
            stack.enter_context(session.register("api", "10.0.0.5:80"))
            client.queue("queue").put(b"")
            session.once("job", lambda _: None, id="1")
        page = stack.enter_context(page_of(browser, nodes["n2"]))  # n1 pauses after its last search for incidents
        page.on("websocket", lambda socket: socket.on("framereceived", lambda frame: frames.append(frame)))
        page.reload()
        log_in(page, "ours", "password")
        expect(page.get_by_role("button", name="Log out ours")).to_be_visible()
        for route, texts in {
            "#/cluster": ["n3"],
            "#/locks": ["ours/lock", "ours/api", "ours/queue", "ours/job"],
            "#/keys?open=ours/": ["queue/", "job/"],
            "#/keys?search=queue": ["ours/queue"],
            "#/incidents": ["broke the lock ours/broken"],
            "#/clients": ["ours-program", "ours/", "of 1,000"],
        }.items():
            show(page, route)
            for text in texts:
                expect(page.locator("main")).to_contain_text(text)
        assert not [frame for frame in frames if b"theirs" in frame]


def test_the_next_user_of_a_tab_does_not_get_the_edit_of_the_previous_one(
    browser: Browser, nodes: ProcessCluster, root: coord.BlockingClient
) -> None:
    root.put("pay/card", b"secret")
    root.user_add("pay", "password")
    root.user_grant("pay", "root")
    with page_of(browser, nodes["n1"], "#/keys?key=pay/card") as page:
        log_in(page, "pay", "password")
        press(page, "Edit")
        page.locator("textarea").fill("typed")
        root.user_password("pay", "second")
        log_in(page, "pay", "second")
        expect(page.locator("textarea")).to_have_value("typed")
        root.user_delete("pay")
        log_in(page, "guest", "password of guest")
        expect(page.locator("main")).to_contain_text("There is no key that you may see")
        assert "pay" not in page.url + page.locator("body").inner_text()
        expect(page.locator("dialog")).to_have_count(0)
        show(page, "#/incidents")
        expect(page.locator("main")).to_contain_text("No incident was found in the events that this view covers.")


def test_a_login_over_tls_shows_keys_and_outlasts_a_reload(browser: Browser, tmp_path: Path) -> None:
    nodes = SecuredCluster(tmp_path, 1, token_life_s=TTL_S)
    node = nodes["n1"]
    # The browser has no certificate of its own.
    node.flags = tuple(flag for flag in node.flags if not flag.startswith(("--client-cert-auth", "--trusted-ca-file")))
    try:
        nodes.start()
        nodes.put("greeting", b"hello")
        with page_at(browser, f"https://{node.endpoint}/ui#/keys?key=greeting", ignore_https_errors=True) as page:
            log_in(page, USER, "wrong")
            expect(page.locator("main")).to_contain_text("The user or the password is wrong.")
            log_in(page, USER, PASSWORD)
            expect(page.locator("pre.value")).to_have_text("hello")
            with page.expect_websocket() as opened:
                page.reload()
            assert opened.value.url.startswith("wss://")
            expect(page.locator("pre.value")).to_have_text("hello")
            press(page, f"Log out {USER}")
            expect(page.get_by_label("Password")).to_be_visible()
    finally:
        nodes.cleanup()


def test_names_that_differ_look_different(page: Page, client: coord.BlockingClient) -> None:
    client.put_many({b"alike/\xff": b"", rb"alike/\xff": b""})
    show(page, "#/keys?key=alike/two%20%20spaces")
    expect(page.locator("a.row[title^=alike]")).to_have_text([r"\\xff", r"\xff"])
    assert page.locator(".chosen h2").inner_text() == "alike/two  spaces"


def test_a_name_is_typed_as_it_is_shown(page: Page, client: coord.BlockingClient) -> None:
    names = {b"typed/\xff": r"typed/\xff", rb"typed/\xff": r"typed/\\xff"}
    names["typed/\t\u202e\U000e0001".encode()] = r"typed/\t\u202e\U000e0001"
    for key, shown in names.items():
        show(page, "#/keys")
        press(page, "New")
        page.locator("dialog input").fill(shown)
        press(page, "Review")
        press(page, "Create")
        expect(page.locator(".chosen h2")).to_have_text(shown)
        assert client.get(key)
    for shown in names.values():
        page.get_by_label("Search keys").fill(shown)
        expect(page.locator("a.row")).to_have_text([shown])
    with client.session(TTL_S) as session, session.lock("back\\slash"):
        show(page, "#/locks")
        page.get_by_label("Names that begin with").fill(r"back\\sl")
        expect(page.get_by_label("Services")).to_contain_text(r"begins with “back\\sl”")
        expect(page.get_by_label("Locks", exact=True)).to_contain_text("holds")


def test_a_link_turns_the_tree_to_its_key_and_another_view_opens_at_its_top(
    page: Page, client: coord.BlockingClient
) -> None:
    client.put_many({f"long/{number:03}": b"" for number in range(400)})
    page.set_viewport_size({"width": 360, "height": 200})
    show(page, "#/keys?key=long/350")
    expect(page.locator(".row[aria-current]")).to_have_text("350")
    show(page, "#/keys")
    press(page, "First 100")
    page.get_by_title("long/099").scroll_into_view_if_needed()
    assert page.evaluate("scrollY") > 0
    show(page, "#/cluster")
    assert page.evaluate("scrollY") == 0


def test_keys_values_and_names_stay_text(page: Page, nodes: ProcessCluster) -> None:
    def check(selector: str) -> None:
        expect(page.locator(selector).filter(has_text=MARKUP).first).to_be_visible()
        expect(page.locator("img[src=x]")).to_have_count(0)

    with (
        coord.connect_sync(nodes.endpoints, name=MARKUP, timeout=PATIENCE_S) as client,
        client.session(TTL_S) as session,
        session.lock(MARKUP),
        session.register(MARKUP, "web-1:80", metadata={"note": MARKUP}),
    ):
        client.put(MARKUP, b"plain")
        client.put(MARKUP, MARKUP.encode())
        show(page, f"#/keys?key={quote(MARKUP)}")
        for selector in (".tree .row", ".chosen h2", "pre.value", ".compared"):
            check(selector)
        press(page, "Delete")
        check("dialog h2")
        show(page, "#/locks")
        for card, titles in {
            "Locks": ("Name", "Client"),
            "Services": ("Name", "Metadata", "Client"),
        }.items():
            for title in titles:
                check(f"[aria-label={card}] [data-title={title}]")
        show(page, "#/clients")
        check("[data-title=Client]")
        check("[data-title=Prefix]")


def test_each_view_opens_by_its_key_and_fits_a_phone(page: Page) -> None:
    page.set_viewport_size({"width": 360, "height": 720})
    expect(page.locator(".verdict")).to_be_visible()
    for number, view in enumerate(VIEWS, start=1):
        page.keyboard.press(str(number))
        expect(page).to_have_url(re.compile(f"#/{view}$"))
        expect(page).to_have_title(re.compile(f"^{view}", re.IGNORECASE))
        expect(page.locator(".loading")).to_have_count(0)
        assert page.evaluate("document.documentElement.scrollWidth") <= 360, view


def test_no_column_is_cut_off_on_a_tablet(page: Page) -> None:
    page.set_viewport_size({"width": 720, "height": 1024})
    for view in ("cluster", "clients"):
        show(page, f"#/{view}")
        assert page.locator(".table").first.evaluate("(table) => table.scrollWidth <= table.clientWidth"), view


def test_the_keyboard_leads_through_the_tree_to_an_edit(page: Page, client: coord.BlockingClient) -> None:
    client.put("!first/key", b"old")
    show(page, "#/keys")
    page.keyboard.press("/")
    expect(page.get_by_label("Search keys")).to_be_focused()
    for key in ("Tab", "Tab", "ArrowRight"):
        page.keyboard.press(key)
    expect(page.get_by_title("!first/key")).to_be_visible()
    for key in ("ArrowDown", "Enter"):
        page.keyboard.press(key)
    edit = page.get_by_role("button", name="Edit")
    edit.press("Enter")
    expect(page.locator("textarea")).to_be_focused()
    page.keyboard.press("Escape")
    expect(page.locator("dialog")).to_have_count(0)
    expect(edit).to_be_focused()


def test_an_alarm_shows_until_it_is_disarmed(page: Page, nodes: ProcessCluster, client: coord.BlockingClient) -> None:
    alarm = {"action": "ACTIVATE", "alarm": "NOSPACE", "memberID": str(client.status().header.member_id)}

    def is_shown() -> bool:
        # The nodes have space, so they clear the alarm after some seconds. A slow page could miss it.
        page.request.post(f"http://{nodes['n1'].endpoint}/v3/maintenance/alarm", data=alarm)
        page.wait_for_timeout(200)
        words = "Degraded: the NOSPACE alarm is active.*Alarm at n[123]: NOSPACE"
        return page.locator("main").filter(has_text=re.compile(words)).is_visible()

    try:
        until(is_shown, PATIENCE_S, "the alarm on the page")
    finally:
        client.alarm_disarm()
    expect(page.locator(".notices")).to_be_empty()


def test_only_the_user_repeats_the_count_of_space(
    page: Page, nodes: ProcessCluster, client: coord.BlockingClient
) -> None:
    def set_hidden(is_hidden: bool) -> None:
        page.evaluate("value => Object.defineProperty(document, 'hidden', { value, configurable: true })", is_hidden)
        page.evaluate("document.dispatchEvent(new Event('visibilitychange'))")

    client.put("counted/a", b"")
    page.clock.install()
    show(page, "#/clients?prefix=counted/")
    client.put("counted/b", b"")
    page.clock.fast_forward("01:00:00")
    set_hidden(True)
    set_hidden(False)
    with coord.connect_sync(nodes.endpoints, name="an hour later", timeout=PATIENCE_S) as other:
        other.get("counted/a")
        expect(page.get_by_role("cell", name="an hour later").first).to_be_visible()
    expect(page.locator("main")).to_contain_text("In total 1 key")
    press(page, "Count again")
    expect(page.locator("main")).to_contain_text("In total 2 keys")


def test_a_quota_shows_its_use_beside_its_limits(page: Page, client: coord.BlockingClient) -> None:
    client.quota_set("<b>team/", bytes_max=1024, keys_max=2)
    try:
        client.put("<b>team/a", b"")
        show(page, "#/clients?prefix=none")
        row = page.get_by_role("row").filter(has_text="<b>team/")
        for words in ("9 B of 1", "1 of 2", "50 %"):
            expect(row).to_contain_text(words)
    finally:
        client.quota_remove("<b>team/")
        client.delete("<b>team/a")


def test_a_large_store_is_counted_only_while_the_user_wants_it(browser: Browser, tmp_path: Path) -> None:
    frames: list[bytes] = []
    with three_nodes(tmp_path, "--log-level=info") as nodes, page_of(browser, nodes["n1"]) as page:
        with coord.connect_sync(nodes.endpoints, timeout=PATIENCE_S) as client:
            client.put_many({f"large/{number}": bytes(1200) for number in range(10_000)})
            until(lambda: (client.overview().members[0].size_bytes or 0) > 10 << 20, PATIENCE_S, "a flush")
        page.on("websocket", lambda socket: socket.on("framereceived", lambda frame: frames.append(frame)))
        page.reload()
        show(page, "#/clients")
        expect(page.locator("main")).to_contain_text("Not counted yet")
        # Paused, the node cannot finish the count before the user has left.
        nodes.pause("n1")
        press(page, "Count")
        show(page, "#/none")
        nodes.resume("n1")
        show(page, "#/clients")
        press(page, "Count")
        expect(page.locator("main")).to_contain_text("In total 10,000 keys")
        assert [frame for frame in frames if b"request canceled" in frame]


def test_costly_lists_together_take_under_two_percent_of_the_time(page: Page) -> None:
    show(page, "#/none")
    page.clock.install(time=0)
    page.clock.pause_at(3600)
    page.evaluate(
        """async () => {
          // With a fragment, this is a module of its own, beside that of the page.
          const { live, onDraw, setActive } = await import("/ui/page/live.js#own");
          const answer = (workMs) => new Promise((resolve) => setTimeout(resolve, 100 + workMs));
          window.workMs = 0;
          setActive(true);
          onDraw(() => {
            live("round trip", () => answer(0));
            for (const name of "abc") live(name, () => (workMs += 40, answer(40)), { everyMs: 1000, isCostly: true });
          });
        }"""
    )
    page.clock.run_for(10_000)
    page.evaluate("workMs = 0")
    page.clock.run_for(100_000)
    assert 1000 < page.evaluate("workMs") < 2000


def test_a_long_list_of_clients_takes_under_two_percent_of_the_time(page: Page) -> None:
    show(page, "#/none")
    page.clock.install(time=0)
    page.clock.pause_at(3600)
    page.evaluate(
        """async () => {
          const { client } = (await import("/ui/page/session.js")).session, CONNECTIONS = 77;
          window.workMs = 0;
          client.request = async (method) => {
            if (method === 74) return { result: [] }; // no quotas
            if (method !== CONNECTIONS) return { result: [[], [], 0] };
            workMs += 80;
            await new Promise((resolve) => setTimeout(resolve, 80));
            return { result: [[], 5000, []] };
          };
          location.hash = "#/clients?prefix=none";
        }"""
    )
    expect(page.locator("main")).to_contain_text("There is nothing here")
    page.clock.run_for(10_000)
    page.evaluate("workMs = 0")
    page.clock.run_for(100_000)
    assert 300 < page.evaluate("workMs") < 700  # it shares the two percent with the limits and the quotas


def test_the_page_and_its_client_work_below_the_path_of_a_proxy(browser: Browser, nodes: ProcessCluster) -> None:
    with proxy(nodes["n1"], b"/ops/coord") as origin, page_at(browser, f"{origin}/ops/coord/") as page:
        expect(page.locator(".verdict")).to_be_visible()
        page.goto(f"{origin}/ops/coord/ui/")
        expect(page.locator(".verdict")).to_be_visible()
        read = """async (endpoints) =>
          (await (await import("./coord.js")).connect({ endpoints, timeoutMs: 60000 }).range("k")).revision"""
        assert page.evaluate(read, f"{origin}/ops/coord") > 0


def test_the_page_asks_before_it_breaks_json_or_drops_an_edit(page: Page, client: coord.BlockingClient) -> None:
    unloads = "dispatchEvent(new Event('beforeunload', { cancelable: true }))"
    client.put("json", b'{"a": 1}')
    show(page, "#/keys?key=json")
    press(page, "Edit")
    page.locator("textarea").fill("dropped")
    press(page, "Cancel")
    press(page, "Discard")
    expect(page.locator("dialog")).to_have_count(0)
    press(page, "Edit")
    page.locator("textarea").fill('{"a": 2,}')
    for _ in range(3):
        page.keyboard.press("Escape")
    press(page, "Keep editing")
    show(page, "#/locks")
    assert not page.evaluate(unloads)
    press(page, "Review")
    expect(page.locator("dialog")).to_contain_text("is valid JSON, but the new value is not")
    press(page, "Save anyway")
    expect(page.locator("dialog")).to_have_count(0)
    assert client.get("json").value == b'{"a": 2,}'
    assert page.evaluate(unloads)
    show(page, "#/keys")
    expect(page.locator("dialog")).to_have_count(0)


def test_a_contender_that_may_wait_is_not_shown_as_the_holder(page: Page, client: coord.BlockingClient) -> None:
    lease = client.lease_grant(TTL_S).id
    for key in ("nested/older", f"nested/{lease:x}"):
        client.put(key, b"", lease=lease)
    show(page, "#/locks?prefix=nested")
    expect(page.locator("[aria-label=Locks]")).to_contain_text(re.compile(r"nested/older.*unknown"))
    client.lease_revoke(lease)


def test_the_runs_of_a_job_are_shown(page: Page, client: coord.BlockingClient) -> None:
    rows = page.get_by_label("Runs", exact=True).locator("tbody tr")

    def look_and_lose(run: coord.BlockingRun) -> None:
        show(page, "#/locks?prefix=migr")
        expect(rows).to_have_text([re.compile("migrate.*v2.*running")])
        client.delete(run.key)

    client.put_many({"once/migrant": b"", "migrant/once/runs": b"[null]"})
    with client.session(ttl=60) as session:
        session.once("migrate", lambda _: None, id="v1")
        with pytest.raises(coord.errors.LockLost):
            session.once("migrate", look_and_lose, id="v2")
    rows.get_by_role("link").click()
    expect(rows).to_have_text([re.compile("v2.*lost"), re.compile("v1.*succeeded")])


def test_a_job_that_is_overdue_before_its_first_run_is_shown(page: Page, client: coord.BlockingClient) -> None:
    with client.session(ttl=60) as session:
        for name in ("nightly/missed", "nightly/new"):
            assert not session.once(name, lambda _: None, cron="@yearly", start_within=0.001)
    client.put("nightly/missed/once/schedule", b'{"overdue_ms":1,"written_ms":0}')
    show(page, "#/locks?prefix=nightly/")
    rows = page.get_by_label("Runs", exact=True).locator("tbody tr")
    expect(rows).to_have_text([re.compile("nightly/missed.*no run yet.*next run is overdue")])


def test_the_keys_of_nested_queues_are_not_counted(page: Page, client: coord.BlockingClient) -> None:
    client.queue("outer").put(b"")
    (item,) = client.range("outer/", prefix=True)
    client.put_many({item.key[:-6] + b"%03xc0d" % number: b"" for number in range(120)})
    items = client.queue("outer").counts().waiting
    assert items >= 120
    for nested in ("1", "bulk"):
        client.queue(f"outer/{nested}").put(b"")
    client.put("outer/config", b"")
    show(page, "#/locks?prefix=outer")
    expect(page.locator("[aria-label=Queues] [data-title=Waiting]")).to_have_text([str(items), "1", "1"])


def test_the_items_of_a_queue_are_counted_and_not_reverted(page: Page, client: coord.BlockingClient) -> None:
    queue = client.queue("büro/mail")
    for name in ("config", "cache/1", "abc"):
        client.put(f"büro/mail/{name}", b"")
    with client.session(ttl=60) as session:
        for delay in (0, 0, 0, 0, 0, 600, 600):
            queue.put(b"", delay=delay)
        with pytest.raises(KeyError), queue.claim(session, attempts=1):
            raise KeyError
        with queue.claim(session):
            show(page, f"#/locks?prefix={quote('büro')}")
            cells = page.get_by_label("Queues", exact=True).locator("tbody td")
            expect(cells).to_have_text(["büro/mail", "3", "2", "1", "1", re.compile(r"^\d+ s$")])
            (held,) = client.range("büro/mail/held/item-", prefix=True)
    show(page, f"#/keys?key={quote(held.key)}")
    expect(page.get_by_text("belongs to the queue “büro/mail”")).to_be_visible()
    expect(page.get_by_role("button", name="Revert to this")).to_have_count(0)
