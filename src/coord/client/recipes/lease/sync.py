"""The claims of a blocking session: its threads wait here for each other, and remaining keys are removed."""

from __future__ import annotations

import math
import threading
import time
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from coord.client import forks
from coord.client.recipes.lease.claims import Claim, Claimant, Claims, why_late
from coord.client.recipes.runner.steps import StepsTimeout
from coord.client.recipes.runner.sync import GOODBYE_S, POLL_S, Runner
from coord.client.sync import threads
from coord.errors import ClientClosed, CoordError, LockTimeout

if TYPE_CHECKING:
    from coord.client.recipes.session.sync import BlockingSession

RETRY_S: Final = 0.25


class BlockingClaims:
    """Which thread of a session has which key. Ctrl-C may come between any two steps."""

    def __init__(self, session: BlockingSession) -> None:
        self._session = session
        self._begin()

    def _begin(self) -> None:
        self._forks = forks.count()
        self._claims = Claims()
        self._unsettled: dict[bytes, Claimant] = {}
        """Keys that are still to be removed, and that no thread works on yet."""
        self.lock: threading.RLock = threading.RLock()
        """Held while the claims are used. Reentrant, because a signal handler may use them too."""

    def _be_of_this_process(self) -> None:
        """Start anew in a forked process: keys, and threads that hold the lock, belong to the parent (S21)."""
        if self._forks != forks.count():
            self._begin()

    def take(self, claimant: Claimant, shared: object, deadline: float = math.inf) -> None:
        """Take a key for this thread, until `leave`.

        While another thread has the key, or it is still to be removed (S26), this waits. Raises `LockTimeout` at the
        deadline, and `ValueError` if the key was claimed through another object than `shared`.
        """
        self._be_of_this_process()
        news = threading.Event()
        claim = Claim(claimant, shared, threading.get_ident(), news.set)
        try:
            with self.lock:
                has_turn = self._claims.join(claim)
            while not has_turn:
                threads.require_threads()
                self._settle_what_is_left()
                # A thread that comes just as the session ends may miss the news, so it also looks regularly.
                news.wait(max(min(deadline - time.monotonic(), POLL_S), 0.0))
                self._session.check()
                with self.lock:
                    has_turn = self._claims.has_turn(claim)
                if not has_turn and time.monotonic() >= deadline:
                    raise LockTimeout(why_late(self._claims, claimant))
        except BaseException:
            with self.lock:
                self._claims.leave(claimant)
            raise

    def leave(self, claimant: Claimant) -> bool:
        """Remove a key, and return whether the cluster has done it within a second (S26)."""
        self._be_of_this_process()
        if not self._claims.has_key(claimant):
            return True
        is_removed = False
        try:
            is_removed = self._session.is_lost  # the key is deleted with the lease
            if not is_removed:
                with suppress(CoordError, StepsTimeout):
                    Runner(self._session.calls).run(claimant.leave(), time.monotonic() + GOODBYE_S)
                    is_removed = True
        finally:
            self.left(claimant, is_removed)
        return is_removed

    def left(self, claimant: Claimant, is_removed: bool) -> None:
        """Give a key back. If it is not removed yet, a thread will remove it. Does nothing the second time."""
        self._be_of_this_process()
        with self.lock:
            if not self._claims.has_key(claimant):
                return
            if not is_removed:
                self._unsettled[claimant.key] = claimant
            self._claims.leave(claimant, owes=not is_removed)
        self._settle_what_is_left()

    def wake_all(self) -> None:
        """Wake all waiting threads, because the session is lost."""
        self._be_of_this_process()
        with self.lock:
            self._claims.wake_all()

    def _settle_what_is_left(self) -> None:
        while self._unsettled:
            with self.lock, suppress(KeyError):
                key, claimant = self._unsettled.popitem()
                try:
                    threads.start(self._settle, claimant, name="coord debt")
                except BaseException as error:
                    # The next thread that wants the key tries again.
                    self._unsettled[key] = claimant
                    if isinstance(error, RuntimeError | MemoryError):
                        return
                    raise

    def _settle(self, claimant: Claimant) -> None:
        """Remove a key that could not be removed in time. Until then, the session cannot queue there again."""
        # The put came from the same client. If it is still under way, it is applied before this delete, or never (S18).
        session = self._session
        while not session.is_lost:
            try:
                Runner(session.calls).run(claimant.leave())
                break
            except ClientClosed:
                return
            except Exception:
                # Whatever failed, the key must go.
                session.lost.wait(RETRY_S)
        with self.lock:
            self._claims.leave(claimant)
