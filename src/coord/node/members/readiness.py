"""Readiness: whether this member has a leader, whether its ReadIndex rounds are confirmed, and whom it cannot reach.

Clients, health checks and logs all get the reason for a missing leader from here.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Mapping

from attrs import define

from coord import errors
from coord.errors import ApiError, Unavailable
from coord.node.ports import Log

_REPEAT_S = 1.0
"""The log counts a missing leader this often."""
_ROUND_INTERVAL_S_MIN = 1.0
"""With a short election timeout, a busy machine would otherwise not be ready now and then."""


@define
class Readiness:
    """Checks at every tick who leads. `clock` is in seconds.

    `others` are the names of the other voters by id. Before there is a cluster, they come from the flags.
    """

    name: str
    leader_id: Callable[[], int]
    others: Callable[[], Mapping[int, str]]
    is_linked: Callable[[int], bool]
    clock: Callable[[], float]
    log: Log
    election_s: float
    on_leaderless: Callable[[str], None]
    """Called with the reason at every tick, once this member has been cut off for an election timeout (S30, S41)."""
    rolled_back: Callable[[], Collection[int]] = frozenset
    """Returns the members that count in no quorum, because their disks were rolled back (S1)."""
    is_outdated: Callable[[], bool] = lambda: False
    """Returns whether this member's log lacks an entry that others know to be committed."""
    why_unheard: Callable[[], str] = str
    """Returns why no other member dials this one, though they may answer it. Empty if one does."""
    start_read_index: Callable[[], None] = lambda: None
    """Starts a ReadIndex round unless one is under way. `confirmed` reports its success."""
    has_caught_up: bool = False
    """A leader has confirmed, since this start, that everything applied here was current (S29)."""
    _leaderless_since: float | None = None
    _logged_at: float | None = None
    _confirmed_at: float = 0.0
    """When the last round began that was confirmed."""
    _unconfirmed_s: float = 0.0
    """For how long since then this member has run and known a leader."""
    _ticked_at: float = 0.0

    def start(self) -> None:
        """Start to count the time."""
        self._confirmed_at = self._ticked_at = self.clock()

    @property
    def _round_interval_s(self) -> float:
        """A member without reads asks for a round this often. The round then has as long again to be confirmed."""
        return max(self.election_s, _ROUND_INTERVAL_S_MIN)

    @property
    def tick_gap_s_max(self) -> float:
        """A longer time between two ticks is a stall, and counts only up to this."""
        return self.election_s / 4

    @property
    def is_cut_off(self) -> bool:
        """True if this member knows a leader, but has not been ready for an election timeout (S41)."""
        return self._unconfirmed_s >= 2 * self._round_interval_s + self.election_s

    @property
    def is_leaderless(self) -> bool:
        """True from the first call of `on_leaderless` until a tick finds a leader again."""
        return self._logged_at is not None

    def confirmed(self, began_at: float, index: int) -> None:
        """Note that a ReadIndex round of this member was confirmed. Its entries need not be applied yet."""
        self._confirmed_at, self._unconfirmed_s = max(began_at, self._confirmed_at), 0.0

    def caught_up(self) -> None:
        """Note that a ReadIndex round was confirmed and applied here."""
        self.has_caught_up = True

    def missing(self) -> list[str]:
        """Return the names of the other voters that this member has no link to."""
        return sorted(name or f"{member:x}" for member, name in self.others().items() if not self.is_linked(member))

    def no_leader(self) -> ApiError:
        """Return etcd's error, and the reason why this member has no leader."""
        return errors.no_leader(self._why_no_leader())

    def _why_no_leader(self) -> str:
        if self.leader_id() and self.is_cut_off:
            return self._why_unconfirmed()
        missing, others = self.missing(), self.others()
        reached = {member for member in others if self.is_linked(member)}
        if reached and (unheard := self.why_unheard()):
            return unheard
        if not missing:
            return "an election is under way"
        names = ", ".join(missing)
        rolled_back = reached.intersection(self.rolled_back())
        quorum = (len(others) + 1) // 2 + 1
        if len(reached) + 1 < quorum:
            return f"{self.name} waits for {names}"
        if len(reached - rolled_back) + 1 < quorum:
            without = ", ".join(sorted(others[member] or f"{member:x}" for member in rolled_back))
            why = "because its disk was rolled back to an older copy"
            return f"{self.name} waits for {names}: {without} counts in no quorum, {why}"
        if self.is_outdated():
            return f"{self.name} waits for {names}: committed entries are missing here"
        return f"an election is under way, {self.name} does not reach {names}"

    def _why_unconfirmed(self) -> str:
        missing = self.missing()
        why = f": it does not reach {', '.join(missing)}" if missing else ""
        return f"no quorum has confirmed a read of {self.name} for {self.clock() - self._confirmed_at:.0f} s{why}"

    def why_not_ready(self) -> ApiError | None:
        """Return why linearizable requests cannot be served here now, or None."""
        if not self.leader_id():
            return self.no_leader()
        if not self.has_caught_up:
            return Unavailable(f"etcdserver: {self.name} has not caught up with the leader since it started")
        # S41: a member that hears heartbeats may still be unable to call anybody.
        if self.clock() - self._confirmed_at > 2 * self._round_interval_s:
            return errors.no_leader(self._why_unconfirmed())
        return None

    def tick(self) -> None:
        """Ask for a round if none was confirmed lately. Report it if this member is cut off."""
        now = self.clock()
        # S11: a member that stalled has had no chance to ask.
        passed_s, self._ticked_at = min(now - self._ticked_at, self.tick_gap_s_max), now
        if self.leader_id():
            self._leaderless_since = None
            self._unconfirmed_s += passed_s
            if now - self._confirmed_at >= self._round_interval_s:
                self.start_read_index()
            if self.is_cut_off:
                self._report_leaderless(now, now - self._confirmed_at)
            else:
                self._logged_at = None
        elif self._leaderless_since is None:
            self._leaderless_since = now
        elif now - self._leaderless_since >= self.election_s:
            self._report_leaderless(now, now - self._leaderless_since)

    def _report_leaderless(self, now: float, since_s: float) -> None:
        self.on_leaderless(errors.no_leader().text)
        if self._logged_at is None or now - self._logged_at >= _REPEAT_S:
            self._logged_at = now
            reason = self._why_no_leader()
            self.log("cluster.leader.missing", ms=round(since_s * 1000, 1), missing=self.missing(), reason=reason)
