"""Compares the members' states. The leader lets all of them hash their state at one index, and names those that differ.

A mark in the log says at which index. Members that are away, or whose release has no marks, are left out. A difference
raises the CORRUPT alarm, because a member with a wrong state gives wrong answers.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Generator, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from attrs import define, evolve, field, frozen

from coord.codec import encode
from coord.limits import HASH_CHECK_INTERVAL_S_DEFAULT, STATE_HASH_SHARE, STATE_HASH_SLICE_RECORDS
from coord.mvcc.machine import StateMachine
from coord.mvcc.state_hash import PARTS, StateCopy, digest_steps, hash_users
from coord.node.ports import Log
from coord.protocol.entries import HashRequest, encode_entry, encode_hash_request
from coord.protocol.features import USERS
from coord.protocol.ops import AlarmAction, EntryKind
from coord.protocol.peer.messages import HashReport
from coord.types import AlarmType

_CORRUPT: Final = int(AlarmType.CORRUPT)
_DISARM: Final = "'coord alarm disarm'"
PATIENCE_S = 10.0
"""The others have this long to report after this member has hashed its state, plus twice the time that this took."""
SETTLED_S = 3.0
"""A member that came back is compared only after this time. It may restart again, or others may come back too."""
GAP_S = 30.0
"""For this long after a check, no other one begins for a member that came back."""
TRIES = 3
"""How often a check starts again if compactions come between."""


@frozen
class Comparison:
    """The result of a check. Nothing is known of `silent` members: they were away, or are too old to report.

    `differ` are the members without the state of the majority. If there is no majority, that is all that were compared.
    """

    index: int
    agree: frozenset[int]
    differ: frozenset[int]
    silent: frozenset[int]
    needs_auth_reset: bool = False
    """True if the cluster version has no users, and the members differ in what deleted users have left."""

    @property
    def is_equal(self) -> bool:
        """True if every member has reported, and all have the same state."""
        return not self.differ and not self.silent


def compare(index: int, members: Iterable[int], hashes: Mapping[int, Sequence[int]]) -> Comparison:
    """Compare the members' hashes. Later releases may report more, so only those that all have are compared."""
    everybody = frozenset(members)
    known = {member: hashed for member, hashed in hashes.items() if hashed and member in everybody}
    length = min(map(len, known.values()), default=0)
    states = Counter(tuple(hashed[:length]) for hashed in known.values())
    usual, count = states.most_common(1)[0] if states else ((), 0)
    agree = frozenset(member for member, hashed in known.items() if tuple(hashed[:length]) == usual)
    if count * 2 <= len(known):
        agree = frozenset()
    return Comparison(index, agree, frozenset(known) - agree, everybody - frozenset(known))


@define
class StateHasher:
    """Hashes for one mark at a time. A newer mark replaces an older one, because nobody waits for that any more."""

    machine: StateMachine
    clock: Callable[[], float]
    wake: Callable[[], None]
    report: Callable[[HashRequest, int, list[int]], None]
    """Takes the hashes of the state at an index. There are none if that state is gone."""
    _steps: Generator[None, None, list[int]] | None = None
    _tell: Callable[[list[int]], None] = field(init=False)
    _compact_revision: int = 0
    _goes_on_at: float = 0.0

    def begin(self, mark: HashRequest) -> None:
        """Start to hash the current state, which is the state at the mark."""
        machine = self.machine
        self._tell = partial(self.report, mark, machine.applied_index)
        self._compact_revision = machine.compact_revision
        self._steps = self._hash_all(machine.copy_state(), machine.revision)
        self.wake()

    def hold(self) -> None:
        """Stop looking at the state, because it is being replaced."""
        if self._steps is not None:
            self._end([])

    def turn(self) -> bool:
        """Hash a slice, unless it is time to rest."""
        if self._steps is None or self.machine.is_applying or (began := self.clock()) < self._goes_on_at:
            return False
        if self.machine.compact_revision != self._compact_revision:
            self._end([])  # the state that the others have hashed is gone here
            return False
        try:
            next(self._steps)
        except StopIteration as done:
            self._end(done.value)
        self._goes_on_at = began + (self.clock() - began) / STATE_HASH_SHARE
        return False

    def tick(self) -> None:
        """Go on after a rest if nothing else wakes the loop."""
        if self._steps is not None and self.clock() >= self._goes_on_at:
            self.wake()

    def _hash_all(self, state: StateCopy, revision: int) -> Generator[None, None, list[int]]:
        hashes = yield from digest_steps(state)
        value, _ = yield from self.machine.hash_kv(revision, STATE_HASH_SLICE_RECORDS)
        return [*hashes, value, (yield from hash_users(state))]

    def _end(self, hashes: list[int]) -> None:
        self._steps = None
        self._tell(hashes)


