"""The steps of `make frameworks`. Each runs a recipe of the page, and checks what the page says of it."""

from __future__ import annotations

import re
import socket
import threading
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, suppress
from datetime import datetime
from http.client import HTTPConnection
from itertools import pairwise

import coord
from bench.launcher import free_port
from tests.frameworks.site import WAIT_S, Site, line_of_page
from tests.lifecycle.processes import Process

DJANGO = {"DJANGO_SETTINGS_MODULE": "settings"}
ANSWERS_PER_PHASE = 20
CALLERS_PER_PATH = 3


class Web:
    """A web server, and its callers."""

    def __init__(self, site: Site, name: str, command: str, **variables: str) -> None:
        self._site = site
        self._port = free_port()
        site.launch(name, command.replace("8000", str(self._port)), **variables)
        site.wait_until(self._listens, f"{name} listens")

    def _listens(self) -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", self._port)) == 0

    def send(self, path: str) -> HTTPConnection:
        connection = HTTPConnection("127.0.0.1", self._port, timeout=WAIT_S)
        connection.request("POST", path)
        return connection

    def post(self, path: str) -> int:
        with closing(self.send(path)) as connection:
            return connection.getresponse().status

    def post_together(self, *paths: str) -> list[int]:
        with ThreadPoolExecutor() as pool:
            return list(pool.map(self.post, paths))

    def load_through_failover(self, *paths: str) -> Counter[str]:
        """Call the paths before, during and after the death of the leader. Return the successes of each."""
        served: list[str] = []
        is_over = threading.Event()

        def call(path: str) -> None:
            while not is_over.is_set():
                status = self.post(path)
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
            callers = [pool.submit(call, path) for path in paths * CALLERS_PER_PATH]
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
    web = Web(site, name, command, **DJANGO)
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
    with closing(web.send("/thread/9")):
        site.wait_until(lambda: site.noted("gated", "begin"), "the work begins")
    site.wait_until(lambda: site.noted("request", "dropped"), "the view is cancelled")
    assert web.post("/thread/9") == 409, "a dropped request frees the lock while its thread works"
    (site.notes / "gate").touch()
    assert web.post("/thread/9") == 200, "a dropped request keeps the lock"
    assert len(site.noted("invoice9", "end")) == 2


def command(site: Site) -> None:
    """A management command runs on one host, and the others exit with 0."""
    line = line_of_page("coord lock clearsessions")
    first = site.launch("command", line, **DJANGO)
    site.wait_until(lambda: site.noted("command", "begin"), "the command runs")
    with site.dead_leader():
        site.run(line, **DJANGO)
        (site.notes / "gate").touch()
        first.wait()
    assert len(site.noted("command", "begin")) == 1


def _flask(site: Site, server: str) -> None:
    web = Web(site, server, line_of_page(server))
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
    worker = site.launch("worker", line_of_page("celery"))

    def results(task: str, result: str = "") -> int:
        return len(re.findall(rf"Task tasks\.{task}\[.*\] succeeded in \S+ {result}", worker.log))

    def send(invoices: int, feeds: int) -> None:
        calls = "tasks.import_feed.delay(); " * feeds + "tasks.invoice.delay(7); " * invoices
        site.run(f"python -c 'import tasks; {calls}'")

    def wait_for(invoices: int, feeds: int) -> None:
        site.wait_until(lambda: (results("invoice"), results("import_feed")) == (invoices, feeds), "all tasks succeed")

    # No process of this worker has reached a node yet, so its error is another one than in the second outage.
    with site.outage():
        send(1, 1)
        site.wait_until(lambda: worker.log.count("retry: Retry in") >= 2, "tasks are retried")
    wait_for(1, 1)
    send(120, 8)
    site.wait_until(lambda: results("invoice") > 10, "invoices are sent")
    with site.dead_leader():
        send(20, 8)
        wait_for(141, 17)
    skipped = results("import_feed", "'skipped'")
    assert skipped
    with site.outage():
        send(1, 1)
        site.wait_until(lambda: re.search(r"import_feed.* Retry in .*LockUnreachable", worker.log), "a retry")
    wait_for(142, 18)
    assert results("import_feed", "'skipped'") == skipped, "an outage has passed for a run that is under way"
    site.check_turns("invoice7", 142)
    site.check_turns("feed", 18 - skipped)


def beat(site: Site) -> None:
    """One of three hosts runs beat, also through a failover, and another takes over when that host dies."""
    line = line_of_page("coord lock beat")
    hosts = [site.launch(f"beat{number}", f"{line} --schedule beat{number}") for number in range(3)]

    def ticks(host: Process) -> list[datetime]:
        return [datetime.fromisoformat(at) for at in re.findall(r"^\[(.*): INFO.* Sending due task", host.log, re.M)]

    def started() -> list[Process]:
        return [host for host in hosts if "beat: Starting" in host.log]

    (first,) = site.wait_until(started, "beat starts")
    with site.dead_leader():
        site.wait_until(lambda: len(ticks(first)) >= 2, "beat goes on")
    assert started() == [first]
    first.kill()
    hosts.remove(first)
    (second,) = site.wait_until(started, "another host starts beat")
    site.wait_until(lambda: ticks(second), "the other beat sends the task")
    assert started() == [second]
    assert all((later - earlier).total_seconds() > 4 for earlier, later in pairwise(ticks(first) + ticks(second)))
    site.run("celery --app tasks purge --force")


def alembic(site: Site) -> None:
    """Three replicas migrate at once. The leader dies, and then the replica that migrates."""
    line = line_of_page("alembic")
    first = site.launch("alembic0", line)
    site.wait_until(lambda: site.noted("migration", "begin"), "the migration begins")
    others = [site.launch(f"alembic{number}", line) for number in (1, 2)]
    site.wait_until(lambda: site.client.locks("migrations").locks[0].waiter_count == 2, "the others wait")
    with site.dead_leader():
        site.client.put("a new leader serves", b"")
        assert len(site.noted("migration", "begin")) == 1
        first.kill()
        (site.notes / "gate").touch()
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


ALL = django_wsgi, django_asgi, command, uwsgi, gunicorn, celery, beat, alembic, pytest, free
