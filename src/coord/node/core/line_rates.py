"""Rate-limits the log lines that clients' actions cause. Pure: the clock is an argument.

Each line takes a token from three buckets: one for the user, one for the client program, and one for the subject of the
line, such as a key prefix. So a program that clears one prefix all day suppresses neither the lines of its user's other
programs nor those of its own other deletes.

A program is identified by its name and its host, because all etcd clients in one language have the same name. Without
authentication they also share one user, and a service on a few hosts could use up all tokens of that user. So the last
tokens in a user's bucket are reserved for programs that have caused hardly any lines.
"""

from __future__ import annotations

from collections import OrderedDict
from collections.abc import Callable, Hashable

from attrs import define, field

from coord.limits import (
    LINE_BUCKETS_MAX,
    LINES_KEPT_FOR_QUIET_PROGRAMS,
    LINES_OF_PROGRAM,
    LINES_OF_QUIET_PROGRAM,
    LINES_OF_SUBJECT,
    LINES_OF_USER,
)
from coord.node.core.ports import Log
from coord.types import host_of, program_of


@define(eq=False)
class LineRates:
    """Token buckets for log lines. Each bucket is stored as the time at which it will be full again."""

    log: Log
    clock: Callable[[], float]
    _full_at: OrderedDict[Hashable, float] = field(factory=OrderedDict)

    def admits(self, kind: str, user: str | None, client: str | None, peer: str | None, subject: Hashable) -> bool:
        """Return True if the rate limits allow this log line. If they do not, report `log.rate.reached` instead."""
        now = self.clock()
        of_user = kind, user or ""
        of_program = (*of_user, program_of(client or ""), host_of(peer or ""))
        busy_until = now + LINES_OF_QUIET_PROGRAM * LINES_OF_PROGRAM[1]
        is_busy = self._full_at.get(of_program, now) > busy_until
        buckets: dict[Hashable, tuple[int, float]] = {
            (*of_program, hash(subject)): LINES_OF_SUBJECT,
            of_program: LINES_OF_PROGRAM,
            of_user: (LINES_OF_USER[0] - is_busy * LINES_KEPT_FOR_QUIET_PROGRAMS, LINES_OF_USER[1]),
        }
        full_at = {key: max(self._full_at.get(key, now), now) + each_s for key, (_, each_s) in buckets.items()}
        if any(full_at[key] - now > burst * each_s for key, (burst, each_s) in buckets.items()):
            if of_program in self._full_at:
                # Keep the client program's token bucket low while its log lines are suppressed, so that it still counts
                # as noisy. Otherwise it would get the tokens that are reserved for programs that rarely cause a line.
                self._full_at[of_program] = max(self._full_at[of_program], busy_until + LINES_OF_PROGRAM[1])
            self.log("log.rate.reached", kind=kind, user=user or None, client=client or None)
            return False
        for key, at in full_at.items():
            self._full_at[key] = at
            self._full_at.move_to_end(key)
        while len(self._full_at) > LINE_BUCKETS_MAX:
            self._full_at.popitem(last=False)
        return True