@define
class HashCheck:
    """Starts checks on the leader, regularly and when a member has come back. Every member hashes with `hasher`."""

    machine: StateMachine
    clock: Callable[[], float]
    wake: Callable[[], None]
    log: Log
    propose: Callable[[bytes], bool]
    own_request: Callable[[], HashRequest]
    """Returns a mark that names this process."""
    is_leading: Callable[[], bool]
    is_current: Callable[[], bool]
    """Tells whether the last applied entry is of the current term. If not, nobody waits for hashes of that state."""
    reaches: Callable[[HashRequest], bool]
    """Tells whether there is a link to exactly the process that a mark names."""
    send: Callable[[Sequence[HashReport]], None]
    is_linked: Callable[[int], bool]
    has_caught_up: Callable[[int], bool]
    """Tells a leader whether another member has almost everything that is committed."""
    interval_s: float = HASH_CHECK_INTERVAL_S_DEFAULT
    """The time between regular checks. With 0 there are none."""
    hasher: StateHasher = field(init=False)
    _asked: list[Callable[[Comparison], None]] = field(factory=list)
    """Who waits for a check that has not begun yet."""
    _waiting: list[Callable[[Comparison], None]] = field(factory=list)
    """Who waits for the check that is under way."""
    _is_under_way: bool = False
    _began_at: float = 0.0
    _tries: int = 0
    _ends_at: float = 0.0
    """When the time of the others is up. It begins when this member has reported."""
    _reports: dict[int, HashReport] = field(factory=dict)
    _lives: dict[int, tuple[int, int]] = field(factory=dict)
    _returned: dict[int, float] = field(factory=dict)
    """Members that run in a new process, and since when. No check has begun since they caught up."""
    _was_corrupt: bool = False
    """True if members differed when they were last compared."""
    _last_at: float = 0.0
    """When the last mark was applied here, whoever led. So a new leader keeps the rhythm."""

    def __attrs_post_init__(self) -> None:
        self.hasher = StateHasher(self.machine, self.clock, self.wake, self._report)

    def start(self) -> None:
        """Start to count the time."""
        self._last_at = self.clock()

    def begin(self, done: Callable[[Comparison], None]) -> None:
        """Compare the members from now on, and call `done` with the result.

        It takes some seconds, and more for a large store. If this member does not lead, all members are silent.
        """
        self._asked.append(done)
        self.check()

    def check(self) -> None:
        """Start what is due, and end what has had its time. Call it about once a second."""
        self._was_corrupt |= self.machine.is_corrupt
        if not self.is_leading():
            self.on_stepping_down()
        elif self._is_under_way:
            self._judge()
        elif self._asked or self._waiting or self._is_due():
            self._tries = 0
            self._begin()

    def on_hello(self, member: int, incarnation: int, boot: int) -> None:
        """Learn from a hello which process a member runs in."""
        if self._lives.get(member) != (incarnation, boot):
            self._lives[member] = (incarnation, boot)
            self._returned[member] = self.clock()

    def on_request(self, mark: HashRequest) -> None:
        """Learn that a mark was applied just now."""
        self._last_at = now = self.clock()
        if mark == self.own_request():
            self.hasher.begin(mark)
        elif self.is_current():
            self._returned = {member: at for member, at in self._returned.items() if now - at < SETTLED_S}
            self._was_corrupt = False
            self.hasher.begin(mark)

    def on_report(self, report: HashReport) -> None:
        """Take a member's report."""
        if self._is_under_way:
            self._reports[report.sender] = report
            self._judge()

    def on_stepping_down(self) -> None:
        """End the check, because this member does not lead."""
        self._is_under_way = False
        if self._asked or self._waiting:
            self._waiting += self._asked
            self._asked = []
            self._tell(compare(0, self.machine.members, {}))

    def _is_due(self) -> bool:
        now, members = self.clock(), self.machine.members
        if len(members) < 2:
            return False
        if self.interval_s and now - self._last_at >= self.interval_s:
            return True
        if self._was_corrupt and not self.machine.is_corrupt:
            return True  # the alarm was switched off, perhaps before the member was replaced
        return now - self._last_at >= GAP_S and any(self._has_returned(member, now) for member in members)

    def _has_returned(self, member: int, now: float) -> bool:
        since = self._returned.get(member, now)
        return now - since >= SETTLED_S and self.has_caught_up(member)

    def _begin(self) -> None:
        """Propose a mark. If there is no room for it now, the next `check` tries again."""
        now = self.clock()
        self._is_under_way = self.propose(encode_hash_request(self.own_request()))
        if self._is_under_way:
            self._waiting += self._asked
            self._asked = []
            self._reports.clear()
            self._began_at = now
            self._was_corrupt = False
            self._returned = {
                member: at
                for member, at in self._returned.items()
                if member in self.machine.members and not self._has_returned(member, now)
            }

    def _report(self, mark: HashRequest, index: int, hashes: list[int]) -> None:
        own = self.own_request()
        report = HashReport(own.member, mark.member, index, hashes)
        if mark == own:
            now = self.clock()
            self._ends_at = now + PATIENCE_S + 2 * (now - self._began_at)
            self.on_report(report)
        elif self.reaches(mark):
            self.send([report])

    def _judge(self) -> None:
        """End the check if all members that can report have done so, or if their time is up."""
        own = self._reports.get(self.own_request().member)
        if own is None:
            return
        members = self.machine.members
        hashes = {member: report.hashes for member, report in self._reports.items() if report.index == own.index}
        is_over = self.clock() >= self._ends_at
        if not is_over and any(member not in hashes and self.is_linked(member) for member in members):
            return
        if not all(hashes.values()) and self._tries < TRIES:
            self._tries += 1
            self._begin()
            return
        self._is_under_way = False
        found = compare(own.index, members, hashes)
        if found.differ and not USERS.is_on(self.machine.version):
            # S36: release 0.1 does not pass on what deleted users have left, and nothing depends on it yet.
            rest = {member: hashed[: PARTS.index("users")] for member, hashed in hashes.items()}
            found = evolve(compare(own.index, members, rest), needs_auth_reset=True)
        self._end(found, hashes)

    def _end(self, found: Comparison, hashes: Mapping[int, Sequence[int]]) -> None:
        silent = sorted(found.silent)
        if found.differ:
            self._was_corrupt = True
            self.log(
                "state.check.failed",
                index=found.index,
                members=sorted(found.differ),
                silent=silent,
                hashes=[_told(member, hashes[member]) for member in sorted(found.differ | found.agree)],
            )
            for member in sorted(found.differ):
                self._raise_alarm(member, found)
        elif len(found.agree) > 1:
            took_ms = round((self.clock() - self._began_at) * 1000, 1)
            self.log("state.check.passed", index=found.index, members=sorted(found.agree), silent=silent, ms=took_ms)
        self._tell(found)

    def _raise_alarm(self, member: int, found: Comparison) -> None:
        if (member, _CORRUPT) in self.machine.alarms:
            return
        body = encode([int(AlarmAction.ACTIVATE), member, _CORRUPT])
        if self.propose(encode_entry(EntryKind.ALARM, None, body)):
            remedy = "replace it" if found.agree else "find out which member is right, replace the others"
            reason = f"its state at index {found.index} differs from that of most members: {remedy}, then run {_DISARM}"
            self.log("alarm.state.raised", alarm="CORRUPT", member=member, reason=reason)

    def _tell(self, found: Comparison) -> None:
        waiting, self._waiting = self._waiting, []
        for done in waiting:
            done(found)


def _told(member: int, hashes: Sequence[int]) -> str:
    return f"{member:x}: " + " ".join(f"{part} {value:x}" for part, value in zip(PARTS, hashes, strict=False))
