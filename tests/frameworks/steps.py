"""The steps of `make frameworks`. Each runs a recipe of the page, and checks what the page says of it."""

from __future__ import annotations

import re
import socket
import threading
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, closing, suppress
from http.client import HTTPConnection

import coord
from bench.launcher import free_port
from tests.frameworks.site import WAIT_S, Site, line_of_page
from tests.lifecycle.processes import Process

DJANGO = {"DJANGO_SETTINGS_MODULE": "settings"}
ANSWERS_PER_PHASE = 20
CALLERS_PER_PATH = 3


class Web:
    """A web server on one or more hosts, and its callers. A host is a port."""

    def __init__(self, site: Site, name: str, command: str, hosts: int = 1, **variables: str) -> None:
        self._site = site
        self._ports = [free_port() for _ in range(hosts)]
        for host, port in enumerate(self._ports):
            site.launch(f"{name}{host}", command.replace("8000", str(port)), **variables)
        site.wait_until(lambda: all(map(self._listens, self._ports)), f"{name} listens")

    def _listens(self, port: int) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    def send(self, path: str, host: int = 0) -> HTTPConnection:
        connection = HTTPConnection("127.0.0.1", self._ports[host % len(self._ports)], timeout=WAIT_S)
        connection.request("POST", path)
        return connection

    def post(self, path: str, host: int = 0) -> int:
        with closing(self.send(path, host)) as connection:
            return connection.getresponse().status

    def post_together(self, *paths: str) -> list[int]:
        with ThreadPoolExecutor() as pool:
            return list(pool.map(self.post, paths))

    def load_through_failover(self, *paths: str) -> Counter[str]:
        """Call the paths before, during and after the death of the leader. Return the successes of each."""
        served: list[str] = []
        is_over = threading.Event()

        def call(path: str, host: int) -> None:
            while not is_over.is_set():
                status = self.post(path, host)
                assert status == 200, f"{path} answers {status}"
                served.append(path)

        def has_served(wanted: Counter[str]) -> bool:
            for caller in callers:
                if caller.done():
                    caller.result()
            return Counter(served) >= wanted

        def serve_more() -> None:
            wanted = Counter(served) + Counter(paths * ANSWERS_PER_PHASE)
            self._site.wait_until(lambda: has_served(wanted), "requests are served")

        with ThreadPoolExecutor(len(paths) * CALLERS_PER_PATH) as pool:
            callers = [pool.submit(call, path, host) for path in paths for host in range(CALLERS_PER_PATH)]
            try:
                serve_more()
                with self._site.dead_leader():
                    serve_more()
                serve_more()
            finally:
                is_over.set()
        for caller in callers:
            caller.result()
        return Counter(served)

    def check_hand_over(self) -> None:
        """A request waits for one in another process, and both are served."""
        connections: list[HTTPConnection] = []
        with ExitStack() as stack:

            def send() -> None:
                connections.append(stack.enter_context(closing(self.send("/invoice/8", host=len(connections)))))

            self._site.check_hand_over(send)
            assert [connection.getresponse().status for connection in connections] == [200, 200]

    def check_former_holders(self, *losers: str, later: str = "bystand") -> None:
        """The work of a former holder is refused, and later requests to its process write."""
        with ExitStack() as stack:
            self._site.check_former_holders(
                lambda view, name: stack.enter_context(closing(self.send(f"/{view}/{name}"))), *losers, later=later
            )

    def check_refusals(self, *views: str) -> None:
        """A taken lock gives 409 and holds up no other name. An outage gives 503, and leaves no harm."""
        paths = [f"{view}/1" for view in views]
        with self._site.client.lock("invoice/1"):
            assert self.post_together(*paths) == [409] * len(paths)
            assert self.post(f"{views[0]}/2") == 200
        with self._site.outage():
            assert self.post_together(*paths) == [503] * len(paths)
        assert not self._site.noted("invoice1", "begin")
        for view in views:
            self._site.wait_until(lambda view=view: self.post(f"{view}/3") == 200, "requests are served again")


def _django(site: Site, name: str, command: str) -> Web:
    site.run("python manage.py migrate --run-syncdb", **DJANGO)
    site.sql("TRUNCATE shop_account; INSERT INTO shop_account (id, balance, fence) VALUES (1, 0, 0)")
    # A worker of these servers takes many requests at once, so only another host is sure to be another process.
    web = Web(site, name, command, hosts=2, **DJANGO)
    web.check_hand_over()
    served = web.load_through_failover("/invoice/7", "/async/7", "/thread/7", "/class/7", "/deposit/1")
    site.check_turns("invoice7", served.total() - served["/deposit/1"])
    assert web.post("/nested/1") == 500, "a lock inside the transaction of a request is accepted"
    assert web.post(f"/deposit/{2**63}") == 500
    assert web.post("/deposit/0") == 200, "a rollback leaves the lock held"
    site.sql(f"UPDATE shop_account SET fence = {2**62}")
    assert web.post("/deposit/1") == 500, "a stale token is accepted"
    assert site.sql("SELECT balance FROM shop_account") == [served["/deposit/1"]]
    web.check_refusals("/invoice", "/async", "/thread", "/class")
    return web


