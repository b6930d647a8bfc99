"""Raises the cluster version when every member knows the next one, and lowers it on request.

The version says which formats may be written (`protocol.features`). Until it rises, any member can be downgraded to
the previous release. Each records in its data directory which releases may start there.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final

from attrs import define, field

from coord.errors import ApiError, DiskFullError, FailedPrecondition, Unavailable
from coord.node.core.context import Part
from coord.node.membership.conf_change import NotLeader
from coord.node.membership.membership import Done
from coord.node.storage.hash_check import Comparison
from coord.protocol.entries import encode_version
from coord.protocol.features import AUTH_RESET, RELEASES, USERS, Feature
from coord.protocol.ops import Method
from coord.protocol.release import Release
from coord.protocol.requests import check_request

NOT_BY_ITSELF: Final = -1
_HOLD_S_MAX: Final = 3.0
"""With a founder of an older release, the version may not rise at all."""
_WRITES_PER_ENTRY_MAX: Final = 1 << 20
"""No entry holds more changes of users. So its index times this is above every auth revision until then."""


@define(eq=False, repr=False)
class Upgrade(Part):
    """Owned by the node's loop, which calls `check` each second. `release` is this member's own."""

    release: Release
    propose: Callable[[bytes], bool]
    compare: Callable[[Callable[[Comparison], None]], None]
    """Runs a hash check, and calls back with the result."""
    is_leading: Callable[[], bool]
    is_linked: Callable[[int], bool]
    disconnect: Callable[[int], None]
    hold_writes: Callable[[bool], None]
    truncate_log: Callable[[int], bool]
    """Truncates the log up to an index, and returns whether that is done."""
    needs: int
    """The cluster version that the data directory needs."""
    is_new: bool = False
    """True while a new cluster has its first version. It rises as soon as there is a leader."""
    lowered_index: int = 0
    """The log up to here may hold entries that the release of the cluster version does not know."""
    _started_at: float = 0.0
    _version: int = field(init=False)
    _changed_at: float = 0.0
    _others: dict[int, tuple[Release, float]] = field(factory=dict)
    """What each other member runs, and since when by this member's clock."""
    _waiting: list[tuple[int, Done]] = field(factory=list)
    """The requests that wait, each with the version that it asked for."""
    _holds_until: float | None = None
    _is_raising: bool = False
    """True while this leader raises the version by itself."""
    _recording: list[int] = field(factory=list)
    """The versions that are being written to the data directory, in order."""
    _failure: BaseException | None = None

    def __attrs_post_init__(self) -> None:
        self._version = self.machine.version
        if self._version < self.needs:
            self.lowered_index = self.machine.applied_index
        self.schedule.start.add(self.start)
        self.schedule.second.add(self.check, self._hold_first_writes)

    def start(self) -> None:
        """Start to count the time."""
        self._started_at = self._changed_at = self.clock()

    def introduced(self, member: int, release: Release) -> None:
        """Record which release a member runs that said hello."""
        self._others[member] = release, self.clock() - release.up_s

    def own_release(self) -> Release:
        """Return what a hello says of this member's release."""
        return Release(self.release.name, self.release.knows, int(self.clock() - self._started_at))

    # Raising and lowering.

    def request(self, arguments: list[Any], done: Done) -> None:
        """Handle a client's request for a cluster version. `done` gets the version, or an `ApiError`."""
        try:
            check_request(Method.CLUSTER_VERSION, arguments)
        except ApiError as error:
            done(error)
        else:
            self.change(arguments[0], done)

    def change(self, version: int, done: Done) -> None:
        """Change the cluster version; 0 is the newest that this release knows.

        It rises only if all members hold the same state. There would be no way back from a bug of either release.
        """
        version = version or self.release.knows

        def compared(found: Comparison) -> None:
            names = ", ".join(map(self._name, sorted(found.differ or found.silent)))
            if found.is_equal and not found.needs_auth_reset:
                self._propose(version, done)
            elif found.is_equal and AUTH_RESET.is_on(version):
                self._propose(version, done, found.index * _WRITES_PER_ENTRY_MAX)
            elif found.is_equal:
                remedy = f"install coord {RELEASES[AUTH_RESET.since]} on all, then run 'coord upgrade finish'"
                done(_refused(version, f"the members differ in what deleted users have left: {remedy}"))
            elif found.differ:
                done(_refused(version, f"the members' states differ at index {found.index}: {names}"))
            else:
                done(_refused(version, f"some members have not reported their state: {names}; try again"))

        if not self.is_leading():
            done(NotLeader())
        elif version not in RELEASES:
            known = ", ".join(f"{number} (coord {release})" for number, release in RELEASES.items())
            done(_refused(version, f"this release knows {known}"))
        elif not USERS.is_on(version) and not self.machine.auth.is_empty:
            older = f"coord {RELEASES[version]} has no users, and would let everybody in"
            remedy = "only if you accept that, take a backup, run 'coord auth disable', and delete all users and roles"
            done(_refused(version, f"{older}: {remedy}"))
        elif not self.machine.imports.fit(version):
            done(_refused(version, "an import is under way; try again when it has ended"))
        elif version > self.machine.version and not self._behind(version):
            self.compare(compared)
        else:
            self._propose(version, done)

    def _propose(self, version: int, done: Done, auth_revision: int = 0) -> None:
        if not self.is_leading():
            done(NotLeader())
        elif behind := self._behind(version):
            done(_refused(version, "; ".join(behind)))
        elif version == self.machine.version:
            done(version)
        elif self.propose(encode_version(version, auth_revision)):
            self._waiting.append((version, done))
        else:
            done(_refused(version, "the leader takes no entries now; try again"))

    def rises_in_s(self) -> int:
        """Return in how many seconds this leader raises the version by itself, or `NOT_BY_ITSELF`."""
        if not self.is_leading() or not self.options.finish_upgrade_after_s or self._next() == self.machine.version:
            return NOT_BY_ITSELF
        members = self.machine.members.keys() - {self.member_id}
        last_change = max([self._started_at, self._changed_at, *(self._others[member][1] for member in members)])
        return max(0, round(last_change + self.options.finish_upgrade_after_s - self.clock()))

    def _next(self) -> int:
        """Return the newest version that all members know, or the current one."""
        later = range(self.release.knows, self.machine.version, -1)
        return next((version for version in later if not self._behind(version)), self.machine.version)

    @property
    def is_beginning(self) -> bool:
        """True while a new cluster still waits for its first version."""
        return self.is_new and self.machine.version < self.release.knows

    def why_not(self, feature: Feature, what: str) -> ApiError | None:
        """Return the refusal for a write that needs a feature, or None if it is on. `what` is a plural."""
        if feature.is_on(self.machine.version):
            return None
        text = f"coord: {what} need all members to run coord {RELEASES[feature.since]}"
        if self.is_beginning:
            # The client tries again by itself.
            return Unavailable(f"{text}, and some have not come yet")
        return FailedPrecondition(f"{text}: then run 'coord upgrade finish'")

    def _behind(self, version: int) -> list[str]:
        """Return the members that do not know a version or cannot be asked, each with the reason."""
        found = []
        for member in sorted(self.machine.members):
            release, _ = (self.release, 0.0) if member == self.member_id else self._others.get(member, (None, 0.0))
            if release is None or (member != self.member_id and not self.is_linked(member)):
                found.append(f"{self._name(member)} cannot be reached")
            elif release.knows < version:
                found.append(f"{self._name(member)} runs coord {release.name}")
        return found

    def _name(self, member: int) -> str:
        row = self.machine.members.get(member)
        return f"{row.name if row is not None and row.name else 'a member'} ({member:x})"

    # On every member.

    def turn(self) -> bool:
        """Log a change of the version, and answer those who asked for it."""
        if self._failure is not None:
            raise self._failure
        version = self.machine.version
        if version != self._version:
            self.log(
                "cluster.version.changed", version=version, before=self._version, release=RELEASES.get(version, "")
            )
            if version < self._version:
                self.lowered_index = self.machine.applied_index  # it may have come in a snapshot
            elif self.is_new:
                # S36: a founder that is too old may have linked to this member after the leader had decided.
                for member, (release, _) in self._others.items():
                    if release.knows < version:
                        self.disconnect(member)
            self._version = version
            self._changed_at = self.clock()
            self.is_new = False
            self.hold_writes(False)
            self.check()
        if self._recording:
            return False
        if self.is_new:
            self._hold_first_writes()
        if self._waiting and (version in {wanted for wanted, _ in self._waiting} or not self.is_leading()):
            asked, self._waiting = self._waiting, []
            for wanted, done in asked:
                # `NotLeader` passes the request on to the leader. To ask for a version twice does no harm.
                done(wanted if wanted == version else NotLeader())
        return False

    def check(self) -> None:
        """Record which version the data need. Call it about once a second."""
        # S36: before this, the older release would find entries or a store that it cannot read.
        is_truncated = self.truncate_log(max(self.lowered_index, self.machine.lowered_index))
        needs = self._recording[-1] if self._recording else self.needs
        if self._version > needs or (self._version < needs and is_truncated):
            self._record_needed(self._version)

    def raise_if_due(self) -> None:
        """Raise the version in time. A leader calls it about once a second."""
        self.begin()
        if self.rises_in_s() == 0 and not self._is_raising:
            self._is_raising = True
            self.change(self._next(), self._on_raised)

    def begin(self) -> None:
        """Raise the version of a new cluster, if this member leads it."""
        if not self.is_new or not self.is_leading() or self._is_raising:
            return
        version = self._first_version()
        # Nothing older has written here, so there is nothing to compare or to go back to.
        if version > self.machine.version and self.propose(encode_version(version, 0)):
            self._is_raising = True
            self._waiting.append((version, self._on_raised))

    def _first_version(self) -> int:
        """Return the newest version that all founders know who have come. A late one is refused if it is too old."""
        known = [self.release.knows]
        for member, row in self.machine.members.items():
            if member in self._others:
                known.append(self._others[member][0].knows)
            elif member != self.member_id and (row.incarnation or self.is_linked(member)):
                return self.machine.version  # its hello will name its release
        return min(known)

    @property
    def required_version(self) -> int:
        """The version that another member must know to get a link.

        S36: the log may still hold entries of a higher version than the applied one, or hold them already.
        """
        proposed = [version for version, _ in self._waiting] if self.is_new else []
        return max(self.machine.version, self.needs, *proposed)

    def _hold_first_writes(self) -> None:
        """A new cluster is ready a few entries before its version rises, and etcd's clients repeat no refused write."""
        if self._holds_until is None and self.is_beginning and self.raft.leader_id:
            self._holds_until = self.clock() + _HOLD_S_MAX
        if self._holds_until is not None:
            self.hold_writes(self.is_beginning and self.clock() < self._holds_until)

    def _on_raised(self, result: Any) -> None:
        self._is_raising = False
        if isinstance(result, ApiError) and not isinstance(result, NotLeader):
            self.log("cluster.version.refused", reason=result.text)
            self._changed_at = self.clock()  # try again after the same delay

    def _record_needed(self, version: int) -> None:
        def done(error: BaseException | None) -> None:
            self._recording.pop(0)
            self.wake()
            if isinstance(error, DiskFullError):
                self.log("node.directory.full", error=str(error))  # the next check tries again
            elif error is not None:
                self._failure = error
            else:
                self.needs = version
                self.log("node.directory.needs", version=version, release=RELEASES.get(version, ""))

        self._recording.append(version)
        # S36: on the store's thread, this comes before the flush of what the version has brought.
        self.env.store_worker.submit(lambda: self.env.directory.need(version), done)


def _refused(version: int, why: str) -> FailedPrecondition:
    return FailedPrecondition(f"coord: cluster version {version} is not possible now: {why}")
