"""The states of a member: does it vote, does it serve clients, and what ends the state.

Raft assumes that a member is one process, with one disk that forgets nothing, in one cluster. Operators break all
three assumptions. They empty disks, roll back and clone virtual machines, and restore backups beside members that
still live. No process can see that on its own disk: a wiped one looks new, and a copy looks like the original. So a
member withholds its vote, or its service, until the others have told it enough. Each state is one such wait.

A start passes through the first five states, one at a time (`startup/start.py`):

    empty ───┐
             ├─► starting ─► (restored) ─► probing ─► the states of a running member
    stopped ─┘

A running member can be in several states at once (`node/conditions.py`). A new one is both joining and replaying, and
these end at different times. Then the limits of all apply, and the first in the table gives the name.

These are the races, in a cluster of A, B and C.

empty (S1)
    1. B and C lose their disks, and start with the flags of their first day.
    2. They are a majority of the initial members, so they found the cluster again.
    3. Clients find no keys there, and get locks that others still hold.
    So an empty member first asks whether there is a cluster. If all have lost their disks, only their backups show
    that a cluster existed.

starting (S1)
    1. A is the only voter. Its machine is cloned, and the clone boots.
    2. The clone needs no other vote, so nobody can refuse it. Both lead.
    So a single voter first asks who answers at its own address.

restored (S1)
    1. A is restored from a backup, and B and C are emptied to join it.
    2. B and C start first, find nobody, and found a cluster.
    3. A is the only voter of its own, and leads too. Clients have the addresses of all three.
    So a restored member waits while another cluster has its members' addresses. Raft must not run meanwhile: after
    its first entry, a restart would no longer look like a first start.

probing (S49)
    1. B and C are down. A is recovered as a new cluster, and grants a lock.
    2. B and C boot. They elect a leader before A's answer arrives.
    3. They grant the same lock.
    So clients wait until each address has answered or timed out. The election does no harm, and goes on meanwhile.
    The member also applies its own log, or a local read would miss a write that it has acknowledged.

stopped (S49)
    1. B and C have learned of A's cluster, and have stopped.
    2. They restart while A is cut off. Nobody tells them again, so they serve.
    So the stop is on their disks, and they read it before anything else.

joining (S1)
    1. C is new. It acknowledges an entry, which A commits without B.
    2. C loses its disk before the log says which data directory it has. It joins again under the same id.
    3. C elects B, and the entry is lost.
    So a member is blank, and counts in no quorum, until the log has the incarnation of its data directory.

rejoining (S1, S35)
    The same race, if C's disk is rolled back to a copy from before the entry. C takes a new incarnation, which A and B
    commit without it. Then both have all that C has forgotten.

replaying (S44)
    1. C joins, and applies the log from its beginning.
    2. It passes through the time before authentication was enabled.
    3. A client without a login reads the keys of that time.
    So requests wait until C is current. Writes need not wait, because each is checked at its place in the log.

suspended (S41, S43)
    1. C hears the leader's heartbeats, but cannot send, or cannot write its log.
    2. It still knows a leader, so its watchers stay. They never learn that they miss events.
    So C acts as if it had no leader, and its clients go to A or B.

below-floor (S55)
    1. A's cluster is chosen in place of another one, which has given out higher revisions.
    2. A grants a lock before the entry that raises its revision, so the fencing token falls.
    So A refuses writes and waits for locks until it has applied that entry.

no-cluster (S1)
    A founder votes before the first entry has made its cluster, or nobody could commit that entry. `/readyz` must not
    say yet that it has joined. Such a member is also replaying or unconfirmed, and reports that name.

The other states follow from what Raft or the state machine decides. A row can take a member's vote away, but only the
log can give it one.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from enum import Enum, StrEnum, auto
from typing import Final

import trio
from attrs import define, field, frozen

from coord.node.core.ports import Log

type Condition = Callable[[], bool]


class State(StrEnum):
    """The life-cycle states of a member. `/readyz`, log events and `endpoint status` show these names."""

    EMPTY = auto()
    STOPPED = auto()
    STARTING = auto()
    RESTORED = auto()
    PROBING = auto()
    REMOVED = auto()
    REJOINING = auto()
    JOINING = auto()
    LEARNER = auto()
    CORRUPT = auto()
    REPLAYING = auto()
    SUSPENDED = auto()
    UNCONFIRMED = auto()
    NO_CLUSTER = "no-cluster"
    BELOW_FLOOR = "below-floor"
    SERVING = auto()


class Votes(Enum):
    """Whether a member in a given state votes in Raft, and if not, why."""

    OFF = "no: Raft does not run"
    BLANK = "no: it counts in no quorum"
    NO_VOTER = "no: it is no voter"
    YES = "yes"


class Serves(Enum):
    """Whether and how a member in a given state serves clients."""

    CLOSED = "no: it takes no clients"
    HOLDS = "reads wait"
    SENDS_AWAY = "no: clients go elsewhere"
    ONLY_READS = "only reads"
    NOT_READY = "what it can"
    YES = "yes"


class Check(StrEnum):
    """The checks of `/readyz`, in the order in which its response lists them."""

    DATA_CORRUPTION = auto()
    SERIALIZABLE_READ = auto()
    LINEARIZABLE_READ = auto()
    NON_LEARNER = auto()
    JOINED = auto()


@frozen
class Row:
    """One row of the state table: whether a member votes and serves in that state, and what ends the state."""

    votes: Votes
    serves: Serves
    until: str
    fails: Check | None = None
    """The check of `/readyz` that fails in this state.

    The startup states need none, because `/readyz` is answered without consulting the node until it accepts clients."""


TABLE: Final[Mapping[State, Row]] = {
    State.EMPTY:       Row(Votes.OFF,      Serves.CLOSED,     "it creates or joins a cluster"),
    State.STOPPED:     Row(Votes.OFF,      Serves.CLOSED,     "its stopped cluster is resumed"),
    State.STARTING:    Row(Votes.OFF,      Serves.CLOSED,     (
"it has read its data and checked that it is not a copy of a running member"
)),
    State.RESTORED:    Row(Votes.OFF,      Serves.CLOSED,     (
"no other cluster is running at the addresses of its members"
)),
    State.PROBING:     Row(Votes.YES,      Serves.CLOSED,     (
"it has applied its log and checked with the other members"
)),
    State.REMOVED:     Row(Votes.NO_VOTER, Serves.NOT_READY,  "its process exits",
                           fails=Check.LINEARIZABLE_READ),
    State.REJOINING:   Row(Votes.BLANK,    Serves.NOT_READY,  "the other members accept its rolled-back data directory",
                           fails=Check.JOINED),
    State.JOINING:     Row(Votes.BLANK,    Serves.NOT_READY,  "the cluster has registered its data directory",
                           fails=Check.JOINED),
    State.LEARNER:     Row(Votes.NO_VOTER, Serves.NOT_READY,  "it is promoted to a voting member",
                           fails=Check.NON_LEARNER),
    State.CORRUPT:     Row(Votes.YES,      Serves.NOT_READY,  "the CORRUPT alarm is disarmed",
                           fails=Check.DATA_CORRUPTION),
    State.REPLAYING:   Row(Votes.YES,      Serves.HOLDS,      "it has caught up with the leader",
                           fails=Check.LINEARIZABLE_READ),
    State.SUSPENDED:   Row(Votes.YES,      Serves.SENDS_AWAY, "it reaches a quorum, and its disk keeps up",
                           fails=Check.LINEARIZABLE_READ),
    State.UNCONFIRMED: Row(Votes.YES,      Serves.NOT_READY,  "a quorum confirms that its data is up to date",
                           fails=Check.LINEARIZABLE_READ),
    State.NO_CLUSTER:  Row(Votes.YES,      Serves.NOT_READY,  "it has applied the first entry of its cluster's log",
                           fails=Check.JOINED),
    State.BELOW_FLOOR: Row(Votes.YES,      Serves.ONLY_READS, (
"its revision is above those of the cluster that it replaced"
),
                           fails=Check.LINEARIZABLE_READ),
    State.SERVING:     Row(Votes.YES,      Serves.YES,        "it enters another state"),
}  # fmt: skip


@define(eq=False, repr=False)
class LifeCycle:
    """Tracks which states a member is in, from its start on. Other parts ask it what those states allow."""

    log: Log
    may_run_raft: trio.Event = field(factory=trio.Event)
    may_take_clients: trio.Event = field(factory=trio.Event)
    is_blank: Condition = bool
    is_no_voter: Condition = bool
    holds_requests: Condition = bool
    sends_clients_away: Condition = bool
    refuses_writes: Condition = bool
    _entered: State = State.STARTING
    _logged: State = State.STARTING
    _conditions: Mapping[State, Condition] = field(factory=dict)

    @property
    def state(self) -> State:
        """The state to report. If the member is in several states, this is the one that comes first in `TABLE`."""
        return next(state for state in TABLE if self._is_in(state))

    def failed_checks(self) -> dict[Check, State]:
        """Return the checks of `/readyz` that fail, each with the first state that fails it."""
        failed: dict[Check, State] = {}
        for state, row in TABLE.items():
            if row.fails is not None and self._is_in(state):
                failed.setdefault(row.fails, state)
        return failed

    def _is_in(self, state: State) -> bool:
        return state is self._entered or self._conditions.get(state, bool)()

    def enter(self, state: State) -> None:
        """Move to the next startup state, or finish the startup by entering `SERVING`."""
        self._entered = state
        if TABLE[state].votes is not Votes.OFF:
            self.may_run_raft.set()
        if TABLE[state].serves is not Serves.CLOSED:
            self.may_take_clients.set()
        self.log_change()

    def follow(self, conditions: Mapping[State, Condition]) -> None:
        """Set the conditions under which the running member is in each state.

        A condition is evaluated on every query, so the answer is never stale.
        """

        def any_state(has_limit: Callable[[Row], bool]) -> Condition:
            found = [holds for state, holds in conditions.items() if has_limit(TABLE[state])]
            # Every read evaluates the result, so a single condition is returned directly, without the cost of `any`.
            return found[0] if len(found) == 1 else lambda: any(holds() for holds in found)

        self._conditions = conditions
        self.is_blank = any_state(lambda row: row.votes is Votes.BLANK)
        self.is_no_voter = any_state(lambda row: row.votes is Votes.NO_VOTER)
        self.holds_requests = any_state(lambda row: row.serves is Serves.HOLDS)
        self.sends_clients_away = any_state(lambda row: row.serves is Serves.SENDS_AWAY)
        self.refuses_writes = any_state(lambda row: row.serves is Serves.ONLY_READS)

    def log_change(self) -> None:
        """Log the state, if it has changed since the last call."""
        if (state := self.state) is not self._logged:
            self.log("node.state.changed", state=state.value, before=self._logged.value)
            self._logged = state