def django_wsgi(site: Site) -> None:
    """Django's views and a transaction under gunicorn, where each async view gets a new event loop."""
    application = "'django.core.wsgi:get_wsgi_application()'"
    _django(site, "wsgi", f"gunicorn --bind 127.0.0.1:8000 --preload --workers 3 --threads 4 {application}")


def django_asgi(site: Site) -> None:
    """The same under uvicorn, where the async views of a process share one event loop, and a request is dropped."""
    web = _django(site, "asgi", "uvicorn --port 8000 --workers 2 --factory django.core.asgi:get_asgi_application")
    site.close_gate()
    with closing(web.send("/thread/9")):
        site.wait_until(lambda: site.noted("invoice9", "begin"), "the work begins")
    site.wait_until(lambda: site.noted("request", "dropped"), "the view is cancelled")
    assert web.post("/thread/9") == 409, "a dropped request frees the lock while its thread works"
    site.open_gate()
    assert web.post("/thread/9") == 200, "a dropped request keeps the lock"
    assert len(site.noted("invoice9", "end")) == 2


def django_fences(site: Site) -> None:
    """Django refuses the work of a former holder, and serves later requests in the same process and thread."""
    for name, line in (
        ("one-wsgi", "gunicorn --bind 127.0.0.1:8000 'django.core.wsgi:get_wsgi_application()'"),
        ("one-asgi", "uvicorn --port 8000 --factory django.core.asgi:get_asgi_application"),
    ):
        Web(site, name, line, **DJANGO).check_former_holders("hold", "awaits_thread")
        site.clear()


def fastapi_fences(site: Site) -> None:
    """FastAPI's plain handlers and background tasks are refused after a loss, and later ones write."""
    for later in ("bystand", "later"):
        web = Web(site, f"fastapi-{later}", "uvicorn --port 8000 late_api:app")
        web.check_former_holders("plain", "background", "hold", later=later)
        site.clear()


def command(site: Site) -> None:
    """A management command runs on one host, and the others exit with 0."""
    line = line_of_page("coord lock clearsessions")
    site.close_gate()
    first = site.launch("command", line, **DJANGO)
    site.wait_until(lambda: site.noted("command", "begin"), "the command runs")
    with site.dead_leader():
        site.run(line, **DJANGO)
        site.open_gate()
        first.wait()
    assert len(site.noted("command", "begin")) == 1


def _flask(site: Site, server: str) -> None:
    web = Web(site, server, line_of_page(server))
    web.check_hand_over()
    served = web.load_through_failover("/invoice/7")
    site.check_turns("invoice7", served.total())
    (parent,) = site.noted("prepare", "end")
    assert parent not in site.noted("invoice7", "begin"), "the workers were not forked after the lock at import"
    web.check_refusals("/invoice")


def uwsgi(site: Site) -> None:
    """Flask under uWSGI, which forks without Python's hooks, after a lock at import."""
    _flask(site, "uwsgi")


def gunicorn(site: Site) -> None:
    """Flask under gunicorn with --preload, after a lock at import."""
    _flask(site, "gunicorn")


