"""Customers who order through nginx all the time, and remember each answer."""

from __future__ import annotations

import itertools
import threading
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from http.client import HTTPConnection, HTTPException

PAUSE_S = 0.2
CUSTOMERS = 2


class Customers:
    def __init__(self, port: int, warehouses: list[str]) -> None:
        self.warehouses = warehouses
        self.acknowledged: list[str] = []
        """The ids of the orders."""
        self.failures: list[tuple[int, str]] = []
        """The status and text of every other answer. The status is 0 if there was none."""
        self._port = port
        self._turns = itertools.count()
        self._has_ended = threading.Event()
        self._locks = [threading.Lock() for _ in range(CUSTOMERS)]

    def request(self, method: str, path: str) -> tuple[int, str]:
        try:
            with closing(HTTPConnection("127.0.0.1", self._port, timeout=60)) as connection:
                connection.request(method, path)
                answer = connection.getresponse()
                return answer.status, answer.read().decode()
        except (OSError, HTTPException) as error:
            return 0, repr(error)

    def order(self) -> None:
        warehouses = self.warehouses
        warehouse = warehouses[next(self._turns) % len(warehouses)]
        status, text = self.request("POST", f"/?warehouse={warehouse}&quantity=1")
        if status == 202:
            self.acknowledged.append(text)
        else:
            self.failures.append((status, text))

    def start(self) -> None:
        for lock in self._locks:
            threading.Thread(target=self._go_on, args=[lock], daemon=True).start()

    def stop(self) -> None:
        self._has_ended.set()

    @contextmanager
    def paused(self) -> Iterator[None]:
        """Wait for the orders that are on their way, and place none during the block."""
        with ExitStack() as stack:
            for lock in self._locks:
                stack.enter_context(lock)
            yield

    def _go_on(self, lock: threading.Lock) -> None:
        while not self._has_ended.wait(PAUSE_S):
            with lock:
                self.order()
