"""Runs functions on real database connections, in every order of their statements."""

from __future__ import annotations

import sqlite3
from contextlib import suppress
from queue import Empty, SimpleQueue
from threading import Thread

import psycopg


class Stepped:
    """Calls `work` in a thread, with itself as the connection. Each statement waits for a call of `step`."""

    def __init__(self, connection, work):
        self.state = "running"
        self.error = None
        self._connection = connection
        self._steps = SimpleQueue()
        self._states = SimpleQueue()
        Thread(target=self._run, args=[work], daemon=True).start()

    def _run(self, work):
        try:
            work(self)
        except Exception as error:
            self.error = error
        self._states.put("ended")

    def execute(self, *arguments):
        if arguments == ("BEGIN",):
            # It takes no lock and no snapshot. As a step of its own, it would only multiply the orders.
            return self._connection.execute("BEGIN")
        self._states.put("ready")
        while True:
            self._steps.get()
            try:
                return self._connection.execute(*arguments)
            except sqlite3.OperationalError as error:
                # Nobody can see that SQLite waits. So its timeout is 0, and this loop is its busy handler.
                if error.sqlite_errorcode != sqlite3.SQLITE_BUSY:
                    raise
                self._states.put("busy")

    def rollback(self):
        self._connection.rollback()

    def step(self):
        self.state = "running"
        self._steps.put(None)

    def settle(self, observer):
        """Wait until the work has reached its next statement, has ended, or waits for another connection."""
        if self.state == "busy":
            self.step()
        while self.state == "running":
            with suppress(Empty):
                self.state = self._states.get(timeout=0.001)
                return
            if isinstance(observer, psycopg.Connection):
                pid = self._connection.info.backend_pid
                if observer.execute("SELECT pg_blocking_pids(%s)", [pid]).fetchone()[0]:
                    return


def every_order(start, observer):
    """Yield each possible order of steps, with the error or None of each `Stepped` that `start` has returned for it."""
    prefixes = [[]]
    while prefixes:
        prefix = prefixes.pop()
        order = []
        workers = start()
        while True:
            for worker in workers:
                worker.settle(observer)
            ready = [number for number, worker in enumerate(workers) if worker.state == "ready"]
            if not ready:
                break
            if len(order) < len(prefix):
                chosen = prefix[len(order)]
                assert chosen in ready, f"{prefix} cannot be repeated"
            else:
                chosen = ready.pop()
                prefixes += [[*order, other] for other in ready]
            order.append(chosen)
            workers[chosen].step()
            workers[chosen].settle(observer)
        assert all(worker.state == "ended" for worker in workers), f"a deadlock after {order}"
        yield order, [worker.error for worker in workers]