def celery(site: Site) -> None:
    """Celery's tasks take turns or skip their run, and are retried in an outage."""
    line = line_of_page("celery")
    worker = site.launch("worker", line)
    sent: Counter[str] = Counter()

    def results(task: str, result: str = "") -> int:
        return len(re.findall(rf"Task tasks\.{task}\[.*\] succeeded in \S+ {result}", worker.log))

    def skipped() -> int:
        return results("import_feed", "'skipped'")

    def send(invoices: Sequence[int] = (), feeds: int = 0) -> None:
        calls = "tasks.import_feed.delay(); " * feeds + "".join(f"tasks.invoice.delay({one}); " for one in invoices)
        site.run(f"python -c 'import tasks; {calls}'")
        sent.update(invoice=len(invoices), import_feed=feeds)

    def wait_for_all() -> None:
        site.wait_until(lambda: all(results(task) == count for task, count in sent.items()), "all tasks succeed")

    def retry_in_outage(feed_error: str) -> None:
        known = worker.log
        skipped_before = skipped()
        retries = r"tasks\.invoice.* Retry in ", rf"tasks\.import_feed.* Retry in .*{feed_error}"
        with site.outage():
            send([7], feeds=1)
            site.wait_until(lambda: all(re.search(one, worker.log[len(known) :]) for one in retries), "both retry")
        wait_for_all()
        assert skipped() == skipped_before, "an outage has passed for a run that is under way"

    # A process that has never reached a node gets another error in an outage than one that has.
    retry_in_outage("ConnectionFailed")
    # So let every process reach one: each stays at the gate with one invoice, and leaves the next to the others.
    numbers = range(100, 100 + int(re.search(r"--concurrency (\d+)", line)[1]))
    site.close_gate()
    send(numbers)
    site.wait_until(lambda: all(site.noted(f"invoice{one}", "begin") for one in numbers), "each process has a lock")
    site.open_gate()
    wait_for_all()

    site.check_hand_over(lambda: send([8]))
    site.meet_holder("feed", lambda: send(feeds=1), skipped)
    wait_for_all()
    assert site.client.holder("feed") is None, "a run that has ended or was skipped keeps the lock"

    send([7] * 120, feeds=8)
    site.wait_until(lambda: len(site.noted("invoice7", "end")) > 10, "invoices are sent")
    with site.dead_leader():
        send([7] * 20, feeds=8)
        wait_for_all()
    retry_in_outage("LockUnreachable")
    site.check_turns("invoice7", 142)
    site.check_turns("feed", sent["import_feed"] - skipped())


def celery_fences(site: Site) -> None:
    """Celery's pool of threads refuses the work of a former holder, and runs later tasks in the same thread."""
    site.launch("threads", "celery --app late_tasks worker --pool threads --concurrency 1")
    site.check_former_holders(
        lambda task, name: site.run(f"celery --app late_tasks call {task} -a '[\"{name}\"]'"), "hold"
    )


def beat(site: Site) -> None:
    """One of three hosts runs beat, also through a failover, and another takes over when that host dies."""
    line = line_of_page("coord lock beat")
    hosts = [site.launch(f"beat{number}", f"{line} --schedule beat{number}") for number in range(3)]

    def ticks(host: Process) -> int:
        return host.log.count("Sending due task")

    def started() -> list[Process]:
        """Return the host of each start of beat."""
        return [host for host in hosts for _ in range(host.log.count("beat: Starting"))]

    (first,) = site.wait_until(started, "beat starts")
    site.wait_until(lambda: site.waiters("beat") == 2, "the others wait")
    with site.dead_leader():
        before = ticks(first)
        site.wait_until(lambda: ticks(first) >= before + 2, "beat goes on")
    assert started() == [first]
    first.kill()
    hosts.remove(first)
    (second,) = site.wait_until(started, "another host starts beat")
    site.wait_until(lambda: ticks(second), "the other beat sends the task")
    assert started() == [second]
    site.run("celery --app tasks purge --force")


def alembic(site: Site) -> None:
    """Three replicas migrate at once. The leader dies, and then the replica that migrates."""
    line = line_of_page("alembic")
    site.close_gate()
    first = site.launch("alembic0", line)
    site.wait_until(lambda: site.noted("migration", "begin"), "the migration begins")
    others = [site.launch(f"alembic{number}", line) for number in (1, 2)]
    site.wait_until(lambda: site.waiters("migrations") == 2, "the others wait")
    with site.dead_leader():
        site.client.put("a new leader serves", b"")
        assert len(site.noted("migration", "begin")) == 1
        first.kill()
        site.open_gate()
        for other in others:
            other.wait()
    assert len(site.noted("migration", "begin")) == 2
    assert site.sql("SELECT count(*) FROM migrated") == [1]


def pytest(site: Site) -> None:
    """The page's tests pass under pytest-django, and leave alone the cluster that the shell names."""
    before = site.client.put("before the tests", b"")
    assert "2 passed" in site.run("pytest -W error", **DJANGO)
    assert site.client.put("after the tests", b"") == before + 1


def free(site: Site) -> None:
    """The page's program takes away exactly the lock that it names."""
    with site.client.lock("feed/other"):
        assert site.run("python free_feed.py") == "nobody has the lock\n"
    with suppress(coord.LockLost), site.client.lock("feed") as lock:
        said = site.run("python free_feed.py")
        is_lost = lock.lost.wait(WAIT_S)
    assert said == f"broke the lock with the token {lock.fence}\n"
    assert is_lost


ALL = (
    django_wsgi,
    django_asgi,
    django_fences,
    fastapi_fences,
    command,
    uwsgi,
    gunicorn,
    celery,
    celery_fences,
    beat,
    alembic,
    pytest,
    free,
)
